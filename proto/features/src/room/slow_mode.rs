//! MUC Slow Mode (XEP-0500): in a room whose owner wants it, everybody but administrators waits
//! between two messages.

use std::collections::BTreeMap;
use std::time::Duration;

use jid::BareJid;
use muster_proto::form::Field;
use muster_proto::hooks::{Feature, Hooks, RoomCx, RoomFilter, Spec, State, Verdict};
use muster_proto::machine::ClusterTime;
use muster_proto::room::Room;
use muster_proto::room::affiliations::Affiliation;
use muster_proto::stanza::{Condition, ErrorType, Facts, Stanza};
use serde::{Deserialize, Serialize};

/// The field in the configuration form of a room.
const DURATION: &str = "muc#roomconfig_slow_mode_duration";
/// The maximum time between two messages, in seconds: one day.
const SECONDS_MAX: u32 = 86_400;

/// XEP-0500.
pub struct SlowMode;

/// Occupants who wrote recently, with the times.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecentSenders(BTreeMap<BareJid, ClusterTime>);

/// An occupant writes. Entries of occupants who have waited long enough are removed.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct MessageSent {
    user: BareJid,
    at: ClusterTime,
    forgotten: ClusterTime,
}

impl State for RecentSenders {
    type Change = MessageSent;
    const NAME: &'static str = "slow-mode";
    const IS_TRANSIENT: bool = true;

    fn apply(&mut self, sent: MessageSent) {
        self.0.retain(|_, at| *at > sent.forgotten);
        self.0.insert(sent.user, sent.at);
    }
}

impl Feature for SlowMode {
    fn spec(&self) -> Spec {
        Spec::xep("XEP-0500", "0.1.1", "MUC Slow Mode")
    }

    fn register(&self, hooks: &mut Hooks) {
        hooks.state::<RecentSenders>();
        let field =
            Field::text(DURATION).label("Seconds between two messages of a user (0: no limit)");
        hooks.room_setting(field.value("0"), |value| {
            value.trim().parse::<u32>().is_ok()
        });
        hooks.room_filter(RoomFilter::Outgoing, check_message);
        hooks.room_info(|room, _| {
            let seconds = Some(duration(room)).filter(|seconds| *seconds > 0)?;
            let field = Field::text("muc#roominfo_slow_mode_duration")
                .label("Seconds between two messages");
            Some(field.value(seconds.to_string()))
        });
    }
}

/// The seconds between two messages; 0 means no limit.
fn duration(room: &Room) -> u32 {
    room.setting(DURATION)
        .and_then(|value| value.trim().parse().ok())
        .unwrap_or(0)
        .min(SECONDS_MAX)
}

/// All connections and nicknames of a user count together (§9).
fn check_message(cx: &mut RoomCx<'_, '_>, message: &mut Stanza) -> Verdict {
    let seconds = duration(cx.room);
    if seconds == 0 || !message.facts.contains(Facts::BODY) {
        return Verdict::Pass;
    }
    let Some(author) = cx.room.author_of(message) else {
        return Verdict::Pass;
    };
    if author.affiliation >= Affiliation::Admin {
        return Verdict::Pass;
    }
    let user = author.user.clone();
    let written = cx.step.backlog_time();
    let at = written.unwrap_or(cx.step.now);
    let forgotten = at.before(Duration::from_secs(seconds.into()));
    let last = cx
        .room
        .features
        .get::<RecentSenders>()
        .and_then(|writers| writers.0.get(&user));
    // The clock of another site can differ from that of the room.
    if last.is_some_and(|last| *last > forgotten && written.is_none_or(|at| *last <= at)) {
        let text =
            format!("This room is in slow mode: wait {seconds} seconds between two messages.");
        return Verdict::Refuse(
            Condition::PolicyViolation
                .text(text)
                .of_type(ErrorType::Wait),
        );
    }
    cx.room.change_state::<RecentSenders>(
        &MessageSent {
            user,
            at,
            forgotten,
        },
        cx.step,
    );
    Verdict::Pass
}

#[cfg(test)]
mod tests {
    use muster_proto::ns;

    use crate::testing::World;

    #[test]
    fn people_wait_between_two_messages() {
        let mut world = crate::testing::new_world();
        let juliet = world.enter("juliet@capulet.lit/balcony");
        let romeo = world.enter("romeo@montague.lit/orchard");
        let room = "hall@conference.capulet.lit";
        let enter = |nick: &str| {
            format!(
                "<presence to='{room}/{nick}'><x xmlns='{}'/></presence>",
                ns::MUC
            )
        };
        world.says(juliet, &enter("J"));
        let field = "<field var='muc#roomconfig_slow_mode_duration'><value>20</value></field>";
        let form = format!(
            "<query xmlns='{}'><x xmlns='jabber:x:data' type='submit'>{field}</x></query>",
            ns::MUC_OWNER
        );
        world.says(
            juliet,
            &format!("<iq to='{room}' type='set' id='c'>{form}</iq>"),
        );
        world.says(romeo, &enter("R"));
        let says = |world: &mut World, client, more: &str| {
            world.hears(client);
            world.says(
                client,
                &format!("<message to='{room}' type='groupchat'>{more}</message>"),
            );
            !world
                .hears_xml(client)
                .concat()
                .contains("<policy-violation")
        };
        let body = "<body>Hist!</body>";
        assert!(says(&mut world, romeo, body));
        assert!(!says(&mut world, romeo, body));
        assert!(says(
            &mut world,
            romeo,
            "<composing xmlns='http://jabber.org/protocol/chatstates'/>"
        ));
        assert!(
            says(&mut world, juliet, body) && says(&mut world, juliet, body),
            "she owns the room"
        );
        world.now.0 += 20_000;
        assert!(says(&mut world, romeo, body));
    }
}
