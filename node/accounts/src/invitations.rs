//! Invitations that an operator creates, through a node or directly in the store.

use std::collections::BTreeMap;

use futures_util::future::try_join_all;
use jid::BareJid;
use muster_actors::AccountService;
use muster_actors::storage::{Batch, Storage};
use muster_proto::accounts::{AccountEnvironment, AccountError};
use muster_proto::authorization::IssuingToken;
use muster_proto::datetime;
use muster_proto::domains::DomainRef;
use muster_proto::groups::{self, GroupId};
use muster_proto::invitations::{
    INVITATION_INDEX, INVITATIONS, ISSUED_INVITATIONS, Invitation, OPEN_OF_ADMIN_MAX, Token,
    expiry_key,
};
use muster_proto::machine::Timestamp;
use muster_proto::names::{self, Name};
use muster_proto::options::Options;
use muster_proto::store::{FieldRange, Map, StoreError};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::users::UserError;

const DAY: u64 = 24 * 60 * 60 * 1_000;
/// Longest life of an invitation, in days.
pub(crate) const DAYS_MAX: u64 = 365;

/// The request for an invitation.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct NewInvitation {
    /// The user name that the new user gets.
    pub name: Option<String>,
    /// The account that becomes a contact of the new user.
    pub from: Option<String>,
    /// The domain, if there are several.
    pub domain: Option<String>,
    /// The ids of the shared groups that the new user joins. They must not grant a role or
    /// come from a directory.
    #[serde(default)]
    pub groups: Vec<String>,
    /// The number of days for which the invitation is valid, from 1 to 365.
    pub days: u64,
}

/// The links of an invitation.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct Links {
    /// The `xmpp:` URI, for apps.
    pub uri: String,
    /// The URL of the landing page, if the server has a `web_url`.
    pub page: Option<String>,
    /// The expiry time of the links.
    pub expires: String,
}

/// Creates an invitation to register an account. The invitation ends when its `issuer` or its
/// `api_token` loses access.
///
/// # Errors
/// The request names an unknown domain, account or group, or reserves the name of
/// an existing account. Or its days are out of range.
pub async fn create(
    host: &AccountService,
    request: &NewInvitation,
    issuer: Option<&BareJid>,
    api_token: Option<IssuingToken>,
) -> Result<Links, UserError> {
    if !(1..=DAYS_MAX).contains(&request.days) {
        return Err(UserError::InvitationDays(request.days));
    }
    let providers = &host.providers;
    let options = host.options();
    let (domain, owner, name) = addresses(options, request)?;
    let storage = providers.storage();
    for (jid, must_exist) in [
        (name.as_ref(), false),
        (request.from.is_some().then_some(&owner), true),
    ] {
        let Some(jid) = jid else { continue };
        match (
            options.foreign_home(jid).is_some() || providers.exists(jid).await?.is_some(),
            must_exist,
        ) {
            (true, false) => return Err(UserError::taken(options, jid.clone())),
            (false, true) => return Err(UserError::Unknown(jid.clone())),
            _ => {}
        }
    }
    // These reads come first, so a removal during the checks ends the invitation's right.
    let mut generations = BTreeMap::new();
    let groups = request
        .groups
        .iter()
        .map(|id| Name::Group(GroupId::new(&domain.name, id)));
    for name in groups.chain(name.iter().map(Name::from)) {
        let generation = names::generation(&name).read(host).await?;
        generations.extend(generation.map(|it| (name.to_string(), it)));
    }
    for id in &request.groups {
        match groups::get(host, &GroupId::new(&domain.name, id)).await? {
            Some(group) if group.takes_invited_users() => {}
            Some(_) => return Err(UserError::ClosedGroup(id.clone())),
            None => return Err(UserError::UnknownGroup(id.clone())),
        }
    }
    if let Some(name) = &name {
        host.claim_name(name).await.map_err(|error| match error {
            AccountError::Elsewhere(_) => UserError::taken(options, name.clone()),
            error => UserError::Unavailable(name.clone(), error),
        })?;
    }
    let now = muster_actors::now();
    let invitation = Invitation {
        expires: Timestamp(now.0 + request.days * DAY),
        account: true,
        contact: request.from.is_some(),
        name: name.map(|name| name.to_string()),
        groups: request.groups.iter().cloned().collect(),
        generations,
        used_by: None,
        resource: Some(String::new()),
        api_token,
    };
    let token = Token::new(owner, rand::random());
    let mut writes = invitation.creation_writes(&token);
    for (id, old) in expired(storage, INVITATIONS, &token.owner, now).await? {
        writes.extend(old.expiry_writes(&Token::stored(token.owner.clone(), id)));
    }
    if let Some(issuer) = issuer {
        for (path, _) in expired(storage, ISSUED_INVITATIONS, issuer, now).await? {
            writes.push(ISSUED_INVITATIONS.remove(issuer, &path));
        }
        writes.push(ISSUED_INVITATIONS.set(issuer, &token.path(), &invitation));
    }
    storage.write(Batch::unfenced(writes)).await?;
    let uri = invitation.uri(&token);
    let page = token.web_page(options);
    Ok(Links {
        uri,
        page,
        expires: datetime::stamp(invitation.expires),
    })
}

/// The domain of a new invitation, its owner, and the address that it reserves.
///
/// # Errors
/// An address is malformed or its domain is not served here. Or the request names no domain, and
/// the server has several.
pub fn addresses(
    options: &Options,
    request: &NewInvitation,
) -> Result<(DomainRef, BareJid, Option<BareJid>), UserError> {
    let owner = match &request.from {
        Some(from) => account(from, options)?,
        None => BareJid::new(&domain(request, options)?.name)
            .map_err(|error| malformed("the domain", &error))?,
    };
    let domain = options.domain(owner.domain().as_str());
    let domain = domain.ok_or_else(|| UserError::Domain(owner.domain().to_string()))?;
    let name = match &request.name {
        Some(name) => {
            Some(BareJid::of(name, &domain.name).map_err(|error| malformed(name, &error))?)
        }
        None => None,
    };
    Ok((domain, owner, name))
}

/// The first valid or used invitations whose [`Invitation::sort_key`] follows `after`, in that
/// order. The list of a domain includes the registrations to which its accounts have invited.
///
/// # Errors
/// The store has failed.
pub async fn list(
    storage: &dyn Storage,
    owner: &BareJid,
    after: &str,
    limit: usize,
) -> Result<Vec<(Token, Invitation)>, StoreError> {
    let now = muster_actors::now();
    let own = INVITATIONS.all(owner).read(storage).await?.into_iter();
    let mut all = Vec::from_iter(own.map(|(id, it)| (Token::stored(owner.clone(), id), it)));
    if owner.node().is_none() {
        all.extend(of_accounts(storage, owner, after, limit, now).await?);
    }

    all.retain(|(token, it)| it.expires > now && it.sort_key(token).as_str() > after);
    all.sort_by_cached_key(|(token, it)| it.sort_key(token));
    all.truncate(limit);
    for (token, invitation) in &mut all {
        invitation.groups = invitation.present_groups(storage, token).await?;
    }
    Ok(all)
}

/// The invitations in the index of a domain, until there are `limit` or the rest has expired.
async fn of_accounts(
    storage: &dyn Storage,
    domain: &BareJid,
    after: &str,
    limit: usize,
    now: Timestamp,
) -> Result<Vec<(Token, Invitation)>, StoreError> {
    // The account of an entry can have moved to another site.
    let read = async |token: Token| {
        let stored = INVITATIONS
            .get(&token.owner, &token.id)
            .read(storage)
            .await?;
        Ok::<_, StoreError>(stored.map(|invitation| (token, invitation)))
    };
    let end = expiry_key(now);

    let mut found = vec![];
    let mut next = Some(after.to_owned());
    while let Some(after) = next.filter(|_| found.len() < limit) {
        let range = FieldRange {
            after,
            limit,
            ..FieldRange::default()
        };
        let mut keys = INVITATION_INDEX.names(domain, range).read(storage).await?;
        keys.retain(|key| *key < end);
        if keys.is_empty() {
            break;
        }
        next = keys.get(limit - 1).cloned();

        let paths = INVITATION_INDEX
            .get_many(domain, &keys)
            .read(storage)
            .await?;
        let tokens = Vec::from_iter(paths.iter().filter_map(|(_, path)| Token::from_path(path)));
        found.extend(
            try_join_all(tokens.into_iter().map(&read))
                .await?
                .into_iter()
                .flatten(),
        );
    }
    Ok(found)
}

/// Finds the invitation of a token, or of its digest, in one of these domains.
///
/// # Errors
/// The store has failed.
pub async fn find(
    storage: &dyn Storage,
    domains: &[String],
    token: &str,
) -> Result<Option<(Token, Invitation)>, StoreError> {
    let parse = |domain: &String| {
        Token::parse(token, domain).or_else(|| Token::parse_stored(token, domain))
    };
    for token in domains.iter().filter_map(parse) {
        if let Some(found) = INVITATIONS
            .get(&token.owner, &token.id)
            .read(storage)
            .await?
        {
            return Ok(Some((token, found)));
        }
    }
    Ok(None)
}

/// The expired invitations of an owner. Fails if the owner has too many valid ones.
async fn expired(
    storage: &dyn Storage,
    table: Map<str, Invitation>,
    owner: &BareJid,
    now: Timestamp,
) -> Result<Vec<(String, Invitation)>, UserError> {
    let all = table.all(owner).read(storage).await?;
    let (old, open): (Vec<_>, Vec<_>) = all.into_iter().partition(|(_, it)| it.expires <= now);
    if open.len() >= OPEN_OF_ADMIN_MAX {
        return Err(UserError::TooManyInvitations(owner.clone(), open.len()));
    }
    Ok(old)
}

fn malformed(text: &str, error: &jid::Error) -> UserError {
    UserError::Jid(text.to_owned(), format!(" ({error})"))
}

fn account(text: &str, options: &Options) -> Result<BareJid, UserError> {
    let jid = BareJid::new(text).map_err(|error| malformed(text, &error))?;
    match (jid.node(), options.domain(jid.domain().as_str())) {
        (Some(_), Some(_)) => Ok(jid),
        (None, _) => Err(UserError::Jid(text.to_owned(), String::new())),
        (_, None) => Err(UserError::Domain(jid.domain().to_string())),
    }
}

fn domain(request: &NewInvitation, options: &Options) -> Result<DomainRef, UserError> {
    match (
        &request.domain,
        options
            .domains
            .first()
            .filter(|_| options.domains.count() == 1),
    ) {
        (None, Some(only)) => Ok(only),
        (None, _) => Err(UserError::AmbiguousDomain),
        (Some(name), _) => options
            .domain(name)
            .ok_or_else(|| UserError::Domain(name.clone())),
    }
}
