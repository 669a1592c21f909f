//! Tigase's encrypted notifications, in the format of Prosody's `mod_cloud_notify_encrypted`.
//!
//! Siskin and Snikket for iOS show the content of a notification without connecting. Only the app
//! has the key. iOS rings for each notification of type `voip`, so a call that is late or has ended
//! becomes a usual notification.

use std::time::Duration;

use base64::{Engine, engine::general_purpose::STANDARD};
use minidom::Element;
use muster_proto::machine::ClusterTime;
use muster_proto::sasl::Hash;
use muster_proto::secret;
use muster_proto::stanza::{Condition, Facts, Kind, MessageType, Stanza, StanzaError};
use muster_proto::xml::{Build, el};
use ring::aead::{AES_128_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use serde::{Deserialize, Serialize};

use super::content::{ContentKind, PushContent};
use super::{Alert, AlertKind, ID_BYTES_MAX, filters};

pub(super) const ENCRYPT: &str = "tigase:push:encrypt:0";
pub(super) const PRIORITY: &str = "tigase:push:priority:0";
/// Siskin sends a key only if the account also announces the priority and both filters.
pub(super) const FEATURES: &[&str] = &[
    ENCRYPT,
    "tigase:push:encrypt:aes-128-gcm",
    "tigase:push:jingle:0",
    PRIORITY,
    filters::MUTED,
    filters::GROUPCHAT,
];
/// The steps of a call (XEP-0353).
const JINGLE_MESSAGE: &str = "urn:xmpp:jingle-message:0";
/// The text that a notification shows for a message with end-to-end encryption.
pub(super) const ENCRYPTED_TEXT: &str = "Encrypted message";
/// A longer text is cut to this number of bytes.
const TEXT_BYTES_MAX: usize = 255;
/// Bytes of the encrypted content in base64, unless the app names a limit. Apple takes
/// 4,096 bytes in all.
const CONTENT_BYTES_MAX: usize = 3_000;
/// The time after its arrival in which a call can make a phone ring.
const RING_TIME: Duration = Duration::from_secs(30);

/// The key of a registration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Encryption {
    key: [u8; 16],
    content_bytes_max: usize,
}

/// The content of a stanza that a notification can show.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Preview {
    is_groupchat: bool,
    pub(super) text: Option<String>,
    /// The call that the stanza proposes or ends.
    call: Option<Call>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Call {
    id: String,
    media: Vec<String>,
    rings_until: ClusterTime,
}

impl Preview {
    /// Parses the stanza.
    pub(super) fn of(stanza: &Stanza, now: ClusterTime) -> Self {
        // The body of an encrypted message only says that the client cannot decrypt it.
        let text = if stanza.facts.contains(Facts::ENCRYPTED) {
            Some(ENCRYPTED_TEXT.to_owned())
        } else {
            stanza.child_text("body").map(|body| {
                let end = (0..=TEXT_BYTES_MAX)
                    .rfind(|end| body.is_char_boundary(*end))
                    .unwrap_or_default();
                body[..end].to_owned()
            })
        };
        let is_groupchat = stanza.kind == Kind::Message(MessageType::Groupchat);
        Self {
            is_groupchat,
            text,
            call: Call::of(stanza, now).filter(|_| !is_groupchat),
        }
    }
}

impl Call {
    fn of(stanza: &Stanza, now: ClusterTime) -> Option<Self> {
        let children = stanza
            .facts
            .contains(Facts::CALL)
            .then(|| stanza.children())?;
        let step = children
            .iter()
            .find(|child| child.has_ns(JINGLE_MESSAGE) && child.name() != "ringing")?;
        let id = step
            .attr("id")
            .filter(|id| id.len() <= ID_BYTES_MAX)?
            .to_owned();
        let is_offered = |media: &&str| {
            step.children()
                .any(|child| child.attr("media") == Some(*media))
        };
        let media = ["audio", "video"]
            .into_iter()
            .filter(is_offered)
            .map(str::to_owned)
            .collect();
        let rings = step.name() == "propose" && !stanza.facts.contains(Facts::DELAY);
        Some(Self {
            id,
            media,
            rings_until: if rings {
                now.after(RING_TIME)
            } else {
                ClusterTime::default()
            },
        })
    }
}

impl Alert {
    /// The call for which a phone should ring now.
    fn ringing_call(&self, now: ClusterTime) -> Option<&Call> {
        self.preview
            .as_ref()?
            .call
            .as_ref()
            .filter(|call| now < call.rings_until)
    }

    /// The end of the time in which a phone should ring. `None`: it should not ring now.
    pub(super) fn rings_until(&self, now: ClusterTime) -> Option<ClusterTime> {
        self.ringing_call(now).map(|call| call.rings_until)
    }

    /// The id of the call, if it was retracted or has rung without an answer.
    pub(super) fn missed_call(&self, now: ClusterTime) -> Option<&str> {
        let call = self.preview.as_ref()?.call.as_ref()?;
        (self.is_call() && call.rings_until <= now).then_some(&call.id)
    }

    /// Makes a call a usual notification.
    pub(super) fn stop_ringing(&mut self) {
        for preview in self.preview.iter_mut() {
            preview.call = None;
        }
    }

    /// Whether a later stanza answers, rejects or retracts this call.
    pub(super) fn is_ended_by(&self, later: &Preview, now: ClusterTime) -> bool {
        self.ringing_call(now)
            .zip(later.call.as_ref())
            .is_some_and(|(call, later)| call.id == later.id)
    }
}

/// The stanza that a notification shows after one more stanza: a ringing call, or else the
/// newest visible one.
pub(super) fn next_shown(shown: Option<Alert>, new: &Alert, now: ClusterTime) -> Option<Alert> {
    let rings = |alert: &Alert| alert.ringing_call(now).is_some();
    if new.count > 0 && (rings(new) || !shown.as_ref().is_some_and(rings)) {
        return Some(new.clone());
    }
    let mut shown = shown?;
    if new
        .preview
        .as_ref()
        .is_some_and(|later| shown.is_ended_by(later, now))
        && let Some(call) = shown.preview.as_mut().and_then(|it| it.call.as_mut())
    {
        call.rings_until = ClusterTime::default();
    }
    // The sender may have retracted the text.
    let [sender, new_sender] =
        [&shown, new].map(|alert| alert.from.as_ref().map(|from| from.as_bare_str()));
    if new.kind == AlertKind::Amendment && sender == new_sender {
        shown.remove_text();
    }
    Some(shown)
}

/// The content that shows an alert. `None`: the alert has no sender or no preview.
pub(super) fn content(alert: &Alert, unread: u32, now: ClusterTime) -> Option<PushContent> {
    let from = alert.from.as_ref()?;
    let preview = alert.preview.as_ref()?;
    if let Some(Call { id, media, .. }) = alert.ringing_call(now) {
        return Some(PushContent {
            kind: ContentKind::Call,
            unread: Some(unread),
            sender: Some(from.as_str().to_owned()),
            sid: Some(id.clone()),
            media: Some(media.clone()),
            ..PushContent::default()
        });
    }

    let kind = match alert.kind {
        AlertKind::ContactRequest => ContentKind::Subscribe,
        _ if preview.is_groupchat => ContentKind::Groupchat,
        _ => ContentKind::Chat,
    };
    let text = preview.text.as_deref();
    let nickname = from.resource().filter(|_| preview.is_groupchat);
    Some(PushContent {
        kind,
        unread: Some(unread),
        sender: Some(from.as_bare_str().to_owned()),
        nickname: nickname.map(|it| it.as_str().to_owned()),
        message: text
            .or(alert.is_call().then_some("Call"))
            .map(str::to_owned),
        ..PushContent::default()
    })
}

impl Encryption {
    /// Reads the child of `<enable/>`, if there is one.
    ///
    /// # Errors
    /// `feature-not-implemented` for another algorithm, and `bad-request` for an invalid key.
    pub(super) fn parse(enable: &Element) -> Result<Option<Self>, StanzaError> {
        let Some(encrypt) = enable.get_child("encrypt", ENCRYPT) else {
            return Ok(None);
        };
        if encrypt.attr("alg") != Some("aes-128-gcm") {
            return Err(Condition::FeatureNotImplemented.text("The algorithm must be aes-128-gcm."));
        }
        let key = STANDARD
            .decode(encrypt.text().trim())
            .ok()
            .and_then(|key| <[u8; 16]>::try_from(key).ok());
        let key =
            key.ok_or_else(|| Condition::BadRequest.text("The key must be 16 bytes in base64."))?;
        let limit = encrypt
            .attr("max-size")
            .and_then(|bytes| bytes.parse().ok());
        Ok(Some(Self {
            key,
            content_bytes_max: limit.unwrap_or(CONTENT_BYTES_MAX),
        }))
    }

    /// The element that replaces the summary. `None`: the alert has no preview, or the
    /// content is too large.
    pub(super) fn element(
        &self,
        alert: &Alert,
        unread: u32,
        now: ClusterTime,
        random: u64,
    ) -> Option<Element> {
        let json = content(alert, unread, now)?.to_json().to_string();
        let (iv, encrypted) = self.encrypt(json.into_bytes(), random)?;
        let text =
            Some(STANDARD.encode(encrypted)).filter(|text| text.len() <= self.content_bytes_max)?;
        let element = el("encrypted", ENCRYPT).with("iv", STANDARD.encode(iv));
        Some(
            element
                .with_some("type", alert.ringing_call(now).map(|_| "voip"))
                .text_of(text),
        )
    }

    /// Returns the IV, and the ciphertext followed by its tag.
    ///
    /// GCM is insecure if one IV encrypts two contents. A failover or a restored backup could
    /// repeat a counter, and one step has only one random number. So the IV is a keyed hash of the
    /// content. The random number only hides that two contents are equal.
    pub(super) fn encrypt(
        &self,
        mut content: Vec<u8>,
        random: u64,
    ) -> Option<([u8; NONCE_LEN], Vec<u8>)> {
        let input = [&random.to_be_bytes()[..], &content[..]].concat();
        let iv = *Hash::Sha256
            .hmac(&secret::derive(&self.key, "push iv"), &input)
            .first_chunk::<NONCE_LEN>()?;
        let key = LessSafeKey::new(UnboundKey::new(&AES_128_GCM, &self.key).ok()?);
        key.seal_in_place_append_tag(Nonce::assume_unique_for_key(iv), Aad::empty(), &mut content)
            .ok()?;
        Some((iv, content))
    }
}
