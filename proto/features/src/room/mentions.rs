//! MUC Mention Notifications (XEP-0452): members who are mentioned in a room without being there
//! get the message, if the owner of the room has enabled this.
//!
//! With `archive.inbox`, a private room also sends each message to the accounts of its members.
//! Such a *member copy* causes push notifications and notices to open apps. No account stores it.

use std::collections::BTreeMap;

use jid::{BareJid, Jid};
use minidom::Element;
use muster_proto::authorization::Requester;
use muster_proto::classify::{Content, classify};
use muster_proto::form::Field;
use muster_proto::hooks::{Feature, Hooks, RoomEvent, RoomFilter, RoomHookPoint, Spec, Verdict};
use muster_proto::machine::Step;
use muster_proto::room::{Room, deliver};
use muster_proto::stanza::{MessageType, Stanza};
use muster_proto::xml::{Build, el, parse};
use muster_proto::{author, datetime, ns};

/// The field in the configuration form of a room.
const ENABLED: &str = "muc#roomconfig_forwardmentions";
/// The limit of notified members for each message.
const NOTIFIED_MAX: usize = 20;
/// The limit of bytes that these notifications have together. Each is stored for a
/// member who is away.
const BYTES_MAX: usize = 128 * 1024;
/// The limit of mentions that are looked up for each message.
const MENTIONS_MAX: usize = 100;

/// XEP-0452.
pub struct Mentions;

impl Feature for Mentions {
    fn spec(&self) -> Spec {
        Spec::xep("XEP-0452", "0.2.2", "MUC Mention Notifications")
    }

    fn register(&self, hooks: &mut Hooks) {
        let label = "Forward messages to members who are mentioned and absent?";
        hooks.room_setting(Field::boolean(ENABLED, false).label(label), |_| true);
        hooks.on_room(RoomHookPoint::MessageSent, |cx, event| {
            let RoomEvent::MessageSent { message, is_kept } = *event else {
                return;
            };
            let mentioned = cx
                .room
                .setting(ENABLED)
                .is_some()
                .then(|| forward(cx.room, message, cx.step));
            if is_kept && cx.step.options.inbox {
                copy_to_members(cx.room, message, &mentioned.unwrap_or_default(), cx.step);
            }
        });
        // The room would take the refusal of a member copy for that of an invitation.
        hooks.room_filter(RoomFilter::Incoming, |_, stanza| {
            if stanza.is_answer() && is_member_copy(stanza) {
                Verdict::Drop
            } else {
                Verdict::Pass
            }
        });
    }
}

/// Whether a room has sent the message only to notify a member.
pub(crate) fn is_member_copy(message: &Stanza) -> bool {
    message.child("member", ns::CONVERSATIONS).is_some()
}

/// Whether a member copy causes no push notification, because its receiver is the author
/// or gets a mention.
pub(crate) fn is_silent_copy(message: &Stanza) -> bool {
    message
        .child("member", ns::CONVERSATIONS)
        .is_some_and(|mark| mark.attr("silent").is_some())
}

/// Occupants get a copy too, because only an account knows whether all its devices are in the room.
fn copy_to_members(
    room: &Room,
    message: &Stanza,
    mentioned: &[BareJid],
    step: &mut Step<'_, Room>,
) {
    if !matches!(
        classify(message).content,
        Content::Text | Content::Call | Content::Amendment | Content::Other
    ) {
        return;
    }
    let sender = room.author_of(message);
    let mut members = room.notified_members(step);
    if let Some(sender) = sender {
        if members.remove(&sender.user) {
            let mark = el("member", ns::CONVERSATIONS).with("silent", "true");
            step.route(message.clone().with(&mark).with_to(sender.user.clone()));
        }
        // The admission of a member depends only on the occupants, and the sender can be absent.
        if !step.options.rules.is_empty() {
            members.retain(|user| !room.hides_author(&sender.user, user, step));
        }
    }
    let mut by_marks = BTreeMap::<_, Vec<Jid>>::new();
    for user in members {
        let is_informed = room.shows_addresses(&Requester::of(user), step);
        let marks = (
            is_informed,
            room.inviter_of(user, step),
            mentioned.contains(user),
        );
        by_marks.entry(marks).or_default().push(user.clone().into());
    }
    for ((is_informed, inviter, is_mentioned), users) in by_marks {
        let mark =
            el("member", ns::CONVERSATIONS).with_some("silent", is_mentioned.then_some("true"));
        let mut copy = message.clone().with(&mark);
        for sender in sender.iter().filter(|_| is_informed) {
            author::add(&mut copy, &sender.shown().jid);
        }
        for inviter in inviter.iter() {
            author::add_inviter(&mut copy, inviter);
        }
        deliver(copy, users, step);
    }
}

/// Notifies absent members who are mentioned (XEP-0372). A mention names the address of a member,
/// or the nickname that is registered with the room. Returns the notified members.
fn forward(room: &mut Room, original: &Stanza, step: &mut Step<'_, Room>) -> Vec<BareJid> {
    let children = original.children();
    let is_mention = |child: &&Element| {
        child.is("reference", ns::REFERENCE) && child.attr("type") == Some("mention")
    };
    let uris = children
        .iter()
        .filter(is_mention)
        .filter_map(|child| child.attr("uri"));
    let mut absent: Vec<BareJid> = uris
        .take(MENTIONS_MAX)
        .filter_map(|uri| room.absent_member(uri.strip_prefix("xmpp:")?))
        .collect();
    absent.sort_unstable();
    absent.dedup();
    absent.retain(|user| room.shows_content(&Requester::of(user), step));
    absent.retain(|user| {
        room.author_of(original)
            .is_none_or(|it| !room.hides_author(&it.user, user, step))
    });
    let Some(message) = (!absent.is_empty())
        .then(|| parse(&original.to_xml()))
        .flatten()
    else {
        return vec![];
    };
    let notice = |message: Element| {
        let delay = el("delay", ns::DELAY).with("stamp", datetime::stamp(step.date));
        let forwarded = el("forwarded", ns::FORWARD).child(delay).child(message);
        // The hint is necessary to store the message for an offline user.
        let mut notice = Stanza::message(MessageType::Normal)
            .with_from(room.address.clone())
            .with(&el("mentions", ns::MENTIONS).child(forwarded))
            .with(&el("store", ns::HINTS));
        for occupant in original.from.iter() {
            author::add(&mut notice, occupant);
        }
        notice
    };
    // A member who may know the author gets the real address, as from the archive.
    let real = room
        .author_of(original)
        .map(|occupant| &occupant.shown().jid);
    let item = real.map(|real| el("item", ns::MUC_USER).with("jid", real.as_str()));
    let mut signed = notice(
        message
            .clone()
            .children_of(item.map(|item| el("x", ns::MUC_USER).child(item))),
    );
    if let Some(real) = real {
        author::add(&mut signed, real);
    }
    let anonymous = notice(message);
    absent.truncate((BYTES_MAX / signed.bytes()).clamp(1, NOTIFIED_MAX));
    let author = room
        .author_of(original)
        .map_or(&room.address, |it| &it.user)
        .clone();
    for user in &absent {
        let notice = if room.shows_addresses(&Requester::of(user), step) {
            &signed
        } else {
            &anonymous
        };
        let mut notice = notice.clone().with_to(user.clone());
        for inviter in room.inviter_of(user, step).iter() {
            author::add_inviter(&mut notice, inviter);
        }
        room.send_for(&author, notice, step);
    }
    absent
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_who_are_not_there_hear_that_they_are_mentioned() {
        for wanted in [true, false] {
            let mut world = crate::testing::new_world();
            let juliet = world.enter("juliet@capulet.lit/balcony");
            let romeo = world.enter("romeo@montague.lit/orchard");
            let nurse = world.enter("nurse@capulet.lit/hall");
            let room = "hall@conference.capulet.lit";
            world.says(
                juliet,
                &format!(
                    "<presence to='{room}/J'><x xmlns='{}'/></presence>",
                    ns::MUC
                ),
            );
            let field = format!(
                "<field var='muc#roomconfig_forwardmentions'><value>{wanted}</value></field>"
            );
            let form = format!("<x xmlns='jabber:x:data' type='submit'>{field}</x>");
            let set = |query: String| format!("<iq to='{room}' type='set' id='c'>{query}</iq>");
            world.says(
                juliet,
                &set(format!("<query xmlns='{}'>{form}</query>", ns::MUC_OWNER)),
            );
            let item = "<item affiliation='member' jid='romeo@montague.lit' nick='Montague'/>";
            world.says(
                juliet,
                &set(format!("<query xmlns='{}'>{item}</query>", ns::MUC_ADMIN)),
            );
            let mention = |uri: &str| {
                format!(
                    "<reference xmlns='{}' type='mention' uri='xmpp:{uri}'/>",
                    ns::REFERENCE
                )
            };
            let mentions = [
                &format!("{room}/Montague"),
                "romeo@montague.lit",
                "nurse@capulet.lit",
                "juliet@capulet.lit",
            ];
            let mentions = mentions.map(mention).concat();
            world.hears(juliet);
            world.says(
                juliet,
                &format!(
                    "<message to='{room}' type='groupchat'><body>Hist!</body>{mentions}</message>"
                ),
            );
            let heard = world.hears_xml(romeo);
            let told: Vec<_> = heard
                .iter()
                .filter(|heard| heard.contains("<mentions "))
                .collect();
            assert_eq!(told.len(), usize::from(wanted), "{heard:?}");
            assert!(
                told.iter()
                    .all(|told| told.contains("Hist!") && told.contains("<stanza-id")),
                "{told:?}"
            );
            assert!(world.hears(nurse).is_empty(), "she is no member");
            assert_eq!(world.hears(juliet).len(), 1, "she is there");
        }
    }
}
