//! Specifications that the state machines implement. Here each only has its name and
//! its announcements.

use minidom::Element;
use muster_proto::form::Field;
use muster_proto::hooks::{AddressKind, Feature, Hooks, Spec};
use muster_proto::ns;
use muster_proto::room::space::{SPACE_FIELD, Space};
use muster_proto::session::manage;
use muster_proto::xml::{Build, el};

const fn rfc(name: &'static str, title: &'static str) -> Spec {
    Spec {
        name,
        version: "",
        title,
    }
}

/// Managed streams: see [`muster_proto::stream`] and [`muster_proto::sm_queue`].
pub struct StreamManagement;

impl Feature for StreamManagement {
    fn spec(&self) -> Spec {
        Spec {
            name: "XEP-0198",
            version: "1.6.3",
            title: "Stream Management",
        }
    }

    fn register(&self, hooks: &mut Hooks) {
        hooks.stream_feature(|_, _| Some(Element::bare("sm", ns::SM)));
        hooks.on_inline_bind(ns::SM, "enable", manage);
    }
}

/// Limits for stanzas of clients: see [`muster_proto::xml::reader`]. Stanzas before login are
/// small, so the limits are announced afterwards.
pub struct StreamLimits;

impl Feature for StreamLimits {
    fn spec(&self) -> Spec {
        Spec {
            name: "XEP-0478",
            version: "0.2.0",
            title: "Stream Limits Advertisement",
        }
    }

    fn register(&self, hooks: &mut Hooks) {
        hooks.stream_feature(|_, env| {
            let limits = &env.options.limits;
            let limit = |name, value: String| el(name, ns::STREAM_LIMITS).text_of(value);
            let bytes = limit("max-bytes", limits.stanza_bytes_max.to_string());
            let seconds = limit("idle-seconds", limits.idle_seconds_max.to_string());
            Some(el("limits", ns::STREAM_LIMITS).child(bytes).child(seconds))
        });
    }
}

/// Publish-subscribe nodes that group rooms: see [`muster_proto::room::space`].
pub struct Spaces;

impl Feature for Spaces {
    fn spec(&self) -> Spec {
        Spec::xep("XEP-0503", "0.2.0", "Server-side spaces")
    }

    fn register(&self, hooks: &mut Hooks) {
        const LABEL: &str = "Associated pubsub node";

        let field = Field::text(SPACE_FIELD).label(LABEL).value("");
        hooks.room_setting(field, |uri| Space::parse(uri).is_some());
        hooks.room_info(|room, with_content| {
            let uri = room.setting(SPACE_FIELD).filter(|_| with_content)?;
            Some(Field::text("muc#roominfo_pubsub").label(LABEL).value(uri))
        });
    }
}

/// Specifications that the state machines implement.
pub(super) const CORE: [Spec; 9] = [
    rfc("RFC 6120", "XMPP: Core"),
    rfc("RFC 6121", "XMPP: Instant Messaging and Presence"),
    rfc("RFC 7395", "XMPP Subprotocol for WebSocket"),
    rfc("RFC 7622", "XMPP: Address Format"),
    rfc("RFC 5802", "SCRAM-SHA-1 and SCRAM-SHA-1-PLUS"),
    rfc("RFC 7677", "SCRAM-SHA-256 and SCRAM-SHA-256-PLUS"),
    rfc("RFC 7628", "SASL OAUTHBEARER"),
    rfc("RFC 9266", "Channel bindings for TLS 1.3 (tls-exporter)"),
    rfc(
        "RFC 5929",
        "Channel bindings for TLS (tls-unique, tls-server-end-point)",
    ),
];

macro_rules! elsewhere {
    ($($(#[$doc:meta])* $name:ident $spec:literal $version:literal $title:literal $(at $place:ident $features:expr)*;)*) => {
        $(
            $(#[$doc])*
            pub struct $name;

            impl Feature for $name {
                fn spec(&self) -> Spec {
                    Spec { name: $spec, version: $version, title: $title }
                }

                fn register(&self, _hooks: &mut Hooks) {
                    $(_hooks.announce(AddressKind::$place, $features);)*
                }
            }
        )*

        /// All features of this file.
        pub(super) fn all() -> Vec<Box<dyn Feature>> {
            vec![Box::new(StreamManagement), Box::new(StreamLimits), Box::new(Spaces), $(Box::new($name)),*]
        }
    };
}

elsewhere! {
    /// Data forms: see [`muster_proto::form`].
    Forms "XEP-0004" "2.13.2" "Data Forms" at Host &[ns::DATA];
    /// Rooms: see [`muster_proto::room`].
    Rooms "XEP-0045" "1.35.5" "Multi-User Chat" at Rooms &[ns::MUC, ns::MUC_STABLE_ID]
        at Room &[ns::MUC, ns::MUC_STABLE_ID, ns::REGISTER];
    /// Messages that wait for their receiver: see [`muster_proto::session::offline`].
    Offline "XEP-0160" "1.0.1" "Offline Messages" at Host &[ns::MSG_OFFLINE];
    /// External components: see [`muster_proto::stream`].
    Components "XEP-0114" "1.6" "Jabber Component Protocol";
    /// A client binds its resource with its login: see [`muster_proto::session`].
    Bind "XEP-0386" "1.1.0" "Bind 2";
    /// Clients keep the affiliation lists of a room: see [`muster_proto::room`].
    AffiliationVersions "XEP-0463" "0.2.0" "MUC Affiliations Versioning" at Room &[ns::MUC_AFFILIATIONS];
    /// Streams over HTTP: see the HTTP listeners.
    Bosh "XEP-0124" "1.11.2" "Bidirectional-streams Over Synchronous HTTP (BOSH)";
    /// XMPP streams over BOSH: see the HTTP listeners.
    XmppOverBosh "XEP-0206" "1.4" "XMPP Over BOSH";
    /// Discovery of the WebSocket and BOSH endpoints: see the HTTP listeners.
    Discovery "XEP-0156" "1.4.0" "Discovering Alternative XMPP Connection Methods";
    /// The keys of Server Dialback: see [`muster_proto::stream::server`].
    DialbackKeys "XEP-0185" "1.0" "Dialback Key Generation and Validation";
    /// Servers verify each other's domains: see [`muster_proto::stream::server`].
    Dialback "XEP-0220" "1.1.1" "Server Dialback";
    /// Server streams that carry stanzas in both directions: see [`muster_proto::stream::server`].
    BidirectionalStreams "XEP-0288" "1.0.1" "Bidirectional Server-to-Server Connections";
    /// Direct TLS: see the listeners.
    DirectTls "XEP-0368" "1.1.0" "SRV records for XMPP over TLS";
    /// A login can include further requests of the client: see [`muster_proto::stream`].
    ExtensibleSasl "XEP-0388" "1.0.4" "Extensible SASL Profile";
    /// A login adds the SCRAM keys that an account lacks: see [`muster_proto::sasl::upgrade`].
    SaslUpgrades "XEP-0480" "0.2.0" "SASL Upgrade Tasks";
    /// Login with a token: see [`muster_proto::sasl::tokens`].
    Tokens "XEP-0484" "0.2.0" "Fast Authentication Streamlining Tokens";
    /// Login with a token of an OpenID provider: see [`muster_proto::sasl::bearer`].
    OAuthLogin "XEP-0493" "0.1.1" "OAuth Client Login";
    /// SCRAM protects the list of offered mechanisms: see [`muster_proto::sasl`].
    DowngradeProtection "XEP-0474" "0.5.0" "SASL SCRAM Downgrade Protection";
    /// The server announces its types of channel binding: see [`muster_proto::stream`].
    ChannelBindings "XEP-0440" "1.0.0" "SASL Channel-Binding Type Capability";
    /// Invitations pass from client to client, and are copied: see [`crate::account::carbons`].
    Invitations "XEP-0249" "1.2" "Direct MUC Invitations";
    /// Calls ring at all clients, and are archived, as any message that asks to be stored: see
    /// [`crate::account::carbons`].
    Calls "XEP-0353" "0.8.0" "Jingle Message Initiation";
    /// Invitation links for new accounts: see [`crate::admin::adhoc`] and
    /// [`muster_proto::invitations`].
    AccountInvitations "XEP-0401" "0.6.0" "Ad-hoc Account Invitation Generation";
    /// An invitation opens registration: see [`muster_proto::stream`].
    InvitedRegistration "XEP-0445" "0.2.0" "Pre-Authenticated In-Band Registration";
    /// An invitation makes a contact: see [`muster_proto::session`].
    InvitedContacts "XEP-0379" "0.3.3" "Pre-Authenticated Roster Subscription";
    /// Occupants ask a room whether they are still in it: see [`muster_proto::room`].
    SelfPing "XEP-0410" "1.1.0" "MUC Self-Ping" at Room &[ns::MUC_SELF_PING];
    /// Hints about copying and keeping are honoured: see [`muster_proto::stanza::Facts`].
    Hints "XEP-0334" "1.0.0" "Message Processing Hints";
    /// Wraps copies: see [`crate::account::carbons`].
    Forwarding "XEP-0297" "1.0" "Stanza Forwarding";
    /// Dates and times: see [`muster_proto::datetime`].
    DateTimes "XEP-0082" "1.1.1" "XMPP Date and Time Profiles";
    /// Ids that archives give to messages: see [`muster_proto::archive`].
    StableIds "XEP-0359" "0.7.0" "Unique and Stable Stanza IDs";
    /// Pages of archives: see [`muster_proto::archive`].
    ResultSets "XEP-0059" "1.0" "Result Set Management" at Host &[ns::RSM];
    /// Pictures as personal events: see [`crate::account::avatars`].
    Avatars "XEP-0084" "1.1.4" "User Avatar";
    /// Pictures in vCards: see [`crate::account::avatars`].
    VcardAvatars "XEP-0153" "1.1.1" "vCard-Based Avatars";
    /// Nicknames as personal events: see [`crate::account::pubsub`].
    Nicknames "XEP-0172" "1.1" "User Nickname";
    /// Nodes that only their user reads: see [`crate::account::pubsub`].
    PrivateStorage "XEP-0223" "1.1.1" "Persistent Storage of Private Data via PubSub";
    /// Read positions, for the other clients of the user: see [`crate::account::pubsub`].
    Displayed "XEP-0490" "1.0.1" "Message Displayed Synchronization";
    /// Searches archives for words: see [`muster_proto::archive`].
    FullTextSearch "XEP-0431" "0.2.0" "Full Text Search in MAM";
    /// Accounts as files: see [`muster_proto::export`].
    Export "XEP-0227" "1.1" "Portable Import/Export Format for XMPP-IM Servers";
    /// Names of form fields: see [`muster_proto::form`].
    FormTypes "XEP-0068" "1.3.0" "Field Standardization for Data Forms";
}
