//! The requests that the HTTP API does not [send as a user](muster_proto::session::submitted_requests).
//! Each would give the caller more than the right to act as that user.

use jid::Jid;
use minidom::Element;
use muster_proto::ns;
use muster_proto::options::Options;

/// Why the API does not send a request as a user.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Restriction {
    /// The payload is one of those that entities trust.
    Internal,
    /// The request concerns passwords, devices, invitations or the account itself.
    Credentials,
    /// The request leads to the content of messages, which has a scope of its own.
    Content,
}

impl Restriction {
    /// The explanation for the caller.
    pub fn reason(self) -> &'static str {
        match self {
            Self::Internal => "the namespaces of Muster are internal",
            Self::Credentials => {
                "such a request can create credentials, or change or remove the account"
            }
            Self::Content => {
                "such a request reveals messages; use the routes for archives, conversations and push"
            }
        }
    }

    /// The restriction of a payload to an address. `None`: the API may send it.
    pub fn of(payload: &Element, to: &Jid, options: &Options) -> Option<Self> {
        let is_to_room = to.node().is_some() && options.conference(to.domain().as_str()).is_some();

        // Other servers also answer the earlier versions of a namespace.
        let namespace = payload.ns();
        let is_version_of = |current: &str| {
            let (family, _) = current.rsplit_once(':').unwrap_or_default();
            let version = namespace.strip_prefix(family);
            version.is_some_and(|it| it.starts_with(':'))
        };

        match namespace.as_str() {
            name if name.starts_with(ns::INTERNAL) => Some(Self::Internal),
            // At a room, these register a nickname and assign hats.
            ns::REGISTER | ns::COMMANDS => (!is_to_room).then_some(Self::Credentials),
            _ if is_version_of(ns::CLIENT_ACCESS) || is_version_of(ns::EXTERNAL_SERVICES) => {
                Some(Self::Credentials)
            }
            // The results of these queries are messages, which the user's clients would get.
            _ if is_version_of(ns::MAM) => (payload.name() != "prefs").then_some(Self::Content),
            _ if is_version_of(ns::INBOX) || is_version_of(ns::PUSH) => Some(Self::Content),
            _ => None,
        }
    }
}
