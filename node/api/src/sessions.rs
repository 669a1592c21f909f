//! Sessions of the dashboard. They are in the store, so a session that ends is invalid on
//! all nodes at once.
//!
//! Administrators need the dashboard most while the store is unavailable. For that time each node
//! caches the sessions that it has served lately.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::fmt;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jid::BareJid;
use muster_actors::AccountProviders;
use muster_actors::storage::{Batch, Storage};
use muster_proto::accounts::records::DASHBOARD_SESSIONS;
use muster_proto::machine::Timestamp;
use muster_proto::sasl::{Credentials, Hash};
use muster_proto::site::SiteId;
use muster_proto::store::{Codec, StoreError, Write};
use openssl::sha::sha256;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

/// The time until an administrator has to log in again, in seconds.
pub const SESSION_SECONDS: u32 = 8 * 60 * 60;
/// The number of sessions of one account. A further login ends the oldest session.
const SESSIONS_MAX: usize = 32;
/// The time for which a session stays in the cache after its last request, in milliseconds.
const CACHE_MILLIS: u64 = 5 * 60 * 1_000;
/// The number of cached sessions. A further one replaces the least recently used.
const CACHED_MAX: usize = 1_024;
/// The field of a password link that its issuer has got, and the prefix of the other links' fields.
/// No session has such an id.
pub const LINK_FIELD: &str = "password-link";
/// Distinguishes the id of an enrolment link from that of a session.
const ENROLMENT_ID: &[u8] = b"enrolment id";

/// The content of the cookie, or the token of a password link. The store has only a hash of it.
#[derive(Clone)]
pub struct SessionToken {
    /// The account that the token belongs to.
    pub account: BareJid,
    secret: [u8; 32],
    /// Not part of the cookie: the page that reads the cookie sets it.
    is_for_account_page: bool,
    /// Not part of the cookie: the branch through which the browser reaches this site.
    branch: Option<SiteId>,
}

impl SessionToken {
    /// A token with a new random secret.
    pub fn new(account: BareJid) -> Self {
        Self {
            account,
            secret: rand::random(),
            is_for_account_page: false,
            branch: None,
        }
    }

    /// The token as a session of the account page. Such a session has another id in the store, so
    /// it cannot open the dashboard or the API.
    pub fn for_account_page(self) -> Self {
        Self {
            is_for_account_page: true,
            ..self
        }
    }

    /// The token as another site has passed it on. A session that begins through a branch works
    /// only through that branch.
    pub fn through(self, site: Option<SiteId>) -> Self {
        Self {
            branch: site.filter(|site| *site != SiteId::PRIMARY),
            ..self
        }
    }

    /// Parses the text of a token. `None`: it is malformed.
    pub fn parse(text: &str) -> Option<Self> {
        let (account, secret) = text.split_once('.')?;
        let account = String::from_utf8(URL_SAFE_NO_PAD.decode(account).ok()?).ok()?;
        let secret = URL_SAFE_NO_PAD.decode(secret).ok()?.try_into().ok()?;
        Some(Self {
            account: BareJid::new(&account).ok()?,
            secret,
            is_for_account_page: false,
            branch: None,
        })
    }

    /// A token that depends on this one and opens nothing. Another site may see it.
    pub fn derived(&self) -> Self {
        Self {
            secret: sha256(self.hash(b"derived").as_bytes()),
            ..self.clone()
        }
    }

    /// The value that the dashboard must send with each change.
    pub fn csrf(&self) -> String {
        self.hash(b"csrf")
    }

    fn id(&self) -> String {
        if self.is_for_account_page {
            self.hash(b"account page id")
        } else {
            self.hash(b"id")
        }
    }

    /// A hash of the keys and the state of the account.
    pub(crate) fn fingerprint(&self, credentials: &Credentials) -> String {
        // Device passwords come and go during a session.
        let credentials = Credentials {
            devices: vec![],
            subject: None,
            ..credentials.clone()
        };
        self.hash(&serde_json::to_vec(&credentials).expect("keys are plain data"))
    }

    /// As `SessionToken::fingerprint`, but from the salts. Another site could test guesses of the
    /// password against the keys.
    pub fn public_fingerprint(&self, found: &Credentials) -> String {
        let salts = Hash::ALL.map(|hash| found.keys(hash).map(|keys| &keys.salt));
        let state = (salts, found.disabled, found.generation, &found.external);
        self.hash(&serde_json::to_vec(&state).expect("salts are plain data"))
    }

    /// A hash of the token together with these bytes.
    pub fn hash(&self, bytes: &[u8]) -> String {
        let account = sha256(self.account.as_str().as_bytes());
        URL_SAFE_NO_PAD.encode(sha256(&[account, sha256(bytes), self.secret].concat()))
    }
}

impl fmt::Display for SessionToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}.{}",
            URL_SAFE_NO_PAD.encode(self.account.as_str()),
            URL_SAFE_NO_PAD.encode(self.secret)
        )
    }
}

/// A stored session.
#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct DashboardSession {
    expires: Timestamp,
    /// The fingerprint of the credentials at login. Any later change of password ends the session,
    /// even one during the login.
    credentials: Option<String>,
    /// Whether the node required TOTP at the login.
    #[serde(default)]
    totp_required: bool,
    /// The branch that has seen the cookie at the login.
    branch: Option<SiteId>,
}

/// The write that stores a link for the enrolment of one-time codes. The link ends like a session,
/// but has another id, so its token opens nothing else.
pub fn enrolment_write(token: &SessionToken, expires: Timestamp) -> Write {
    let link = DashboardSession {
        expires,
        credentials: None,
        totp_required: false,
        branch: None,
    };

    DASHBOARD_SESSIONS
        .with(Codec::JSON)
        .set(&token.account, &token.hash(ENROLMENT_ID), &link)
}

/// The expiry of the link of [`enrolment_write`]. `None`: this token belongs to no such link.
pub async fn enrolment_expiry(
    storage: &dyn Storage,
    token: &SessionToken,
) -> Result<Option<Timestamp>, StoreError> {
    let links = DASHBOARD_SESSIONS.with(Codec::<DashboardSession>::JSON);
    let link = links.get(&token.account, &token.hash(ENROLMENT_ID));

    Ok(link.read(storage).await?.map(|link| link.expires))
}

/// The state of a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Validity {
    /// The store has the session.
    Confirmed,
    /// The store is unavailable, and the cache has the session.
    Cached,
    /// The session has ended, or is unknown.
    Ended,
}

/// Begins, checks and ends sessions.
#[derive(Default)]
pub struct SessionStore {
    /// For `admin.totp_required`, which ends the sessions that began without it.
    pub settings: Option<std::sync::Arc<muster_tenant_state::settings::StoredSettings>>,
    /// Sessions by id, each with the time of its last request.
    cache: Mutex<HashMap<String, (DashboardSession, Timestamp)>>,
}

impl SessionStore {
    fn totp_required(&self) -> bool {
        self.settings
            .as_ref()
            .is_some_and(|settings| settings.options().roles.totp_required)
    }

    /// Begins a session. The password was checked against `credentials`.
    /// While the store is unavailable, the session exists only in the cache.
    ///
    /// # Errors
    /// The store has refused to read the sessions of the account, or has failed to
    /// write the new one.
    pub async fn begin(
        &self,
        storage: &dyn Storage,
        token: &SessionToken,
        credentials: &Credentials,
        now: Timestamp,
    ) -> Result<(), StoreError> {
        let expires = Timestamp(now.0 + u64::from(SESSION_SECONDS) * 1_000);
        let session = DashboardSession {
            expires,
            credentials: Some(token.fingerprint(credentials)),
            totp_required: self.totp_required(),
            branch: token.branch,
        };
        let sessions = DASHBOARD_SESSIONS.with(Codec::<DashboardSession>::JSON);
        let account = &token.account;
        match DASHBOARD_SESSIONS.all(account).read(storage).await {
            Err(StoreError::Unavailable(_)) => {}
            others => {
                let mut others = others?;
                others.retain(|(id, _)| !id.starts_with(LINK_FIELD));
                others.sort_by_cached_key(|(id, json)| {
                    let other = sessions.decode_value(account.as_str(), id, json.clone());
                    Reverse(other.ok().flatten().map(|other| other.expires))
                });
                let oldest = others.into_iter().skip(SESSIONS_MAX - 1);
                let mut writes: Vec<_> = oldest
                    .map(|(id, _)| sessions.remove(account, &id))
                    .collect();
                writes.push(sessions.set(account, &token.id(), &session));
                storage.write(Batch::unfenced(writes)).await?;
            }
        }
        self.insert_cached(token.id(), session, now);
        Ok(())
    }

    /// Checks the session of a request.
    ///
    /// # Errors
    /// The credentials of the account cannot be read, or the store has failed for another
    /// reason than an outage.
    pub async fn check(
        &self,
        providers: &AccountProviders,
        token: &SessionToken,
        now: Timestamp,
    ) -> Result<Validity, StoreError> {
        let id = token.id();
        let storage = providers.storage();
        let stored = DASHBOARD_SESSIONS
            .with(Codec::JSON)
            .get(&token.account, &id)
            .read(storage);
        let (stored, credentials) = tokio::join!(stored, providers.scram_keys(&token.account));
        let credentials = credentials?.map(|found| token.fingerprint(&found));
        let (session, validity) = match stored {
            Ok(session) => (session, Validity::Confirmed),
            Err(StoreError::Unavailable(_)) => {
                let cached = self
                    .cache
                    .lock()
                    .get(&id)
                    .cloned()
                    .filter(|(_, used)| now.0.abs_diff(used.0) < CACHE_MILLIS);
                (cached.map(|(session, _)| session), Validity::Cached)
            }
            Err(error) => return Err(error),
        };
        let is_valid = |it: &DashboardSession| {
            it.expires > now
                && credentials.is_some()
                && it.credentials == credentials
                && (it.totp_required || !self.totp_required())
                && (it.branch.is_none() || it.branch == token.branch)
        };
        let Some(session) = session.filter(is_valid) else {
            self.cache.lock().remove(&id);
            return Ok(Validity::Ended);
        };
        self.insert_cached(id, session, now);
        Ok(validity)
    }

    /// Ends a session. Afterwards all nodes must clear their caches.
    ///
    /// # Errors
    /// The store has failed.
    pub async fn end(&self, storage: &dyn Storage, token: &SessionToken) -> Result<(), StoreError> {
        self.cache.lock().remove(&token.id());
        let removal = DASHBOARD_SESSIONS.remove(&token.account, &token.id());
        storage.write(Batch::unfenced(vec![removal])).await
    }

    /// Clears the cache. Each valid session returns to it with its next request.
    pub(crate) fn clear_cache(&self) {
        self.cache.lock().clear();
    }

    fn insert_cached(&self, id: String, session: DashboardSession, now: Timestamp) {
        let mut cache = self.cache.lock();
        cache.insert(id, (session, now));
        if cache.len() > CACHED_MAX
            && let Some(oldest) = cache
                .iter()
                .min_by_key(|(_, (_, used))| *used)
                .map(|(id, _)| id.clone())
        {
            cache.remove(&oldest);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use muster_actors::CacheLimits;
    use muster_actors::storage::Memory;
    use muster_proto::accounts::stored::CREDENTIALS;

    use super::*;

    const NOW: Timestamp = Timestamp(1_000);

    fn admin() -> BareJid {
        BareJid::new("admin@capulet.lit").unwrap()
    }

    async fn providers() -> Arc<AccountProviders> {
        let storage = Arc::new(Memory::default());
        let account = CREDENTIALS.put(admin(), &Credentials::default());
        storage.write(Batch::unfenced(vec![account])).await.unwrap();
        let limits = CacheLimits {
            accounts_max: 10,
            time_max: Duration::MAX,
        };
        AccountProviders::new(storage, Default::default(), limits)
    }

    async fn log_in(
        node: &SessionStore,
        providers: &AccountProviders,
        now: Timestamp,
    ) -> SessionToken {
        let token = SessionToken::new(admin());
        let credentials = providers.scram_keys(&admin()).await;
        node.begin(
            providers.storage(),
            &token,
            &credentials.unwrap().unwrap(),
            now,
        )
        .await
        .unwrap();
        token
    }

    #[tokio::test]
    async fn a_session_begins_and_ends_on_all_nodes() {
        let providers = providers().await;
        let one = SessionStore::default();
        let other = SessionStore::default();
        let check = async |token, now| other.check(&providers, token, now).await.unwrap();
        let token = log_in(&one, &providers, NOW).await;
        let oldest = log_in(&one, &providers, Timestamp(0)).await;
        for _ in 1..SESSIONS_MAX {
            log_in(&one, &providers, NOW).await;
        }
        assert_eq!(check(&oldest, NOW).await, Validity::Ended);
        assert_eq!(
            check(
                &token,
                Timestamp(NOW.0 + u64::from(SESSION_SECONDS) * 1_000)
            )
            .await,
            Validity::Ended
        );
        assert_eq!(check(&token, NOW).await, Validity::Confirmed);
        one.end(providers.storage(), &token).await.unwrap();
        assert_eq!(check(&token, NOW).await, Validity::Ended);
    }

    #[tokio::test]
    async fn a_session_of_the_account_page_is_no_session_of_the_dashboard() {
        let providers = providers().await;
        let node = SessionStore::default();
        let credentials = providers.scram_keys(&admin()).await.unwrap().unwrap();
        let token = SessionToken::new(admin()).for_account_page();
        node.begin(providers.storage(), &token, &credentials, NOW)
            .await
            .unwrap();
        let cookie = SessionToken::parse(&token.to_string()).unwrap();
        assert_eq!(
            node.check(&providers, &cookie, NOW).await.unwrap(),
            Validity::Ended
        );
        let cookie = cookie.for_account_page();
        assert_eq!(
            node.check(&providers, &cookie, NOW).await.unwrap(),
            Validity::Confirmed
        );
    }

    #[tokio::test]
    async fn a_branch_cannot_use_a_cookie_at_another_site() {
        let providers = providers().await;
        let node = SessionStore::default();
        let credentials = providers.scram_keys(&admin()).await.unwrap().unwrap();
        let token = SessionToken::new(admin()).through(Some(SiteId(1)));
        node.begin(providers.storage(), &token, &credentials, NOW)
            .await
            .unwrap();
        for site in [None, Some(0), Some(2), Some(1)] {
            let validity = node
                .check(&providers, &token.clone().through(site.map(SiteId)), NOW)
                .await;
            assert_eq!(validity.unwrap() == Validity::Confirmed, site == Some(1));
        }
    }

    #[tokio::test]
    async fn only_sessions_in_use_work_while_the_store_is_unavailable() {
        let providers = providers().await;
        let node = SessionStore::default();
        let check = async |token, now| node.check(&providers, token, now).await.unwrap();
        let before = log_in(&node, &providers, NOW).await;
        let ended = log_in(&node, &providers, NOW).await;
        node.end(providers.storage(), &ended).await.unwrap();
        providers.storage().close().await;
        let during = log_in(&node, &providers, NOW).await;
        assert_eq!(
            [check(&before, NOW).await, check(&during, NOW).await],
            [Validity::Cached; 2]
        );
        assert_eq!(check(&ended, NOW).await, Validity::Ended);
        assert_eq!(
            check(&before, Timestamp(NOW.0 + CACHE_MILLIS)).await,
            Validity::Ended
        );
    }
}
