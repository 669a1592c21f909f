//! Last Activity (XEP-0012): the time since a user was last available, for contacts that may see
//! the user's presence, and the uptime of the server.

use muster_proto::handler;
use muster_proto::hooks::{
    AddressKind, Cx, Event, Feature, HookPoint, Hooks, IqAnswer, Responder, Spec, State,
};
use muster_proto::machine::Timestamp;
use muster_proto::ns;
use muster_proto::session::Session;
use muster_proto::stanza::{Condition, IqType, Stanza};
use muster_proto::store::catalogue::Damaged;
use muster_proto::xml::{Build, el};
use serde::{Deserialize, Serialize};

use crate::is_trusted_sender;

/// XEP-0012.
pub struct LastActivity;

/// When the last client of the user left.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastLogout {
    /// In seconds since 1970.
    at: u64,
    /// The status of the last presence.
    status: String,
    /// When that client had logged in, in seconds since 1970. After an import, this is 0 until
    /// the first login.
    #[serde(default)]
    log_in: u64,
}

impl LastLogout {
    /// A logout from another server.
    pub(crate) fn imported(at: u64, status: String) -> Self {
        Self {
            at,
            status,
            log_in: 0,
        }
    }

    /// Whether the logout comes from an import, and the user has not logged in since.
    pub fn awaits_first_login(&self) -> bool {
        self.log_in == 0
    }

    /// The time of that client's login, or else of its logout, in seconds since 1970.
    pub fn login_seconds(&self) -> u64 {
        if self.log_in > 0 {
            self.log_in
        } else {
            self.at
        }
    }

    /// The time of the logout, in seconds since 1970.
    pub fn seconds(&self) -> u64 {
        self.at
    }
}

impl State for LastLogout {
    type Change = Self;
    const NAME: &'static str = "last";
    const IS_RESTORED: bool = true;
    const DAMAGED: Damaged = Damaged::Skip;

    fn apply(&mut self, logout: Self) {
        *self = logout;
    }
}

impl Feature for LastActivity {
    fn spec(&self) -> Spec {
        Spec::xep("XEP-0012", "2.0", "Last Activity")
    }

    fn register(&self, hooks: &mut Hooks) {
        hooks.announce(AddressKind::Host, &[ns::LAST]);
        hooks.announce(AddressKind::Account, &[ns::LAST]);
        hooks.state::<LastLogout>();
        hooks.host_iq(
            AddressKind::Host,
            IqType::Get,
            ns::LAST,
            "query",
            handler!(uptime),
        );
        hooks.iq_get(AddressKind::Account, ns::LAST, "query", last_activity);
        hooks.on(HookPoint::Bound, on_bound);
        hooks.on(HookPoint::Unavailable, on_unavailable);
    }
}

fn seconds(cx: &Cx<'_, '_, impl Responder>, since: u64, status: &str) -> IqAnswer {
    let seconds = (cx.step.date.0 / 1_000).saturating_sub(since);
    IqAnswer::Result(Some(
        el("query", ns::LAST)
            .with("seconds", seconds.to_string())
            .text_of(status),
    ))
}

/// §5: the time since this node started.
fn uptime(cx: &mut Cx<'_, '_, impl Responder>, _: &Stanza) -> IqAnswer {
    seconds(cx, cx.step.options.started.0 / 1_000, "")
}

/// §3: an available user has been active 0 seconds ago.
fn last_activity(cx: &mut Cx<'_, '_>, iq: &Stanza) -> IqAnswer {
    if !is_trusted_sender(cx, iq) {
        return IqAnswer::Error(Condition::Forbidden.into());
    }
    if cx.session.resources.available().next().is_some() {
        return seconds(cx, u64::MAX, "");
    }
    match cx.session.features.get::<LastLogout>() {
        Some(LastLogout { at, status, .. }) => seconds(cx, *at, status),
        None => IqAnswer::Error(Condition::ItemNotFound.into()),
    }
}

/// The time of the last login, if it is known.
pub(crate) fn last_login(session: &Session) -> Option<Timestamp> {
    let now = session
        .resources
        .iter()
        .map(|client| client.sid.started_at())
        .max();
    let before = || {
        session
            .features
            .get::<LastLogout>()
            .filter(|logout| logout.log_in > 0)
    };
    now.or_else(|| before().map(|logout| Timestamp(logout.log_in * 1_000)))
}

/// Records the first login after an import, so that a later run knows that the user can be online.
fn on_bound(cx: &mut Cx<'_, '_>, _: &Event<'_>) {
    let logout = cx.session.features.get::<LastLogout>();
    if let Some(imported) = logout.filter(|it| it.awaits_first_login()).cloned() {
        let log_in = cx.step.date.0 / 1_000;
        cx.persist::<LastLogout>(&LastLogout { log_in, ..imported });
    }
}

fn on_unavailable(cx: &mut Cx<'_, '_>, event: &Event<'_>) {
    let Event::Unavailable(presence) = event else {
        return;
    };
    if cx.session.resources.available().next().is_none() {
        let status = if presence.inner.is_empty() {
            None
        } else {
            presence.child_text("status")
        };
        let log_in = cx
            .sid
            .map_or(0, |sid| sid.started_at().min(cx.step.date).0 / 1_000);
        let logout = LastLogout {
            at: cx.step.date.0 / 1_000,
            status: status.unwrap_or_default(),
            log_in,
        };
        cx.persist::<LastLogout>(&logout);
    }
}

#[cfg(test)]
mod tests {
    use muster_proto::machine::Timestamp;
    use muster_proto::session::roster::ROSTER;

    use crate::testing::{Client, World};

    fn asks(world: &mut World, client: Client, to: &str) -> String {
        world.says(
            client,
            &format!("<iq id='l' type='get' to='{to}'><query xmlns='jabber:iq:last'/></iq>"),
        );
        world.hears_xml(client).pop().expect("an answer")
    }

    #[test]
    fn a_contact_learns_when_the_user_left_and_what_they_said() {
        let mut world = crate::testing::new_world();
        let item = br#"{"from":true}"#.to_vec();
        world
            .store
            .set_field(&ROSTER, "juliet@capulet.lit", "romeo@montague.lit", item);
        let romeo = world.enter("romeo@montague.lit/orchard");
        let juliet = world.enter("juliet@capulet.lit/balcony");
        assert!(asks(&mut world, romeo, "juliet@capulet.lit").contains("seconds='0'"));
        world.says(
            juliet,
            "<presence type='unavailable'><status>Heading home</status></presence>",
        );
        world.closes(juliet);
        world.hears(romeo);
        world.now = Timestamp(world.now.0 + 903_000);
        let answer = asks(&mut world, romeo, "juliet@capulet.lit");
        assert!(answer.contains("seconds='903'>Heading home<"), "{answer}");
        let tybalt = world.enter("tybalt@capulet.lit/street");
        assert!(asks(&mut world, tybalt, "juliet@capulet.lit").contains("<forbidden"));
        assert!(asks(&mut world, tybalt, "nobody@capulet.lit").contains("<forbidden"));
    }

    #[test]
    fn the_server_reports_its_uptime() {
        let mut world = crate::testing::new_world();
        world.options.started = Timestamp(world.now.0 - 5_000);
        let juliet = world.enter("juliet@capulet.lit/balcony");
        assert!(asks(&mut world, juliet, "capulet.lit").contains("seconds='5'"));
    }
}
