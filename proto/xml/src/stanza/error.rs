//! Stanza errors (RFC 6120 §8.3).

use minidom::Element;
use minidom::rxml::{Namespace, NcName};
use serde::{Deserialize, Serialize};

use super::{Facts, Kind, Stanza};
use crate::ns;
use crate::{Build, el};

/// A stanza error: data for the peer, not an error of this program.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StanzaError {
    /// The condition.
    pub condition: Condition,
    /// The reaction that is expected from the sender.
    pub kind: ErrorType,
    /// An English text for people. Without it they see [`Condition::usual_text`].
    pub text: Option<String>,
    /// An application condition: name and namespace (RFC 6120 §8.3.4).
    pub detail: Option<(String, String)>,
    /// An attribute of the application condition: name and value. Only the node that
    /// writes the error has it.
    #[serde(skip)]
    pub attribute: Option<(&'static str, Box<str>)>,
}

/// RFC 6120 §8.3.2.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub enum ErrorType {
    Auth,
    Cancel,
    Continue,
    Modify,
    Wait,
}

macro_rules! conditions {
    ($($variant:ident $name:literal $kind:ident $text:literal),* $(,)?) => {
        /// RFC 6120 §8.3.3.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
        #[allow(missing_docs)]
        pub enum Condition { $($variant),* }

        impl Condition {
            /// The element's name.
            pub fn name(self) -> &'static str {
                match self { $(Self::$variant => $name),* }
            }

            /// The error type that the RFC recommends for it.
            pub fn usual_type(self) -> ErrorType {
                match self { $(Self::$variant => ErrorType::$kind),* }
            }

            /// The text for people where no more precise text is known.
            pub fn usual_text(self) -> &'static str {
                match self { $(Self::$variant => $text),* }
            }

            /// Reads an element's name.
            pub fn parse(name: &str) -> Option<Self> {
                match name { $($name => Some(Self::$variant),)* _ => None }
            }
        }
    };
}

conditions! {
    BadRequest "bad-request" Modify "The server does not understand this request.",
    Conflict "conflict" Cancel "This is already in use.",
    FeatureNotImplemented "feature-not-implemented" Cancel "This is not available here.",
    Forbidden "forbidden" Auth "You may not do that.",
    Gone "gone" Cancel "This address is no longer in use.",
    InternalServerError "internal-server-error" Cancel "The server had an internal error. Please try again later.",
    ItemNotFound "item-not-found" Cancel "This does not exist.",
    JidMalformed "jid-malformed" Modify "This is not a valid address.",
    NotAcceptable "not-acceptable" Modify "This is not possible here.",
    NotAllowed "not-allowed" Cancel "Nobody may do that here.",
    NotAuthorized "not-authorized" Auth "You have to prove that you may do that.",
    PolicyViolation "policy-violation" Modify "The rules of this server do not allow that.",
    RecipientUnavailable "recipient-unavailable" Wait "This user cannot be reached at the moment.",
    Redirect "redirect" Modify "This has moved to another address.",
    RegistrationRequired "registration-required" Auth "Only members may do that.",
    RemoteServerNotFound "remote-server-not-found" Cancel "The server of this address cannot be found.",
    RemoteServerTimeout "remote-server-timeout" Wait "The server of this address does not answer.",
    ResourceConstraint "resource-constraint" Wait "The server is busy. Please try again in a moment.",
    ServiceUnavailable "service-unavailable" Cancel "This is not available.",
    SubscriptionRequired "subscription-required" Auth "Only subscribers may do that.",
    UndefinedCondition "undefined-condition" Modify "Something went wrong.",
    UnexpectedRequest "unexpected-request" Wait "This request is not expected now.",
}

impl Condition {
    /// An error with this condition and a sentence for the person who sees it.
    pub fn text(self, text: impl Into<String>) -> StanzaError {
        StanzaError::from(self).text(text)
    }
}

impl From<Condition> for StanzaError {
    fn from(condition: Condition) -> Self {
        Self {
            condition,
            kind: condition.usual_type(),
            text: None,
            detail: None,
            attribute: None,
        }
    }
}

/// The text explains the fault of the address.
impl From<jid::Error> for StanzaError {
    fn from(error: jid::Error) -> Self {
        Self::from(Condition::JidMalformed).text(format!("This address is not valid: {error}."))
    }
}

impl ErrorType {
    /// The value of the `type` attribute.
    pub fn name(self) -> &'static str {
        match self {
            Self::Auth => "auth",
            Self::Cancel => "cancel",
            Self::Continue => "continue",
            Self::Modify => "modify",
            Self::Wait => "wait",
        }
    }
}

/// The limit of bytes that an error repeats of the original stanza.
const REPEATED_BYTES_MAX: usize = 8 * 1024;

impl Stanza {
    /// The part of a stanza that an error repeats (RFC 6120 §8.3.1). Large content is left
    /// out, because a client that sends without reading would have to receive as much as it
    /// sends. Encrypted content is left out, because Gajim would take the error for an old
    /// message and not show it.
    pub(super) fn without_bulk(&self) -> Self {
        let mut stanza = self.clone();
        if self.content_bytes() > REPEATED_BYTES_MAX {
            stanza.set_children([]);
            stanza.lang = None;
            stanza.id = stanza.id.take().filter(|id| id.len() <= REPEATED_BYTES_MAX);
        } else if matches!(self.kind, Kind::Message(_)) {
            stanza.remove(Facts::OTHER, |child| child.name() == "encrypted");
        }
        stanza
    }
}

impl StanzaError {
    /// Adds a text for people.
    pub fn text(mut self, text: impl Into<String>) -> Self {
        self.text = Some(text.into());
        self
    }

    /// Replaces the usual type.
    pub fn of_type(mut self, kind: ErrorType) -> Self {
        self.kind = kind;
        self
    }

    /// Adds an application condition.
    pub fn detail(mut self, name: &str, ns: &str) -> Self {
        self.detail = Some((name.into(), ns.into()));
        self
    }

    /// Sets the attribute of the application condition. Serialising this value drops the
    /// attribute, but a stanza that contains the error keeps it.
    pub fn attribute(mut self, name: &'static str, value: &str) -> Self {
        self.attribute = Some((name, value.into()));
        self
    }

    /// The `<error/>` element.
    pub fn to_element(&self) -> Element {
        let error = el("error", ns::CLIENT)
            .with("type", self.kind.name())
            .child(el(self.condition.name(), ns::STANZAS));
        // Clients show this text unchanged.
        let text = self
            .text
            .as_deref()
            .unwrap_or_else(|| self.condition.usual_text());
        let mut text = el("text", ns::STANZAS).text_of(text);
        let lang = NcName::try_from("lang").expect("a literal");
        text.attrs_mut().insert(Namespace::XML, lang, "en".into());
        let detail = self
            .detail
            .as_ref()
            .map(|(name, ns)| Element::bare(name.as_str(), ns.as_str()));
        let detail = detail.map(|it| {
            self.attribute
                .iter()
                .fold(it, |it, &(name, ref value)| it.with(name, &**value))
        });
        error.child(text).children_of(detail)
    }
}
