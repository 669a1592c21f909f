//! The contract of [`Accounts`], and the cache in front of the providers.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use muster_proto::accounts::{Change, stored};
use muster_proto::sasl::{self, Exchange, Mechanism, SaslContext, Step};
use muster_proto::store::{Key, Query, Reply, Store};
use parking_lot::Mutex;

use super::stored::StoredAccounts;
use super::*;
use crate::storage::{Batch, Memory, Storage};

const DOMAIN: &str = "capulet.lit";
const LONG: Duration = Duration::from_secs(600);

fn jid(name: &str) -> BareJid {
    BareJid::of(name, DOMAIN).unwrap()
}

/// The credentials of an enabled account, if this is its password.
async fn authenticate(
    providers: &AccountProviders,
    address: &BareJid,
    password: &str,
) -> Result<Option<Credentials>, StoreError> {
    let (found, is_right) = providers
        .check_password(address, password, 2, DOMAIN.into())
        .await?;
    Ok(found.filter(|found| is_right && !found.disabled))
}

fn keys(password: &str) -> Credentials {
    Credentials::derive(password, [1; 32], 2).unwrap()
}

/// A provider with only the required methods. It never reveals keys.
struct VerifyOnly(StoredAccounts);

#[async_trait]
impl Accounts for VerifyOnly {
    async fn exists(&self, address: &BareJid) -> Result<Option<Credentials>, StoreError> {
        let without_keys = |found| Credentials {
            sha1: None,
            sha256: None,
            sha512: None,
            ..found
        };
        Ok(self.0.exists(address).await?.map(without_keys))
    }

    async fn verify_password(
        &self,
        address: &BareJid,
        password: &str,
        share: ShareKey,
    ) -> Result<bool, StoreError> {
        self.0.verify_password(address, password, share).await
    }

    async fn list(
        &self,
        domain: &str,
        selection: Selection,
        names: FieldRange,
    ) -> Result<Vec<String>, StoreError> {
        self.0.list(domain, selection, names).await
    }
}

/// Juliet and the disabled Tybalt have the password `old`, with the keys of SHA-1 only. Closing the
/// store makes the provider unavailable.
async fn providers(
    is_verify_only: bool,
    accounts_max: usize,
    time_max: Duration,
) -> Arc<AccountProviders> {
    let store: Arc<dyn Storage> = Arc::new(Memory::default());
    let stored = StoredAccounts::new(store.clone());
    let old = Credentials {
        sha256: None,
        sha512: None,
        ..keys("old")
    };
    for name in ["juliet", "tybalt"] {
        stored.create(&jid(name), &old, &mut vec![]).await.unwrap();
    }
    stored
        .disable(&jid("tybalt"), None, &mut vec![])
        .await
        .unwrap();
    let other = is_verify_only.then(|| {
        (
            DOMAIN.to_owned(),
            Arc::new(VerifyOnly(stored)) as Arc<dyn Accounts>,
        )
    });
    AccountProviders::new(
        store,
        HashMap::from_iter(other),
        CacheLimits {
            accounts_max,
            time_max,
        },
    )
}

/// The keys that a login with PLAIN adds to Juliet's account.
fn missing_keys() -> NewKeys {
    let at = SaslContext {
        guest_prefix: String::new(),
        domain: DOMAIN.into(),
        tls: None,
        binding_offered: false,
        offer: String::new(),
        client: None,
        nonce: "nonce".into(),
        secret: [0; 32],
        iterations: 2,
        provider: Default::default(),
        now: Default::default(),
        imported: Default::default(),
    };
    let (mut exchange, _) = Exchange::start(Mechanism::Plain, Some(b"\0juliet\0old"), at);
    let found = Credentials {
        sha256: None,
        sha512: None,
        ..keys("old")
    };
    let Step::Derive(derivation) = exchange.handle_credentials(Ok(Some(found))) else {
        panic!("PLAIN derives keys")
    };
    exchange.handle_derived(derivation.run());
    exchange.take_new_keys().unwrap()
}

async fn reads_hold(providers: &AccountProviders) {
    let provider = providers.provider_of(DOMAIN);
    for (name, disabled) in [
        ("juliet", Some(false)),
        ("tybalt", Some(true)),
        ("paris", None),
    ] {
        let address = jid(name);
        assert_eq!(
            provider
                .exists(&address)
                .await
                .unwrap()
                .map(|found| found.disabled),
            disabled
        );
        let found = provider.scram_keys(&address).await.unwrap();
        assert_eq!(found.as_ref().map(|found| found.disabled), disabled);
        assert_eq!(
            provider
                .verify_password(&address, "old", DOMAIN.into())
                .await,
            Ok(disabled.is_some())
        );
        assert_eq!(
            provider
                .verify_password(&address, "wrong", DOMAIN.into())
                .await,
            Ok(false)
        );
        for hash in Hash::ALL
            .into_iter()
            .filter(|hash| found.as_ref().is_some_and(|it| it.keys(*hash).is_some()))
        {
            assert!(
                provider.mechanisms().contains(&hash)
                    && sasl::is_password("old", found.as_ref(), 2)
            );
        }
        let logged_in = authenticate(providers, &address, "old").await.unwrap();
        assert_eq!(logged_in.is_some(), disabled == Some(false));
    }
    let names = |prefix: &str, after: &str, limit| FieldRange {
        prefix: prefix.into(),
        after: after.into(),
        limit,
    };
    for (selection, names, expected) in [
        (Selection::All, names("", "", 9), vec!["juliet", "tybalt"]),
        (Selection::All, names("", "", 1), vec!["juliet"]),
        (Selection::All, names("ty", "", 9), vec!["tybalt"]),
        (
            Selection::All,
            names("", "juliet@capulet.lit", 9),
            vec!["tybalt"],
        ),
        (Selection::Disabled, names("", "", 9), vec!["tybalt"]),
    ] {
        let expected: Vec<_> = expected
            .into_iter()
            .map(|name| jid(name).to_string())
            .collect();
        assert_eq!(provider.list(DOMAIN, selection, names).await, Ok(expected));
    }
    assert_eq!(provider.count(DOMAIN, Selection::All).await, Ok(2));
    assert_eq!(provider.count(DOMAIN, Selection::Disabled).await, Ok(1));
}

/// Each change has its outcome, and its related write is stored only if the change succeeds.
async fn changes_hold(providers: &AccountProviders) {
    let provider = providers.provider_of(DOMAIN);
    let new = keys("new");
    let added = missing_keys();
    let tybalt = provider.exists(&jid("tybalt")).await.unwrap().unwrap();
    let cases = [
        ("juliet", Change::Create(&new), Err(AccountError::Exists)),
        (
            "paris",
            Change::SetPassword(&new, &tybalt),
            Err(AccountError::Unknown),
        ),
        ("paris", Change::Disable(None), Err(AccountError::Unknown)),
        ("paris", Change::Remove, Ok(())),
        ("paris", Change::Create(&new), Ok(())),
        ("paris", Change::Disable(None), Ok(())),
        ("paris", Change::Remove, Ok(())),
        ("juliet", Change::AddKeys(&added), Ok(())),
        ("tybalt", Change::SetPassword(&new, &tybalt), Ok(())),
        (
            "tybalt",
            Change::SetPassword(&new, &tybalt),
            Err(AccountError::Busy),
        ),
        ("tybalt", Change::AddKeys(&added), Err(AccountError::Busy)),
    ];
    for (number, (name, change, outcome)) in cases.into_iter().enumerate() {
        let outcome = if provider.is_read_only() {
            Err(AccountError::ReadOnly)
        } else {
            outcome
        };
        let key = Key::new("vcard", number.to_string());
        let related = vec![Write::Put(key.clone(), vec![1])];
        assert_eq!(
            providers.change(&jid(name), change, related).await,
            outcome,
            "case {number}"
        );
        let is_written =
            providers.storage().query(Query::Document(key)).await != Ok(Reply::Document(None));
        assert_eq!(is_written, outcome.is_ok(), "case {number}");
    }
    if provider.is_read_only() {
        return reads_hold(providers).await;
    }
    assert_eq!(
        providers.all(DOMAIN).await.unwrap(),
        ["juliet@capulet.lit", "tybalt@capulet.lit"]
    );
    assert_eq!(provider.count(DOMAIN, Selection::Disabled).await, Ok(1));
    assert!(
        provider
            .scram_keys(&jid("juliet"))
            .await
            .unwrap()
            .unwrap()
            .sha512
            .is_some()
    );
    assert_eq!(
        authenticate(providers, &jid("tybalt"), "new").await,
        Ok(None),
        "the account stays disabled"
    );
    providers
        .change(&jid("tybalt"), Change::Enable, vec![])
        .await
        .unwrap();
    assert!(
        authenticate(providers, &jid("tybalt"), "new")
            .await
            .unwrap()
            .is_some()
    );
    assert_eq!(
        provider
            .verify_password(&jid("tybalt"), "old", DOMAIN.into())
            .await,
        Ok(false)
    );
}

#[tokio::test]
async fn every_provider_keeps_the_contract_with_and_without_the_cache() {
    for (is_verify_only, accounts_max) in [(false, 0), (false, 10), (true, 0), (true, 10)] {
        let providers = providers(is_verify_only, accounts_max, LONG).await;
        reads_hold(&providers).await;
        changes_hold(&providers).await;
        providers.storage().close().await;
        let provider = providers.provider_of(DOMAIN);
        let juliet = jid("juliet");
        assert!(matches!(
            provider.exists(&juliet).await,
            Err(StoreError::Unavailable(_))
        ));
        assert!(matches!(
            provider.scram_keys(&juliet).await,
            Err(StoreError::Unavailable(_))
        ));
        assert!(matches!(
            provider
                .verify_password(&juliet, "old", DOMAIN.into())
                .await,
            Err(StoreError::Unavailable(_))
        ));
        assert!(matches!(
            providers.all(DOMAIN).await,
            Err(StoreError::Unavailable(_))
        ));
    }
}

async fn create_and_read(providers: &AccountProviders, name: &str) {
    providers
        .change(&jid(name), Change::Create(&keys("1")), vec![])
        .await
        .unwrap();
    providers.scram_keys(&jid(name)).await.unwrap();
}

#[tokio::test]
async fn only_current_keys_that_were_read_lately_are_known_while_the_provider_is_unavailable() {
    let providers = providers(false, 10, LONG).await;
    for name in ["romeo", "nurse", "paris"] {
        create_and_read(&providers, name).await;
    }
    providers
        .change(
            &jid("nurse"),
            Change::SetPassword(&keys("2"), &keys("1")),
            vec![],
        )
        .await
        .unwrap();
    let removal = Write::Remove(stored::look_up(&jid("paris")).key().clone());
    providers
        .storage()
        .write(Batch::unfenced(vec![removal]))
        .await
        .unwrap();
    assert_eq!(providers.scram_keys(&jid("paris")).await, Ok(None));
    let changed_meanwhile = async {
        providers.cache.evict(jid("tybalt").as_str());
        Ok(Some(keys("old")))
    };
    providers
        .cache
        .read(jid("tybalt").as_str(), changed_meanwhile, |_| true)
        .await
        .unwrap();
    providers.storage().close().await;
    assert_eq!(
        authenticate(&providers, &jid("romeo"), "1").await,
        Ok(Some(keys("1")))
    );
    for name in ["nurse", "paris", "tybalt", "juliet"] {
        assert!(providers.scram_keys(&jid(name)).await.is_err(), "{name}");
    }
    providers.cache.evict(jid("romeo").as_str());
    assert!(
        providers.scram_keys(&jid("romeo")).await.is_err(),
        "another node has changed the keys"
    );
}

#[tokio::test]
async fn cached_entries_are_limited_in_number_and_time() {
    for (accounts_max, time_max, expected) in [
        (10, LONG, 90..100),
        (10, Duration::ZERO, 0..0),
        (0, LONG, 0..0),
    ] {
        let providers = providers(false, accounts_max, time_max).await;
        for number in 0..100 {
            create_and_read(&providers, &number.to_string()).await;
        }
        providers.storage().close().await;
        for number in 0..100 {
            assert_eq!(
                providers
                    .scram_keys(&jid(&number.to_string()))
                    .await
                    .is_ok(),
                expected.contains(&number)
            );
        }
    }
}

#[tokio::test]
async fn changes_of_accounts_and_revoked_tokens_are_broadcast() {
    let providers = providers(false, 10, LONG).await;
    let told = Arc::new(Mutex::new(Vec::new()));
    let hears = told.clone();
    providers
        .cache
        .on_change(move |account| hears.lock().push(account.to_owned()));
    create_and_read(&providers, "romeo").await;
    for (collection, owner) in [("roster", "nurse@x"), ("tokens", "paris@x")] {
        providers
            .write(vec![Write::RemoveField(
                Key::new(collection, owner),
                "a".into(),
            )])
            .await
            .unwrap();
    }
    providers
        .change(&jid("juliet"), Change::Remove, vec![])
        .await
        .unwrap();
    assert_eq!(
        *told.lock(),
        ["romeo@capulet.lit", "paris@x", "juliet@capulet.lit"]
    );
}

#[tokio::test]
async fn a_notice_for_all_accounts_empties_the_cache() {
    let providers = providers(false, 10, LONG).await;
    create_and_read(&providers, "romeo").await;
    providers.storage().close().await;

    providers.cache.evict(super::ALL_ACCOUNTS);

    assert!(providers.scram_keys(&jid("romeo")).await.is_err());
}
