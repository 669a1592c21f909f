//! Logins beside a source whose answer changes.

use muster_proto::accounts::single_sign_on::Identity;
use muster_proto::accounts::stored::CREDENTIALS;
use muster_proto::accounts::{AccountEnvironment, AccountError, Change, mirror};
use muster_proto::hooks::Features;
use muster_proto::options::{Domain, Limits, Options};
use muster_proto::registries::Registries;
use muster_proto::sasl::Failure;
use muster_proto::sasl::bearer::BearerError;
use muster_proto::store::Store;
use muster_proto::store::Write;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::*;
use crate::AccountService;
use crate::account_providers::StoredAccounts;
use crate::storage::{Batch, Memory, Storage};
use crate::testing;

const DOMAIN: &str = "capulet.lit";

/// A source that gives one answer for every name and password.
struct Scripted(Source, Mutex<Result<Option<External>, Refusal>>);

impl Scripted {
    fn answer(&self, answer: Result<Option<External>, Refusal>) {
        *self.1.lock() = answer;
    }
}

#[async_trait]
impl AccountSource for Scripted {
    fn kind(&self) -> Source {
        self.0
    }

    async fn authenticate(
        &self,
        _: &BareJid,
        _: &str,
        _: ShareKey,
    ) -> Result<Option<External>, Refusal> {
        self.1.lock().clone()
    }

    async fn scram_keys(
        &self,
        address: &BareJid,
        share: ShareKey,
    ) -> Result<Option<(External, Credentials)>, Refusal> {
        Ok(self
            .authenticate(address, "", share)
            .await?
            .map(|user| (user, Credentials::default())))
    }
}

fn jid(name: &str) -> BareJid {
    BareJid::of(name, DOMAIN).unwrap()
}

/// A host whose source has a user with the id `first`.
fn host(kind: Source, options: Options) -> (AccountService, Arc<Scripted>) {
    let store: Arc<dyn Storage> = Arc::new(Memory::default());
    let source = Arc::new(Scripted(
        kind,
        Mutex::new(Ok(Some(External::new(kind, "first")))),
    ));
    let host = AccountService::of_store(
        store.clone(),
        Options {
            sasl_iterations: 2,
            ..options
        },
        None,
    );
    host.providers.replace(
        DOMAIN,
        Some(StoredAccounts::with_sources(store, vec![source.clone()])),
    );
    (host, source)
}

#[tokio::test]
async fn the_mirror_admits_a_token_only_during_an_outage_of_its_source() {
    let (host, source) = host(Source::Ldap, Options::default());
    let user = |name| Identity {
        account: jid(name),
        source: Source::Ldap,
        id: None,
        subject: None,
        alias: None,
        issued: None,
        refresh_token: None,
    };
    host.admit(&user("juliet"), DOMAIN.into()).await.unwrap();

    source.answer(Err(Failure::TemporaryAuthFailure.into()));
    host.admit(&user("juliet"), DOMAIN.into()).await.unwrap();
    assert!(matches!(
        host.admit(&user("romeo"), DOMAIN.into()).await,
        Err(BearerError::Unavailable(_))
    ));

    source.answer(Ok(None));
    assert!(matches!(
        host.admit(&user("juliet"), DOMAIN.into()).await,
        Err(BearerError::Invalid(_))
    ));

    host.write(vec![Write::SetField(
        mirror::SYNC_STATE.key(DOMAIN),
        mirror::HOLD.into(),
        vec![1],
    )])
    .await
    .unwrap();
    source.answer(Ok(Some(External::new(Source::Ldap, "second"))));
    assert!(matches!(
        host.admit(&user("juliet"), DOMAIN.into()).await,
        Err(BearerError::Unavailable(_))
    ));
}

#[tokio::test]
async fn the_check_of_a_password_follows_the_source_and_changes_no_account() {
    for kind in [Source::Ldap, Source::Http] {
        let mut options = Options::default();
        options.roles.admins.push(jid("prince"));
        let (host, source) = host(kind, options);
        let juliet = jid("juliet");
        let is_disabled = async |name, password| {
            let checked = host
                .check_password(&jid(name), password, 2, DOMAIN.into())
                .await;
            checked.map(|it| it.disabled).map_err(|it| it.failure)
        };

        assert_eq!(is_disabled("juliet", "word").await, Ok(false));
        assert_eq!(mirror::read(&host, &juliet).await, Ok(None));
        assert_eq!(is_disabled("juliet", "").await, Err(Failure::NotAuthorized));
        assert_eq!(
            is_disabled("prince", "word").await,
            Err(Failure::NotAuthorized)
        );

        host.log_in(&juliet, "word", 2, DOMAIN.into())
            .await
            .unwrap();
        host.change(&juliet, Change::Disable(None), vec![])
            .await
            .unwrap();
        assert_eq!(is_disabled("juliet", "word").await, Ok(true));

        source.answer(Ok(None));
        assert_eq!(
            is_disabled("juliet", "word").await,
            Err(Failure::NotAuthorized)
        );
        let outage = Failure::TemporaryAuthFailure;
        source.answer(Err(outage.into()));
        assert_eq!(is_disabled("juliet", "word").await, Err(outage));
    }
}

#[tokio::test]
async fn a_new_password_in_the_source_invalidates_only_earlier_logins() {
    let (host, source) = host(Source::Ldap, Options::default());
    let juliet = jid("juliet");
    let old = host.log_in(&juliet, "old", 2, DOMAIN.into()).await.unwrap();
    let changed = External {
        password_changed: 7,
        modified: 7,
        ..External::new(Source::Ldap, "first")
    };
    source.answer(Ok(Some(changed.clone())));
    let new = host.log_in(&juliet, "new", 2, DOMAIN.into()).await.unwrap();
    assert_ne!(old.fingerprint(), new.fingerprint());

    let synchronised = mirror::apply(
        &host,
        &juliet,
        &External {
            modified: 8,
            ..changed
        },
    )
    .await;
    assert_eq!(
        synchronised.as_ref(),
        Ok(&new),
        "the token and the dashboard session depend on this"
    );
    let add = async |seen| {
        host.create_device_password(&juliet, seen, "phone".into(), None)
            .await
            .map(drop)
    };
    assert_eq!(
        (add(&old).await, add(&new).await),
        (Err(AccountError::Unknown), Ok(()))
    );
}

#[tokio::test]
async fn a_new_user_gets_an_account_only_after_a_proof_that_is_still_valid() {
    let (host, source) = host(Source::Ldap, Options::default());
    let juliet = jid("juliet");
    let owner = async || {
        mirror::read(&host, &juliet)
            .await
            .unwrap()
            .and_then(|found| found.external)
    };
    let first = host
        .with_source_keys(&juliet, DOMAIN.into())
        .await
        .unwrap()
        .1
        .unwrap();
    assert_eq!(owner().await, None);
    host.claim(&juliet, &first, DOMAIN.into()).await.unwrap();

    source.answer(Ok(Some(External::new(Source::Ldap, "second"))));
    let second = host
        .with_source_keys(&juliet, DOMAIN.into())
        .await
        .unwrap()
        .1
        .unwrap();
    assert!(host.claim(&juliet, &first, DOMAIN.into()).await.is_err());
    source.answer(Ok(Some(External {
        password_changed: 1,
        ..second.clone()
    })));
    assert!(host.claim(&juliet, &second, DOMAIN.into()).await.is_err());
    assert_eq!(owner().await, Some(first));
}

#[tokio::test]
async fn no_source_creates_or_claims_an_account_that_the_settings_name() {
    for kind in [Source::Ldap, Source::Oidc, Source::Jwt, Source::Http] {
        let domain = |name: &str, admin| Domain {
            name: name.into(),
            admins: vec![jid(admin)],
            contacts: [("abuse".into(), vec!["xmpp:abuse@capulet.lit".into()])].into(),
            ..Domain::default()
        };
        let domains = vec![domain(DOMAIN, "lord"), domain("montague.lit", "neighbour")].into();
        let mut options = Options {
            registries: Registries::new(domains),
            ..Options::default()
        };
        (options.roles.admins, options.roles.viewers) =
            (vec![jid("root"), jid("imported")], vec![jid("viewer")]);
        let (host, _) = host(kind, options);
        let unclaimed = Credentials::default().mirroring(&External::new(Source::Ldap, ""));
        host.change(&jid("imported"), Change::Mirror(&unclaimed, None), vec![])
            .await
            .unwrap();
        host.log_in(&jid("juliet"), "secret", 2, DOMAIN.into())
            .await
            .unwrap();
        for name in ["root", "viewer", "neighbour", "lord", "abuse", "imported"] {
            let refusal = Failure::NotAuthorized.because(AccountError::HasRole.to_string());
            assert_eq!(
                host.log_in(&jid(name), "secret", 2, DOMAIN.into()).await,
                Err(refusal),
                "{kind:?} {name}"
            );
        }
    }
}

#[tokio::test]
async fn an_administrator_needs_a_subject_that_was_bound_before_the_role() {
    let domains = vec![Domain {
        name: DOMAIN.into(),
        ..Domain::default()
    }]
    .into();
    let (host, _) = host(
        Source::Http,
        Options {
            registries: Registries::new(domains),
            ..Options::default()
        },
    );
    let admits = async |name, subject: Option<&str>| {
        let user = Identity {
            account: jid(name),
            source: Source::Http,
            id: None,
            subject: subject.map(Into::into),
            alias: None,
            issued: None,
            refresh_token: None,
        };
        host.admit(&user, DOMAIN.into()).await.is_ok()
    };
    assert!(admits("lord", Some("1")).await && admits("lady", None).await);
    let domain = Domain {
        name: "verona.lit".into(),
        admins: vec![jid("lord"), jid("lady")],
        is_stored: true,
        ..Domain::default()
    };
    host.options()
        .domains
        .apply([(domain.name.clone(), Some(domain))]);
    assert!(admits("lord", Some("1")).await);
    for (name, subject) in [
        ("lord", Some("2")),
        ("lord", None),
        ("lady", Some("3")),
        ("lady", None),
    ] {
        assert!(!admits(name, subject).await, "{name} {subject:?}");
    }
}

/// A source that never answers. Each open check has a receiver of the channel.
struct Silent(watch::Sender<()>);

#[async_trait]
impl AccountSource for Silent {
    fn kind(&self) -> Source {
        Source::Ldap
    }

    async fn authenticate(
        &self,
        _: &BareJid,
        _: &str,
        _: ShareKey,
    ) -> Result<Option<External>, Refusal> {
        let _open = self.0.subscribe();
        std::future::pending().await
    }
}

#[actix::test]
async fn the_check_of_a_password_ends_when_its_client_leaves() {
    let limits = Limits {
        login_seconds_max: 3_600,
        ..Limits::default()
    };
    let context = testing::context(Features::new(vec![]), limits).await;
    let checks = watch::Sender::new(());
    let source = Arc::new(Silent(checks.clone()));
    context.providers.replace(
        DOMAIN,
        Some(StoredAccounts::with_sources(
            context.storage.clone(),
            vec![source],
        )),
    );
    let mirror = Credentials::default().mirroring(&External::new(Source::Ldap, "first"));
    context
        .storage
        .write(Batch::unfenced(vec![
            CREDENTIALS.put("tybalt@capulet.lit", &mirror),
        ]))
        .await
        .unwrap();
    let (_, mut client) = testing::connection(&context);
    // The user is tybalt.
    let login = "<stream:stream to='capulet.lit' version='1.0' xmlns='jabber:client' xmlns:stream='http://etherx.jabber.org/streams'>\
                 <auth xmlns='urn:ietf:params:xml:ns:xmpp-sasl' mechanism='PLAIN'>AHR5YmFsdABjYXRz</auth>";
    std::io::Write::write_all(&mut client, login.as_bytes()).unwrap();
    let leave = async {
        while checks.is_closed() {
            tokio::task::yield_now().await;
        }
        drop(client);
        checks.closed().await;
    };
    tokio::time::timeout(muster_kit::WAIT_TIME_MAX, leave)
        .await
        .expect("the check is cancelled");
}
