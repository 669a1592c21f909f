//! Delivers notices of administrators to users (XEP-0133 §4.24, §4.27), and applies the service's
//! lists of addresses (§4.11, §4.12).

use jid::Jid;
use muster_proto::authorization::Requester;
use muster_proto::domains::DomainRef;
use muster_proto::hooks::{
    AddressKind, Cx, Event, Filter, HookPoint, Hooks, RoomFilter, State, Verdict,
};
use muster_proto::machine::{Env, Timestamp};
use muster_proto::ns;
use muster_proto::options::Domain;
use muster_proto::stanza::{Condition, MessageType, Stanza, StanzaError};
use muster_proto::xml::{Build, el};
use serde::{Deserialize, Serialize};

/// The notices that a user has received.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReceivedNotices {
    /// The account is new, and has never been used.
    is_new: bool,
    /// The time of the last message of the day that the user has received.
    motd: Timestamp,
}

impl State for ReceivedNotices {
    type Change = Self;
    const NAME: &'static str = muster_proto::accounts::records::NEW_ACCOUNT.0;
    const IS_RESTORED: bool = true;

    fn apply(&mut self, received: Self) {
        *self = received;
    }
}

/// Registers the parts of XEP-0133 that are not commands.
pub(crate) fn register(hooks: &mut Hooks) {
    hooks.state::<ReceivedNotices>();
    hooks.on(HookPoint::Available, deliver_notices);
    hooks.filter(Filter::FromClient, |cx, stanza| {
        let (domain, is_exempt) = domain_and_exemption(cx);
        let other = stanza.to.as_ref();
        // The server itself answers all users with an account.
        let other = other.filter(|to| {
            !is_exempt && cx.address_kind != AddressKind::Host && !cx.session.is_own(to)
        });
        // Local accounts on the blacklist cannot communicate.
        let own = other.map(|_| Jid::from(cx.session.address.clone()));
        match check_lists(cx.step, domain.as_deref(), own.as_ref()) {
            Verdict::Pass => check_lists(cx.step, domain.as_deref(), other),
            refused => refused,
        }
    });
    hooks.filter(Filter::ToAccount, |cx, stanza| {
        let (domain, is_exempt) = domain_and_exemption(cx);
        let from = stanza.from.as_ref().filter(|_| !is_exempt);
        let verdict = check_lists(cx.step, domain.as_deref(), from);
        if verdict != Verdict::Pass && cx.session.admit_stopped_bounce(stanza, cx.step) {
            return Verdict::Pass;
        }
        verdict
    });
    hooks.room_filter(RoomFilter::Incoming, |cx, stanza| {
        let domain = cx
            .step
            .options
            .conference(cx.room.address.domain().as_str());
        check_lists(cx.step, domain.as_deref(), stanza.from.as_ref())
    });
}

/// A notice from the domain to its users.
pub(crate) fn message(domain: &str, subject: &str, text: &str) -> Stanza {
    let mut message = Stanza::message(MessageType::Headline);
    message.from = Jid::new(domain).ok();
    message
        .with(&el("subject", ns::CLIENT).text_of(subject))
        .with(&el("body", ns::CLIENT).text_of(text))
}

/// A client has become available: its user gets new notices.
fn deliver_notices(cx: &mut Cx<'_, '_>, _: &Event<'_>) {
    let Some(sid) = cx.sid else { return };
    let domain = cx.session.address.domain().as_str().to_owned();
    let received = cx
        .session
        .features
        .get::<ReceivedNotices>()
        .cloned()
        .unwrap_or_default();
    let settings = cx.step.options.runtime_settings.for_domain(&domain);
    let motd = settings
        .motd
        .as_ref()
        .filter(|notice| notice.since != received.motd);
    if motd.is_none() && !received.is_new || cx.session.anonymous {
        return;
    }
    let welcome = settings
        .welcome
        .as_ref()
        .filter(|_| received.is_new)
        .map(|text| ("Welcome", text));
    let motd_since = motd.map_or(received.motd, |notice| notice.since);
    let notices = welcome
        .into_iter()
        .chain(motd.map(|notice| ("Message of the day", &notice.text)));
    let to = cx
        .session
        .resources
        .get(sid)
        .map(|client| client.jid.clone());
    for (subject, text) in notices {
        let notice = message(&domain, subject, text);
        if let Some(to) = &to {
            cx.deliver(sid, notice.with_to(to.clone()));
        }
    }
    cx.persist::<ReceivedNotices>(&ReceivedNotices {
        is_new: false,
        motd: motd_since,
    });
}

/// The domain whose lists apply to an account. Administrators are exempt, because otherwise they
/// could lock themselves out.
fn domain_and_exemption(cx: &Cx<'_, '_>) -> (Option<DomainRef>, bool) {
    if !cx.step.options.runtime_settings.has_lists() {
        return (None, true);
    }
    let domain = cx.step.options.domain(cx.session.address.domain().as_str());
    let client = cx.sid.and_then(|sid| cx.session.resources.get(sid));
    let is_exempt = domain.as_ref().is_none_or(|domain| match client {
        Some(client) => cx
            .step
            .options
            .administers(&Requester::of(&client.jid), &domain.name),
        None => cx
            .step
            .options
            .is_administrator(&cx.session.address, &domain.name),
    });
    (domain, is_exempt)
}

fn check_lists(env: &Env<'_>, domain: Option<&Domain>, other: Option<&Jid>) -> Verdict {
    let (Some(domain), Some(other), true) =
        (domain, other, env.options.runtime_settings.has_lists())
    else {
        return Verdict::Pass;
    };
    let settings = env.options.runtime_settings.for_domain(&domain.name);
    let is_here = env.options.host(other.domain().as_str()).is_some();
    let is_blocked = match is_here {
        true if settings.blocks_all() => other.as_str() != domain.name,
        // The whitelist only applies to other domains.
        true => settings.blocked.contains(other.to_bare().as_str()),
        false => settings.forbids(other),
    };
    let is_admin = || env.options.is_administrator(&other.to_bare(), &domain.name);
    if is_blocked && !is_admin() {
        Verdict::Refuse(refusal(other))
    } else {
        Verdict::Pass
    }
}

fn refusal(other: &Jid) -> StanzaError {
    let text = format!(
        "The administrators of this server do not allow messages from and to {}.",
        other.to_bare()
    );
    Condition::PolicyViolation.text(text)
}
