//! A form that a browser submits twice has its effect once, and both requests get its result.
//!
//! The browser shows only the response to the second request, which can reach another node. So the
//! first request claims the submission in the store, and leaves its result there.
//!
//! Each form has a random id. The result is encrypted with a key from the path, that id and all
//! fields. So a second visitor of a link gets nothing, and a reader of the store sees no secret.

use std::time::Duration;

use actix_rt::time::{sleep, timeout};
use actix_web::HttpRequest;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use data_encoding::HEXLOWER;
use maud::{Html, html};
use muster_actors::{AccountService, System, now};
use muster_proto::machine::Timestamp;
use muster_proto::store::{StoreError, table};
use openssl::sha::sha256;
use openssl::symm::{Cipher, decrypt_aead, encrypt_aead};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::json;

/// The time for which a repeated request gets the result of the first.
const LIFETIME: Duration = Duration::from_secs(60);
/// The time for which a request waits for that result. The other node may have died.
const WAIT_MAX: Duration = Duration::from_secs(20);
/// The pause between two reads of that result.
const PAUSE: Duration = Duration::from_millis(100);
/// The number of submissions in one record. A further one replaces the oldest.
const ENTRIES_MAX: usize = 32;

table! {
    /// The recent submissions, in 256 records by the first digits of their hashes. Each write
    /// removes the expired ones of its record.
    SUBMISSIONS: Document<Vec<Entry>> = "form-submissions", Codec::JSON,
    owner: Cluster, removal: Keep, moved: No, readers: None, damaged: Skip, backup: false
}

/// A stored submission.
#[derive(Clone, Serialize, Deserialize)]
struct Entry {
    hash: String,
    /// The random number of the request that does the work.
    claim: u64,
    expires: Timestamp,
    /// `None`: the work has not ended.
    result: Option<Sealed>,
}

/// JSON, encrypted with AES-256-GCM.
#[derive(Clone, Serialize, Deserialize)]
struct Sealed {
    nonce: [u8; 12],
    tag: [u8; 16],
    base64: String,
}

impl Sealed {
    fn new(key: &[u8; 32], value: &impl Serialize) -> Option<Self> {
        let json = serde_json::to_vec(value).ok()?;
        let nonce: [u8; 12] = rand::random();
        let mut tag = [0; 16];

        let bytes = encrypt_aead(
            Cipher::aes_256_gcm(),
            key,
            Some(&nonce),
            &[],
            &json,
            &mut tag,
        );
        let base64 = STANDARD.encode(bytes.ok()?);
        Some(Self { nonce, tag, base64 })
    }

    fn open<T: DeserializeOwned>(&self, key: &[u8; 32]) -> Option<T> {
        let Self { nonce, tag, base64 } = self;
        let bytes = STANDARD.decode(base64).ok()?;

        let json = decrypt_aead(Cipher::aes_256_gcm(), key, Some(nonce), &[], &bytes, tag);
        serde_json::from_slice(&json.ok()?).ok()
    }
}

/// The hidden field with the id of a form.
pub(super) fn id_field() -> Html {
    let id = HEXLOWER.encode(&rand::random::<[u8; 16]>());
    html! { input type="hidden" name="submission" value=(id); }
}

/// The fields of a form, and the value of its [`id_field`].
#[derive(Serialize, Deserialize)]
pub(super) struct Submitted<T> {
    submission: Option<String>,
    #[serde(flatten)]
    pub(super) fields: T,
}

/// The identity that all requests of one submission share.
pub(super) struct Submission {
    host: AccountService,
    /// `None`: the request has no id, and so repeats no other.
    key: Option<[u8; 32]>,
}

impl Submission {
    pub(super) fn of(
        request: &HttpRequest,
        system: &System,
        form: &Submitted<impl Serialize>,
    ) -> Self {
        let key = || sha256(json!([request.path(), form]).to_string().as_bytes());
        Self {
            host: system.accounts(),
            key: form.submission.is_some().then(key),
        }
    }

    /// Does the work, unless another request of this submission succeeds with it. After a failure,
    /// the next request does the work again.
    ///
    /// This function writes to the store, so the caller must have checked a link or a session. The
    /// caller needs its own task, because the browser closes the connection of the first request.
    pub(super) async fn once<T: Serialize + DeserializeOwned, E>(
        &self,
        work: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        let Some(key) = &self.key else {
            return work.await;
        };
        let entry = Entry {
            hash: hash(key),
            claim: rand::random(),
            expires: now().after(LIFETIME),
            result: None,
        };

        let claim = |old: Option<Entry>| old.or_else(|| Some(entry.clone()));
        let holder = self.update(&entry.hash, claim).await;
        if holder.is_some_and(|it| it.claim != entry.claim)
            && let Some(result) = self.earlier_result().await
        {
            return Ok(result);
        }

        let outcome = work.await;
        let done = outcome.as_ref().ok().map(|result| Entry {
            expires: now().after(LIFETIME),
            result: Sealed::new(key, result),
            ..entry.clone()
        });
        let finish = |old: Option<Entry>| {
            let foreign = old.filter(|it| it.claim != entry.claim);
            done.clone().or(foreign)
        };
        self.update(&entry.hash, finish).await;
        outcome
    }

    /// The result of an earlier request of this submission, if that request succeeds. It may have
    /// used up the link or the session.
    pub(super) async fn earlier_result<T: DeserializeOwned>(&self) -> Option<T> {
        let key = self.key.as_ref()?;
        let hash = hash(key);

        let result = async {
            loop {
                let entries = SUBMISSIONS.get(record(&hash)).read(&self.host).await;
                let mut entries = entries.ok()??.into_iter();
                let entry = entries.find(|it| it.hash == hash && it.expires > now())?;
                match entry.result {
                    Some(sealed) => return sealed.open(key),
                    None => sleep(PAUSE).await,
                }
            }
        };
        timeout(WAIT_MAX, result).await.ok()?
    }

    /// Changes the entry with this hash, and returns the stored entry. A failure of the store is
    /// ignored, because the work itself reports it.
    async fn update(
        &self,
        hash: &str,
        change: impl Fn(Option<Entry>) -> Option<Entry>,
    ) -> Option<Entry> {
        let change_record = |stored: Option<&Vec<Entry>>| {
            let valid = stored.into_iter().flatten().filter(|it| it.expires > now());
            let (mut own, mut all): (Vec<_>, Vec<_>) =
                valid.cloned().partition(|it| it.hash == hash);
            all.extend(change(own.pop()));
            all.drain(..all.len().saturating_sub(ENTRIES_MAX));
            Ok::<_, StoreError>(Some(all))
        };

        let stored = SUBMISSIONS.update(&self.host, record(hash), change_record);
        stored.await.ok()??.into_iter().find(|it| it.hash == hash)
    }
}

/// The name of a submission in the store. It does not reveal the key.
fn hash(key: &[u8; 32]) -> String {
    HEXLOWER.encode(&sha256(key)[..16])
}

fn record(hash: &str) -> &str {
    &hash[..2]
}
