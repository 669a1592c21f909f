//! Conversations with a room. All users come from another domain, so they receive exactly what the
//! room sends. At every step the test compares the state with that of a replica.

mod administering;
mod archiving;
mod asking;
mod budget;
mod configuring;
mod declaring;
mod entering;
mod hidden;
mod inviting;
mod leaving;
mod opening;
mod outsiders;
mod privacy;
mod quota;
mod registering;
mod removing;
mod scaling;
mod spaces;
mod storing;
mod strangers;
mod talking;
mod together;
mod versions;

use std::collections::BTreeMap;

use minidom::Element;
use muster_proto::ns;
use muster_proto::options::RoomCreators;
use muster_proto::stanza::{Condition, Stanza};

use crate::testing::World;

const ROOM: &str = "coven@conference.montague.lit";
const CRONE: &str = "crone1@shakespeare.lit/desktop";
const WITCH: &str = "wiccarocks@shakespeare.lit/laptop";
const HAG: &str = "hag66@shakespeare.lit/pda";
const HECATE: &str = "hecate@shakespeare.lit/broom";

/// A world, and what everybody in it has yet to read.
struct Scene {
    world: World,
    unread: BTreeMap<String, Vec<Stanza>>,
}

impl Default for Scene {
    fn default() -> Self {
        let world = crate::testing::new_world();
        world.options.domains.update("montague.lit", |domain| {
            domain.room_creators = RoomCreators::Anyone
        });
        Self {
            world,
            unread: BTreeMap::new(),
        }
    }
}

impl Scene {
    /// A user sends a stanza. `{room}` stands for the room's address.
    fn says(&mut self, who: &str, xml: &str) {
        let xml = xml.replace("{room}", ROOM);
        let (name, rest) = xml.split_at(xml.find([' ', '/', '>']).unwrap());
        self.world.arrives(&format!("{name} from='{who}'{rest}"));
        self.deliver();
    }

    /// Hands out what the room sent. Clients show the text of an error, so it must name the reason.
    fn deliver(&mut self) {
        for stanza in std::mem::take(&mut self.world.outside) {
            let error = stanza.child("error", ns::CLIENT);
            assert!(
                error.is_none_or(|error| names_the_reason(&error)),
                "{stanza:?}"
            );
            let to = stanza.to.as_ref().unwrap().to_string();
            self.unread.entry(to).or_default().push(stanza);
        }
    }

    /// The stanzas that a user has received, in short form; see [`brief`].
    fn hears(&mut self, who: &str) -> Vec<String> {
        self.unread
            .remove(who)
            .unwrap_or_default()
            .iter()
            .map(brief)
            .collect()
    }

    /// The only stanza that a user has received.
    fn hears_one(&mut self, who: &str) -> Element {
        let heard = self.unread.remove(who).unwrap_or_default();
        assert_eq!(
            heard.len(),
            1,
            "{who} heard {:?}",
            heard.iter().map(brief).collect::<Vec<_>>()
        );
        heard[0].to_element()
    }

    /// Removes all received stanzas.
    fn forget(&mut self) {
        self.unread.clear();
    }

    /// A user enters, and all received stanzas are removed.
    fn enter(&mut self, who: &str, nick: &str) {
        self.says(who, &join(nick));
        let heard = self.hears(who);
        assert!(
            heard
                .iter()
                .any(|line| line.starts_with(&format!("+{nick} "))),
            "{who}: {heard:?}"
        );
        self.forget();
    }

    /// An IQ to the room, and its answer in short.
    fn asks(&mut self, who: &str, kind: &str, payload: &str) -> String {
        self.says(
            who,
            &format!("<iq to='{ROOM}' id='q' type='{kind}'>{payload}</iq>"),
        );
        let heard = self.unread.entry(who.to_owned()).or_default();
        let at = heard
            .iter()
            .position(|stanza| stanza.kind.name() == "iq")
            .expect("an answer");
        brief(&heard.remove(at))
    }

    /// A set of affiliations or roles, and its answer.
    fn sets(&mut self, who: &str, items: &str) -> String {
        self.asks(
            who,
            "set",
            &format!("<query xmlns='{}'>{items}</query>", ns::MUC_ADMIN),
        )
    }

    /// A submitted configuration, and its answer.
    fn configures(&mut self, who: &str, fields: &[(&str, &str)]) -> String {
        let form = form(fields);
        self.asks(
            who,
            "set",
            &format!("<query xmlns='{}'>{form}</query>", ns::MUC_OWNER),
        )
    }

    /// All that a user has received, as XML.
    fn received(&mut self, who: &str) -> String {
        let stanzas = self.unread.remove(who).unwrap_or_default();
        stanzas
            .iter()
            .map(|stanza| String::from_utf8(stanza.to_xml()).unwrap())
            .collect()
    }

    /// An occupant writes to all. Returns the id in the archive.
    fn writes(&mut self, who: &str, id: &str, content: &str) -> String {
        self.forget();
        self.says(
            who,
            &format!("<message to='{ROOM}' type='groupchat' id='{id}'>{content}</message>"),
        );
        let heard = self.unread[who][0]
            .child("stanza-id", ns::SID)
            .expect("the room keeps the message");
        self.forget();
        heard.attr("id").unwrap().to_owned()
    }

    /// The answers to a query of the archive with these fields, as XML.
    fn queries(&mut self, who: &str, fields: &[(&str, &str)]) -> String {
        self.forget();
        self.says(
            who,
            &format!(
                "<iq to='{ROOM}' id='q' type='set'><query xmlns='{}'>{}</query></iq>",
                ns::MAM,
                form(fields)
            ),
        );
        self.received(who)
    }

    /// Crone's room, open, with these options.
    fn open(fields: &[(&str, &str)]) -> Self {
        let mut scene = Self::default();
        scene.enter(CRONE, "first");
        assert_eq!(scene.configures(CRONE, fields), "result q");
        scene.forget();
        scene
    }
}

/// Whether the text of an error says more than its condition, where there is more to say.
fn names_the_reason(error: &Element) -> bool {
    let text = error.get_child("text", ns::STANZAS).map(Element::text);
    let condition = error
        .children()
        .find_map(|child| Condition::parse(child.name()))
        .expect("a condition");
    let says_all = matches!(
        condition,
        Condition::JidMalformed | Condition::ResourceConstraint
    );
    says_all || text.is_some_and(|text| text != condition.usual_text())
}

/// A submitted form.
fn form(fields: &[(&str, &str)]) -> String {
    let field =
        |(var, value): &(&str, &str)| format!("<field var='{var}'><value>{value}</value></field>");
    format!(
        "<x xmlns='jabber:x:data' type='submit'>{}</x>",
        fields.iter().map(field).collect::<String>()
    )
}

fn join(nick: &str) -> String {
    format!(
        "<presence to='{{room}}/{nick}'><x xmlns='{}'/></presence>",
        ns::MUC
    )
}

/// An invitation through the room, with an id.
fn invite(to: &str) -> String {
    format!(
        "<message to='{{room}}' id='i1'><x xmlns='{}'><invite to='{to}'><reason>Hey</reason></invite></x></message>",
        ns::MUC_USER
    )
}

/// A user's refusal of an invitation.
fn decline(to: &str) -> String {
    format!(
        "<message to='{{room}}'><x xmlns='{}'><decline to='{to}'><reason>Busy</reason></decline></x></message>",
        ns::MUC_USER
    )
}

/// A stanza in one line: `+nick affiliation/role jid [codes] <others>` for presence, `-nick …` for
/// its end, `nick: body`, `nick sets subject`, `result id children`, `kind error condition`.
fn brief(stanza: &Stanza) -> String {
    let element = stanza.to_element();
    let nick = stanza
        .from
        .as_ref()
        .and_then(|from| from.resource())
        .map_or("room", |nick| nick.as_str());
    if element.attr("type") == Some("error") {
        let error = element.get_child("error", ns::CLIENT).expect("an error");
        return format!(
            "{} error {}",
            element.name(),
            error.children().next().unwrap().name()
        );
    }
    let delayed = if element.get_child("delay", ns::DELAY).is_some() {
        " (delayed)"
    } else {
        ""
    };
    match element.name() {
        "presence" => {
            let sign = if element.attr("type") == Some("unavailable") {
                '-'
            } else {
                '+'
            };
            format!("{sign}{nick} {}{}", user(&element), others(&element))
        }
        "message" => {
            match (
                element.get_child("body", ns::CLIENT),
                element.get_child("subject", ns::CLIENT),
            ) {
                (Some(body), _) => format!("{nick}: {}{delayed}", body.text()),
                (None, Some(subject)) => format!("{nick} sets {:?}{delayed}", subject.text()),
                (None, None) => format!("{nick} says {}", user(&element)),
            }
        }
        _ => {
            let children: Vec<String> = element.children().map(String::from).collect();
            format!(
                "{} {} {}",
                element.attr("type").unwrap(),
                element.attr("id").unwrap(),
                children.concat()
            )
            .trim()
            .to_owned()
        }
    }
}

/// The text of `<x/>` for users.
fn user(element: &Element) -> String {
    let mut words = Vec::new();
    for x in element
        .children()
        .filter(|child| child.is("x", ns::MUC_USER))
    {
        for child in x.children() {
            match child.name() {
                "item" => {
                    words.push(format!(
                        "{}/{}",
                        child.attr("affiliation").unwrap(),
                        child.attr("role").unwrap()
                    ));
                    words.extend(child.attr("jid").map(ToOwned::to_owned));
                    words.extend(child.attr("nick").map(|nick| format!("nick={nick}")));
                    words.extend(child.children().map(|child| match child.attr("nick") {
                        Some(nick) => format!("{}={nick}", child.name()),
                        None => format!("{}={}", child.name(), child.text()),
                    }));
                }
                "status" => words.push(child.attr("code").unwrap().to_owned()),
                _ => words.push(String::from(child)),
            }
        }
    }
    words.join(" ")
}

/// The names and texts of the other children. Ids of occupants have tests of their own.
fn others(element: &Element) -> String {
    let is_other = |child: &&Element| {
        !child.is("x", ns::MUC_USER) && !child.is("occupant-id", ns::OCCUPANT_ID)
    };
    let other = element.children().filter(is_other);
    other
        .map(|child| format!(" {}={}", child.name(), child.text()))
        .collect()
}
