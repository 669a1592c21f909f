//! Length limit: a room owner can limit the number of characters in a message.

use muster_proto::form::Field;
use muster_proto::hooks::{Feature, Hooks, RoomCx, RoomFilter, Spec, Verdict};
use muster_proto::stanza::{Condition, Stanza};

/// The field in the configuration form of a room. An empty value means no limit.
const CHARS_MAX: &str = "muster#roomconfig_chars_max";

/// Refuses long messages in rooms.
pub struct LengthLimit;

impl Feature for LengthLimit {
    fn spec(&self) -> Spec {
        Spec {
            name: "length-limit",
            version: "1",
            title: "Length Limit",
        }
    }

    fn register(&self, hooks: &mut Hooks) {
        let field = Field::text(CHARS_MAX).label("Maximum number of characters in a message");
        hooks.room_setting(field, |value| value.parse::<usize>().is_ok());
        hooks.room_filter(RoomFilter::Outgoing, check_length);
    }
}

/// Runs before the room sends a message to its occupants. Rooms without a limit do
/// not parse the body.
fn check_length(cx: &mut RoomCx<'_, '_>, message: &mut Stanza) -> Verdict {
    let Some(limit) = cx
        .room
        .setting(CHARS_MAX)
        .and_then(|value| value.parse::<usize>().ok())
    else {
        return Verdict::Pass;
    };
    if message
        .child_text("body")
        .is_some_and(|body| body.chars().count() > limit)
    {
        let text = format!("A message in this room can have {limit} characters.");
        return Verdict::Refuse(Condition::PolicyViolation.text(text));
    }
    Verdict::Pass
}

#[cfg(test)]
mod tests {
    use muster_proto::ns::{MUC, MUC_OWNER};
    use muster_proto::testing::{World, options};

    use super::*;

    const ROOM: &str = "hall@conference.capulet.lit";

    #[test]
    fn long_messages_are_refused_while_the_room_owner_has_set_a_limit() {
        let mut world = World::with_features(options(), vec![Box::new(LengthLimit)]);
        let juliet = world.enter("juliet@capulet.lit/balcony");
        let mut answer_to = |xml: String| {
            world.says(juliet, &xml);
            world.hears_xml(juliet).concat()
        };
        let configure = |limit: &str| {
            format!(
                "<iq to='{ROOM}' type='set' id='c'><query xmlns='{MUC_OWNER}'>\
                 <x xmlns='jabber:x:data' type='submit'>\
                 <field var='{CHARS_MAX}'><value>{limit}</value></field></x></query></iq>"
            )
        };
        let message =
            |body| format!("<message to='{ROOM}' type='groupchat'><body>{body}</body></message>");

        answer_to(format!(
            "<presence to='{ROOM}/Juliet'><x xmlns='{MUC}'/></presence>"
        ));
        assert!(answer_to(configure("five")).contains("<bad-request"));
        answer_to(configure("5"));
        assert!(answer_to(message("Hist!")).contains("type='groupchat'"));
        assert!(answer_to(message("Ay me!")).contains("<policy-violation"));
        answer_to(configure(""));
        assert!(answer_to(message("Ay me!")).contains("type='groupchat'"));
    }
}
