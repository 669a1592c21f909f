//! One-time links at which a user chooses a password. They serve password resets and the
//! first administrator.
//!
//! A new link replaces the earlier ones only when its recipient has it, so a failed delivery
//! leaves them valid. The records are in the map of the account's dashboard
//! sessions. Each change of the password or the state, and the removal of the account, deletes
//! that map in the same batch.

use jid::BareJid;
use muster_actors::AccountService;
use muster_api::sessions::{LINK_FIELD, SessionToken};
use muster_api::site_calls::Call;
use muster_proto::accounts::records::DASHBOARD_SESSIONS;
use muster_proto::accounts::{AccountEnvironment, LOCK};
use muster_proto::authorization::{IssuingToken, Principal, Requester, Scope, Target};
use muster_proto::datetime;
use muster_proto::machine::Timestamp;
use muster_proto::sasl::Credentials;
use muster_proto::site::SiteId;
use muster_proto::store::{Codec, Store, StoreError, Write};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::users::{UserError, Users};

/// The lifetime of a link, in milliseconds.
pub(super) const LIFETIME_MILLIS: u64 = 24 * 60 * 60 * 1_000;
/// The user of the command line, who has access to the store.
pub const OPERATOR: Principal<'static> = Principal::Token(&Scope::ALL, SiteId::PRIMARY);

/// A link at which a user chooses a password.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct PasswordLink {
    /// The URL of the page. It is only a path if the server has no `web_url`.
    pub url: String,
    /// The expiry time of the link.
    pub expires: String,
}

/// A stored link that its recipient does not have yet. The earlier links still work.
pub struct PendingLink {
    /// The link, which works already.
    pub link: PasswordLink,
    account: BareJid,
    field: String,
    /// The fields of the earlier links.
    earlier: Vec<String>,
}

impl PendingLink {
    /// Ends the earlier links, because the recipient has this one.
    ///
    /// # Errors
    /// The store has failed.
    pub async fn confirm(self, host: &AccountService) -> Result<PasswordLink, StoreError> {
        if !self.earlier.is_empty() {
            host.write(removals(&self.account, &self.earlier)).await?;
        }
        Ok(self.link)
    }

    /// Ends this link, because no recipient has it.
    ///
    /// # Errors
    /// The store has failed.
    pub async fn withdraw(self, host: &AccountService) -> Result<(), StoreError> {
        host.write(removals(&self.account, &[self.field])).await
    }
}

fn removals(account: &BareJid, fields: &[String]) -> Vec<Write> {
    let remove = |field: &String| DASHBOARD_SESSIONS.remove(account, field);
    fields.iter().map(remove).collect()
}

/// A stored link.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Record {
    hash: String,
    expires: Timestamp,
    issuer: Issuer,
    /// The site at which the issuer has made the request.
    site: Option<SiteId>,
    api_token: Option<IssuingToken>,
    recipient: Recipient,
}

/// The party that gets a new link, and could use it to take over the account.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Recipient {
    /// The issuer, who needs [`Scope::Accounts`].
    Issuer,
    /// Only the operator's webhooks, which pass it to the user. So [`Scope::Support`] is
    /// sufficient for the issuer.
    Webhook,
}

/// The creator of a link. The link works only while its creator could create it again.
#[derive(Serialize, Deserialize)]
enum Issuer {
    /// A program, with the names of its scopes.
    Token(Vec<String>),
    /// An administrator, with the fingerprint of its credentials.
    Account(String, String),
}

/// The account for which a link is requested.
pub struct LinkAccount {
    /// Its address.
    pub address: BareJid,
    /// `None`: the account has its home at another site.
    credentials: Option<Credentials>,
}

impl LinkAccount {
    /// Reads the account from its provider. The cache could miss that the account was disabled.
    ///
    /// # Errors
    /// The account does not exist, or its provider failed.
    pub async fn read(users: &Users, jid: &BareJid) -> Result<Self, UserError> {
        let address = users.account(jid)?;
        let credentials = users.host.providers.uncached(&address).await?;

        if credentials.is_none() && users.host.options().foreign_home(&address).is_none() {
            return Err(UserError::Unknown(address));
        }
        Ok(Self {
            address,
            credentials,
        })
    }
}

/// Creates a link for its issuer, which replaces an earlier one. The caller has checked the
/// rights of `issuer`.
///
/// # Errors
/// The account does not exist, is disabled, or is managed in another system.
pub async fn create(
    users: &Users,
    jid: &BareJid,
    issuer: Principal<'_>,
    api_token: Option<IssuingToken>,
) -> Result<PasswordLink, UserError> {
    let account = LinkAccount::read(users, jid).await?;
    let pending = create_for(Recipient::Issuer, users, &account, issuer, api_token).await?;
    Ok(pending.confirm(&users.host).await?)
}

/// As [`create`], for any recipient. The caller must show the link only to that recipient.
///
/// # Errors
/// The account is disabled, or is managed in another system.
pub async fn create_for(
    recipient: Recipient,
    users: &Users,
    LinkAccount {
        address,
        credentials,
    }: &LinkAccount,
    issuer: Principal<'_>,
    api_token: Option<IssuingToken>,
) -> Result<PendingLink, UserError> {
    let host = &users.host;
    let account = address.clone();
    let domain = host.options().domain(account.domain().as_str());
    let is_mirrored = credentials
        .as_ref()
        .is_some_and(|found| found.external.is_some());
    if is_mirrored
        || domain
            .as_ref()
            .is_some_and(|domain| domain.provider.is_read_only)
    {
        return Err(UserError::ReadOnly(account));
    }
    if credentials.as_ref().is_some_and(|found| found.disabled) {
        return Err(UserError::Disabled(account));
    }
    let token = SessionToken::new(account);
    let site = issuer.site();
    let issuer = match issuer {
        // Such a token has no rights over administrators, whichever scopes it has.
        Principal::DomainToken(..) => Issuer::Token(vec![Scope::Accounts.name().to_owned()]),
        Principal::Token(scopes, _) => {
            Issuer::Token(scopes.iter().map(|scope| scope.name().to_owned()).collect())
        }
        Principal::Account(admin, _) | Principal::Client(Requester { account: admin, .. }) => {
            let found = fingerprint(host, admin, &token).await?;
            Issuer::Account(
                admin.to_string(),
                found.ok_or_else(|| UserError::Unknown(admin.clone()))?,
            )
        }
    };
    let expires = Timestamp(host.now().0 + LIFETIME_MILLIS);
    let record = Record {
        hash: hash(&token),
        expires,
        issuer,
        site,
        api_token,
        recipient,
    };

    let field = match recipient {
        Recipient::Issuer => LINK_FIELD.to_owned(),
        Recipient::Webhook => own_field(&token),
    };
    let (mut earlier, mut expired) = (Vec::new(), Vec::new());
    for (id, json) in DASHBOARD_SESSIONS.all(address).read(host).await? {
        if id.starts_with(LINK_FIELD) && id != field {
            let is_open =
                serde_json::from_slice(&json).is_ok_and(|it: Record| it.expires > host.now());
            if is_open { &mut earlier } else { &mut expired }.push(id);
        }
    }
    let mut writes = removals(address, &expired);
    writes.push(
        DASHBOARD_SESSIONS
            .with(Codec::JSON)
            .set(address, &field, &record),
    );
    host.write(writes).await?;

    let base = host
        .options()
        .domains
        .web_url(token.account.domain().as_str())
        .unwrap_or_default();
    let link = PasswordLink {
        url: format!("{base}/password/{token}"),
        expires: datetime::stamp(expires),
    };
    Ok(PendingLink {
        link,
        account: address.clone(),
        field,
        earlier,
    })
}

/// Whether the link of this token can be used at this time.
///
/// # Errors
/// The store has failed.
pub async fn is_valid(
    host: &AccountService,
    token: &SessionToken,
    now: Timestamp,
) -> Result<bool, StoreError> {
    let records = DASHBOARD_SESSIONS.with(Codec::<Record>::JSON);
    let record = match records
        .get(&token.account, &own_field(token))
        .read(host)
        .await?
    {
        None => records.get(&token.account, LINK_FIELD).read(host).await?,
        found => found,
    };
    let Some(record) = record else {
        return Ok(false);
    };
    let hash = hash(token);
    let is_known = hash.len() == record.hash.len()
        && openssl::memcmp::eq(hash.as_bytes(), record.hash.as_bytes());
    if !is_known || record.expires <= now {
        return Ok(false);
    }
    if let Some(issuer) = &record.api_token
        && !host.has_token(issuer).await?
    {
        return Ok(false);
    }
    let site = record.site.unwrap_or(SiteId::PRIMARY);
    let is_hidden_from_issuer = record.recipient == Recipient::Webhook;
    let allows = |issuer: Principal<'_>| {
        let has = |scope| {
            host.options()
                .allows(issuer, scope, Target::Address(&token.account))
        };
        has(Scope::Accounts) || (is_hidden_from_issuer && has(Scope::Support))
    };
    Ok(match record.issuer {
        Issuer::Token(names) => {
            let mut scopes = Scope::ALL.to_vec();
            scopes.retain(|scope| names.iter().any(|name| name == scope.name()));
            allows(Principal::Token(&scopes, site))
        }
        Issuer::Account(admin, at_creation) => {
            let Ok(admin) = BareJid::stored(&admin) else {
                return Ok(false);
            };
            fingerprint(host, &admin, token).await? == Some(at_creation)
                && allows(Principal::Account(&admin, site))
        }
    })
}

/// Sets the password, which deletes the link and ends all sessions and tokens. Returns `false` if
/// the link is not valid. Of several simultaneous attempts on any nodes, one succeeds. If its node
/// dies meanwhile, the link is used up.
///
/// # Errors
/// The password was not set, or the change is not confirmed.
pub async fn redeem(
    users: &Users,
    token: &SessionToken,
    password: &str,
) -> Result<bool, UserError> {
    let host = &users.host;
    let lock = hash(token);
    let claim = host.random();
    let take = |held: Option<&u64>| Ok::<_, StoreError>(held.is_none().then_some(claim));
    if LOCK.with(Codec::JSON).update(host, &lock, take).await? != Some(claim) {
        return Ok(false);
    }
    let outcome = match is_valid(host, token, host.now()).await {
        Ok(true) => users
            .set_password(&token.account, password)
            .await
            .map(|_| true),
        invalid => invalid.map_err(UserError::from),
    };
    if let Err(error) = host.write(vec![LOCK.clear(lock)]).await {
        tracing::warn!(%error, "the lock of a password link was not released; the link cannot be used again");
    }
    outcome
}

/// The fingerprint of an administrator's credentials, which stay at their home. `None`: the
/// account does not exist.
async fn fingerprint(
    host: &AccountService,
    admin: &BareJid,
    token: &SessionToken,
) -> Result<Option<String>, StoreError> {
    let token = token.derived();
    match host.options().foreign_home(admin) {
        None => Ok(host
            .exists(admin)
            .await?
            .map(|found| token.public_fingerprint(&found))),
        Some(home) => {
            let call = Call::Fingerprint(admin.clone(), token.to_string());
            call.send(host, home).await.map_err(StoreError::Unavailable)
        }
    }
}

/// The field of a link for the webhooks.
fn own_field(token: &SessionToken) -> String {
    format!("{LINK_FIELD}-{}", hash(token))
}

fn hash(token: &SessionToken) -> String {
    token.hash(LINK_FIELD.as_bytes())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use futures_util::future::join_all;
    use muster_actors::storage::Memory;

    use super::*;

    const JULIET: &str = "juliet@capulet.lit";

    #[tokio::test]
    async fn a_link_expires_and_one_of_simultaneous_attempts_succeeds() {
        let storage = Arc::new(Memory::default());
        let node = || Users {
            host: AccountService::of_store(storage.clone(), muster_proto::testing::options(), None),
            iterations: 16,
        };
        let nodes = [node(), node(), node()];
        let host = &nodes[0].host;
        let juliet = BareJid::new(JULIET).unwrap();
        nodes[0].add(&juliet, "old").await.unwrap();
        let link = create(&nodes[0], &juliet, OPERATOR, None).await.unwrap();
        let token = SessionToken::parse(link.url.strip_prefix("/password/").unwrap()).unwrap();
        assert!(is_valid(host, &token, host.now()).await.unwrap());
        assert!(
            !is_valid(host, &token, Timestamp(host.now().0 + LIFETIME_MILLIS))
                .await
                .unwrap()
        );
        assert!(
            !is_valid(host, &SessionToken::new(token.account.clone()), host.now())
                .await
                .unwrap()
        );
        let json = DASHBOARD_SESSIONS
            .get(&token.account, LINK_FIELD)
            .read(host)
            .await
            .unwrap()
            .unwrap();
        assert!(
            !String::from_utf8(json)
                .unwrap()
                .contains(link.url.rsplit('.').next().unwrap())
        );

        let attempts = join_all(nodes.iter().map(|node| redeem(node, &token, "new"))).await;
        assert_eq!(
            attempts
                .into_iter()
                .map(Result::unwrap)
                .filter(|is_set| *is_set)
                .count(),
            1
        );
        assert!(!redeem(&nodes[1], &token, "again").await.unwrap());
    }
}
