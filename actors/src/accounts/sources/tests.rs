//! Logins beside a source whose answer changes.

use std::sync::Mutex;

use muster_proto::accounts::AccountEnvironment;
use muster_proto::accounts::single_sign_on::Identity;
use muster_proto::options::{Domain, Options};
use muster_proto::sasl::bearer::BearerError;
use muster_proto::store::Write;

use super::*;
use crate::accounts::StoredAccounts;
use crate::storage::{Memory, Storage};

const DOMAIN: &str = "capulet.lit";

/// A source that gives one answer for every name and password.
struct Scripted(Source, Mutex<Result<Option<External>, Refusal>>);

impl Scripted {
    fn answer(&self, answer: Result<Option<External>, Refusal>) {
        *self.1.lock().unwrap() = answer;
    }
}

#[async_trait]
impl AccountSource for Scripted {
    fn kind(&self) -> Source {
        self.0
    }

    async fn authenticate(&self, _: &BareJid, _: &str) -> Result<Option<External>, Refusal> {
        self.1.lock().unwrap().clone()
    }

    async fn scram_keys(&self, address: &BareJid) -> Result<Option<(External, Credentials)>, Refusal> {
        Ok(self.authenticate(address, "").await?.map(|user| (user, Credentials::default())))
    }
}

fn jid(name: &str) -> BareJid {
    BareJid::of(name, DOMAIN).unwrap()
}

/// A host whose source has a user with the id `first`.
fn host(kind: Source, options: Options) -> (AccountHost, Arc<Scripted>) {
    let store: Arc<dyn Storage> = Arc::new(Memory::default());
    let source = Arc::new(Scripted(kind, Mutex::new(Ok(Some(External::new(kind, "first"))))));
    let host = AccountHost::of_store(store.clone(), Options { sasl_iterations: 2, ..options }, None);
    host.providers.replace(DOMAIN, Some(StoredAccounts::with_sources(store, vec![source.clone()])));
    (host, source)
}

#[tokio::test]
async fn the_mirror_admits_a_token_only_during_an_outage_of_its_source() {
    let (host, source) = host(Source::Ldap, Options::default());
    let user = |name| Identity { account: jid(name), source: Source::Ldap, id: None, subject: None };
    host.admit(&user("juliet")).await.unwrap();

    source.answer(Err(Failure::TemporaryAuthFailure.into()));
    host.admit(&user("juliet")).await.unwrap();
    assert!(matches!(host.admit(&user("romeo")).await, Err(BearerError::Unavailable(_))));

    source.answer(Ok(None));
    assert!(matches!(host.admit(&user("juliet")).await, Err(BearerError::Invalid(_))));

    host.write(vec![Write::SetField(mirror::state_key(DOMAIN), mirror::HOLD.into(), vec![1])]).await.unwrap();
    source.answer(Ok(Some(External::new(Source::Ldap, "second"))));
    assert!(matches!(host.admit(&user("juliet")).await, Err(BearerError::Unavailable(_))));
}

#[tokio::test]
async fn a_new_password_in_the_source_invalidates_only_earlier_logins() {
    let ((host, source), juliet) = (host(Source::Ldap, Options::default()), jid("juliet"));
    let old = host.log_in(&juliet, "old", 2).await.unwrap();
    let changed = External { password_changed: 7, modified: 7, ..External::new(Source::Ldap, "first") };
    source.answer(Ok(Some(changed.clone())));
    let new = host.log_in(&juliet, "new", 2).await.unwrap();
    assert_ne!(old.fingerprint(), new.fingerprint());

    let synchronised = mirror::apply(&host, &juliet, &External { modified: 8, ..changed }).await;
    assert_eq!(synchronised.as_ref(), Ok(&new), "the token and the dashboard session depend on this");
    let add = async |seen| host.create_device_password(&juliet, seen, "phone".into(), None).await.map(drop);
    assert_eq!((add(&old).await, add(&new).await), (Err(AccountError::Unknown), Ok(())));
}

#[tokio::test]
async fn only_a_trusted_source_creates_an_account_that_has_a_role() {
    const ALL: [&str; 5] = ["root", "viewer", "neighbour", "lord", "juliet"];
    for (kind, is_stored, created) in [
        (Source::Ldap, false, &ALL[..]),
        (Source::Oidc, false, &ALL[..]),
        (Source::Ldap, true, &ALL[3..]),
        (Source::Oidc, true, &ALL[3..]),
        (Source::Jwt, false, &ALL[4..]),
        (Source::Http, false, &ALL[4..]),
    ] {
        let domain = |name: &str, admin| Domain {
            name: name.into(),
            admins: vec![jid(admin)],
            is_stored,
            ..Domain::default()
        };
        let domains = vec![domain(DOMAIN, "lord"), domain("montague.lit", "neighbour")].into();
        let mut options = Options { domains, ..Options::default() };
        (options.roles.admins, options.roles.viewers) = (vec![jid("root")], vec![jid("viewer")]);
        let (host, _) = host(kind, options);
        for name in ALL {
            let refusal = Failure::NotAuthorized.because(AccountError::HasRole.to_string());
            let expected = (!created.contains(&name)).then_some(refusal);
            assert_eq!(host.log_in(&jid(name), "secret", 2).await.err(), expected, "{kind:?} {name}");
        }
    }
}
