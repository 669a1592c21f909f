//! The events of an account that features can hear.

use jid::BareJid;

use crate::entities::machine::SessionId;
use crate::entities::session::Item;
use crate::model::accounts::Revocation;
use crate::model::site::SiteId;
use crate::stanza::Stanza;

/// The kinds of [`Event`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[allow(missing_docs)]
pub enum HookPoint {
    Sent,
    Delivered,
    StoredOffline,
    Bound,
    Available,
    Unavailable,
    Detached,
    Resumed,
    Closing,
    Closed,
    Evicted,
    Subscription,
    SubscriptionRequest,
    ClientState,
    Revoked,
    Erased,
    Groups,
    SiteRefresh,
    Timer,
}

/// An event of an account. If it concerns one client, that is [`Cx::sid`](super::Cx::sid).
#[derive(Clone, Copy, Debug)]
pub enum Event<'a> {
    /// A client's stanza has passed all filters and is being routed.
    Sent(&'a Stanza),
    /// An incoming stanza was delivered to these clients. The list is empty if the stanza was
    /// stored, refused or answered.
    Delivered(&'a Stanza, &'a [SessionId]),
    /// An incoming message was stored offline under this id, because no client could take it.
    StoredOffline(&'a Stanza, u64),
    /// A client has bound a resource.
    Bound,
    /// A client has sent its initial presence. The presence was broadcast, and the client was sent
    /// the presence of its contacts.
    Available(&'a Stanza),
    /// A client has become unavailable, with this presence.
    Unavailable(&'a Stanza),
    /// A managed client has lost its connection and may resume its session.
    Detached,
    /// The client has resumed its session.
    Resumed,
    /// A client's session is about to end. Its unavailable presence has not been sent yet.
    Closing,
    /// A client's session is over.
    Closed,
    /// The roster item of this contact has changed. The second value is the item before the change.
    Subscription(&'a BareJid, Option<&'a Item>),
    /// An administrator has ended the session of this resource. `None`: all sessions.
    Evicted(Option<&'a str>),
    /// A new subscription request waits for the user's answer. The available clients got it.
    SubscriptionRequest(&'a Stanza),
    /// A client has become active (`true`) or inactive (XEP-0352).
    ClientState(bool),
    /// Clients have lost their access. Their sessions end after this event, unless they have
    /// logged out themselves.
    Revoked(&'a Revocation),
    /// Waiting messages were erased, so no device may get their text any more.
    Erased,
    /// The shared groups of an account with clients may have changed, or a client is being bound.
    Groups,
    /// This other site may have lost its rooms, or stanzas of them: see [`crate::site::repair`].
    SiteRefresh(SiteId),
    /// A timer has fired. It may belong to another feature, so the hook must check its own
    /// [`next_timer`](super::State::next_timer).
    Timer,
}

impl Event<'_> {
    /// The kind of the event.
    pub fn hook_point(&self) -> HookPoint {
        match self {
            Self::Sent(_) => HookPoint::Sent,
            Self::Delivered(..) => HookPoint::Delivered,
            Self::StoredOffline(..) => HookPoint::StoredOffline,
            Self::Bound => HookPoint::Bound,
            Self::Available(_) => HookPoint::Available,
            Self::Unavailable(_) => HookPoint::Unavailable,
            Self::Detached => HookPoint::Detached,
            Self::Resumed => HookPoint::Resumed,
            Self::Closing => HookPoint::Closing,
            Self::Closed => HookPoint::Closed,
            Self::Subscription(..) => HookPoint::Subscription,
            Self::Evicted(_) => HookPoint::Evicted,
            Self::SubscriptionRequest(_) => HookPoint::SubscriptionRequest,
            Self::ClientState(_) => HookPoint::ClientState,
            Self::Revoked(_) => HookPoint::Revoked,
            Self::Erased => HookPoint::Erased,
            Self::Groups => HookPoint::Groups,
            Self::SiteRefresh(_) => HookPoint::SiteRefresh,
            Self::Timer => HookPoint::Timer,
        }
    }
}
