//! Hats (XEP-0317): titles such as "Teacher" that administrators of a room define and give to
//! people. The room shows them in presence.

mod import;

use std::collections::BTreeMap;

use data_encoding::HEXLOWER;
use jid::BareJid;
use minidom::Element;
use muster_proto::accounts::references;
use muster_proto::authorization::Requester;
use muster_proto::form::{Field, FieldKind, Form, FormKind};
use muster_proto::hooks::{
    AddressKind, Feature, Hooks, IqAnswer, RoomCx, RoomEvent, RoomHookPoint, Spec, State,
};
use muster_proto::ns;
use muster_proto::room::Room;
use muster_proto::room::affiliations::Affiliation;
use muster_proto::room::occupants::Occupant;
use muster_proto::stanza::{Condition, IqType, Kind, PresenceType, Stanza, StanzaError};
use muster_proto::store::Write;
use muster_proto::xml::{Build, el};
use serde::{Deserialize, Serialize};
use sha1::{Digest, Sha1};

/// The maximum number of hats of one room.
const HATS_MAX: usize = 50;
/// The maximum number of users with hats in one room.
const USERS_MAX: usize = 1_000;
/// Longest title, URI or hue, in bytes.
const TEXT_BYTES_MAX: usize = 256;
/// The kind of reference in the index by which the removal of an account finds its hats.
const REFERENCE: &str = "hat";

/// XEP-0317.
pub struct Hats;

/// The hats of a room, and their assignment to users.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RoomHats {
    hats: Vec<Hat>,
    /// URIs of hats, by user.
    worn: BTreeMap<BareJid, Vec<String>>,
}

/// A hat.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Hat {
    uri: String,
    title: String,
    hue: Option<String>,
}

/// A change of the hats.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum HatChange {
    /// A hat is new, or has another title or hue.
    Made(Hat),
    /// The hat is deleted.
    Destroyed(String),
    /// The user has the hat from now on.
    Assigned(BareJid, String),
    /// The user loses the hat.
    Unassigned(BareJid, String),
}

impl State for RoomHats {
    type Change = HatChange;
    const NAME: &'static str = "hats";
    const IS_RESTORED: bool = true;

    fn references(&self) -> Vec<(BareJid, String)> {
        self.worn
            .keys()
            .map(|user| (user.clone(), REFERENCE.to_owned()))
            .collect()
    }

    fn revocations(&self, account: &BareJid) -> Vec<HatChange> {
        let worn = self.worn.get(account).into_iter().flatten();
        worn.map(|uri| HatChange::Unassigned(account.clone(), uri.clone()))
            .collect()
    }

    fn grants(&self) -> Vec<(BareJid, String, HatChange)> {
        let mut all = vec![];
        for user in self.worn.keys() {
            for Hat { uri, title, .. } in self.of(user) {
                let end = HatChange::Unassigned(user.clone(), uri.clone());
                all.push((user.clone(), format!("the hat {title:?} ({uri:?})"), end));
            }
        }
        all
    }

    fn apply(&mut self, change: HatChange) {
        match change {
            HatChange::Made(new) => match self.hats.iter_mut().find(|hat| hat.uri == new.uri) {
                Some(hat) => *hat = new,
                None => self.hats.push(new),
            },
            HatChange::Destroyed(uri) => {
                self.hats.retain(|hat| hat.uri != uri);
                for worn in self.worn.values_mut() {
                    worn.retain(|other| *other != uri);
                }
            }
            HatChange::Assigned(user, uri) => {
                let worn = self.worn.entry(user).or_default();
                worn.retain(|other| *other != uri);
                worn.push(uri);
            }
            HatChange::Unassigned(user, uri) => {
                self.worn
                    .entry(user)
                    .or_default()
                    .retain(|other| *other != uri);
            }
        }
        self.worn.retain(|_, worn| !worn.is_empty());
    }
}

impl Hat {
    /// Whether a text is an angle of the colour wheel.
    pub fn is_hue(text: &str) -> bool {
        text.len() <= TEXT_BYTES_MAX
            && text
                .parse()
                .is_ok_and(|hue: f64| (0.0..=360.0).contains(&hue))
    }
}

impl RoomHats {
    /// Fails with the limit if a new hat would exceed it.
    fn check_room_for_hat(&self, uri: &str) -> Result<(), String> {
        if self.hats.len() >= HATS_MAX && self.hat(uri).is_none() {
            return Err(format!("A room can have {HATS_MAX} hats."));
        }
        Ok(())
    }

    /// Fails with the limit if a further user with a hat would exceed it.
    fn check_room_for_user(&self, user: &BareJid) -> Result<(), String> {
        if self.worn.len() >= USERS_MAX && !self.worn.contains_key(user) {
            return Err(format!("{USERS_MAX} users can have hats in a room."));
        }
        Ok(())
    }

    fn hat(&self, uri: &str) -> Option<&Hat> {
        self.hats.iter().find(|hat| hat.uri == uri)
    }

    fn of(&self, user: &BareJid) -> impl Iterator<Item = &Hat> {
        self.worn
            .get(user)
            .into_iter()
            .flatten()
            .filter_map(|uri| self.hat(uri))
    }

    /// The users whose presence shows a change.
    fn affected_users(&self, change: &HatChange) -> Vec<BareJid> {
        match change {
            HatChange::Assigned(user, _) | HatChange::Unassigned(user, _) => vec![user.clone()],
            HatChange::Made(Hat { uri, .. }) | HatChange::Destroyed(uri) => {
                let users = self.worn.iter().filter(|(_, worn)| worn.contains(uri));
                users.map(|(user, _)| user.clone()).collect()
            }
        }
    }
}

/// The nodes and names of the commands of a room (§4).
const COMMANDS: [(&str, &str); 6] = [
    (
        "urn:xmpp:hats:commands:create",
        "Create a hat, or change it",
    ),
    ("urn:xmpp:hats:commands:destroy", "Destroy a hat"),
    ("urn:xmpp:hats:commands:list", "List all hats"),
    ("urn:xmpp:hats:commands:assign", "Assign a hat to a user"),
    (
        "urn:xmpp:hats:commands:unassign",
        "Remove a hat from a user",
    ),
    (
        "urn:xmpp:hats:commands:list-assigned",
        "List the assigned hats",
    ),
];

impl Feature for Hats {
    fn spec(&self) -> Spec {
        Spec::xep("XEP-0317", "0.3.1", "Hats")
    }

    fn register(&self, hooks: &mut Hooks) {
        hooks.state::<RoomHats>();
        hooks.announce(AddressKind::Room, &[ns::HATS, ns::COMMANDS]);
        hooks.room_iq(IqType::Set, ns::COMMANDS, "command", |cx, iq| {
            command(cx, iq).into()
        });
        hooks.room_commands(&COMMANDS);
        hooks.room_reserve(ns::HATS, "hats");
        hooks.room_presence(add_to_presence);
        hooks.room_info(info_field);
        hooks.on_room(RoomHookPoint::AccountRemoved, on_account_removed);
        hooks.on_room(RoomHookPoint::Destroying, unindex);
    }
}

/// Adds the hats of an occupant to its presence.
fn add_to_presence(room: &Room, occupant: &Occupant, presence: &mut Stanza) {
    let Some(room_hats) = room.features.get::<RoomHats>() else {
        return;
    };
    let hat = |hat: &Hat| {
        el("hat", ns::HATS)
            .with("title", &hat.title)
            .with("uri", &hat.uri)
            .with_some("hue", hat.hue.as_ref())
    };
    let mut hats = room_hats.of(&occupant.user).map(hat).peekable();
    if hats.peek().is_some() && presence.kind != Kind::Presence(PresenceType::Unavailable) {
        presence.push(&el("hats", ns::HATS).children_of(hats));
    }
}

/// Takes all hats from a user whose account was deleted.
fn on_account_removed(RoomCx { room, step, .. }: &mut RoomCx<'_, '_>, event: &RoomEvent<'_>) {
    let RoomEvent::AccountRemoved(user) = *event else {
        return;
    };
    let worn = room
        .features
        .get::<RoomHats>()
        .and_then(|room_hats| room_hats.worn.get(user))
        .cloned();
    for uri in worn.into_iter().flatten() {
        room.persist_state::<RoomHats>(&HatChange::Unassigned(user.clone(), uri), step);
    }
}

/// The writes that update the index by which the removal of an account finds its hats.
fn index(cx: &RoomCx<'_, '_>, mut room_hats: RoomHats, change: &HatChange) -> Vec<Write> {
    let users = room_hats.affected_users(change);
    room_hats.apply(change.clone());
    let write = |user| {
        references::write(
            user,
            &cx.room.address,
            REFERENCE,
            room_hats.worn.contains_key(user),
        )
    };
    users
        .iter()
        .filter(|user| references::is_local(user, cx.step.options))
        .map(write)
        .collect()
}

/// Removes all hats of a room from the index of references to accounts.
fn unindex(cx: &mut RoomCx<'_, '_>, _: &RoomEvent<'_>) {
    if let Some(room_hats) = cx
        .room
        .features
        .get::<RoomHats>()
        .filter(|room_hats| !room_hats.worn.is_empty())
    {
        let write = |user| references::write(user, &cx.room.address, REFERENCE, false);
        cx.step.persist(room_hats.worn.keys().map(write).collect());
    }
}

/// The field of disco#info about hats: a hash that changes with the list (§2).
fn info_field(room: &Room, with_content: bool) -> Option<Field> {
    let room_hats = room.features.get::<RoomHats>().filter(|_| with_content)?;
    let list = serde_json::to_vec(&room_hats.hats).unwrap_or_default();
    let hash = HEXLOWER.encode(&Sha1::digest(list));
    Some(Field::text("hats#hash").label("Hats hash").value(hash))
}

/// Executes a command. All commands have one form, so the room keeps no state between requests.
fn command(cx: &mut RoomCx<'_, '_>, iq: &Stanza) -> Result<IqAnswer, StanzaError> {
    let command = iq
        .child("command", ns::COMMANDS)
        .ok_or(Condition::BadRequest)?;
    let node = command.attr("node").unwrap_or_default();
    let (node, _) = COMMANDS
        .into_iter()
        .find(|(known, _)| *known == node)
        .ok_or_else(no_command)?;
    let user = Requester::of(iq.from.as_ref().ok_or(Condition::BadRequest)?);
    if cx.room.affiliation(&user, cx.step) < Affiliation::Admin {
        return Err(
            Condition::Forbidden.text("Only administrators and owners of this room may do that.")
        );
    }
    let session = command
        .attr("sessionid")
        .map_or_else(|| format!("{:016x}", cx.step.random), ToOwned::to_owned);
    let answer = move |status: &str, form: Option<Element>| {
        el("command", ns::COMMANDS)
            .with("node", node)
            .with("sessionid", &session)
            .with("status", status)
            .children_of(form)
    };
    if command.attr("action") == Some("cancel") {
        return Ok(IqAnswer::Result(Some(answer("canceled", None))));
    }
    let room_hats = cx
        .room
        .features
        .get::<RoomHats>()
        .cloned()
        .unwrap_or_default();
    let form = Form::inside(&command)?.filter(|form| form.kind == FormKind::Submit);
    let change = match (node.rsplit(':').next().unwrap_or_default(), form) {
        ("list", _) => {
            return Ok(IqAnswer::Result(Some(answer(
                "completed",
                Some(list(&room_hats)),
            ))));
        }
        ("list-assigned", _) => {
            return Ok(IqAnswer::Result(Some(answer(
                "completed",
                Some(assigned(&room_hats)),
            ))));
        }
        (step, None) => {
            return Ok(IqAnswer::Result(Some(answer(
                "executing",
                Some(command_form(step, &room_hats)),
            ))));
        }
        (step, Some(form)) => parse_form(step, &form, &room_hats)?,
    };
    let is_for_all = matches!(change, HatChange::Made(_) | HatChange::Destroyed(_));
    let users = room_hats.affected_users(&change);
    cx.room.charge_rebroadcast(&users, &user, cx.step)?;
    let writes = index(cx, room_hats, &change);
    cx.room.save_state::<RoomHats>(
        &change,
        writes,
        iq.clone(),
        cx.step,
        move |room, iq, step| {
            step.route(iq.result(Some(&answer("completed", None))));
            room.rebroadcast_presence(&users, step);
            if is_for_all {
                room.broadcast_status(&[104], step);
            }
        },
    );
    Ok(IqAnswer::Deferred)
}

fn no_command() -> StanzaError {
    Condition::ItemNotFound.text("This room has no such command.")
}

/// The form that a command needs.
fn command_form(step: &str, room_hats: &RoomHats) -> Element {
    let form = Form::new(FormKind::Form, ns::HATS_COMMANDS);
    let options: Vec<_> = room_hats
        .hats
        .iter()
        .map(|hat| (hat.uri.as_str(), hat.title.as_str()))
        .collect();
    let hat = Field::choice("hats#uri", &options).label("Hat").required();
    let user = Field::new(FieldKind::JidSingle, "hats#jid")
        .label("Address of the user")
        .required();
    let form = match step {
        "create" => form
            .title("Create a hat")
            .field(Field::text("hats#title").label("Title").required())
            .field(
                Field::text("hats#uri")
                    .label("URI that names the hat")
                    .required(),
            )
            .field(Field::text("hats#hue").label("Colour, as an angle from 0 to 360")),
        "destroy" => form.title("Destroy a hat").field(hat),
        _ => form.title("User of the hat").field(user).field(hat),
    };
    form.to_element()
}

fn parse_form(step: &str, form: &Form, room_hats: &RoomHats) -> Result<HatChange, StanzaError> {
    let text = |var: &str| match form
        .value(var)
        .map(str::trim)
        .filter(|text| !text.is_empty())
    {
        Some(text) if text.len() > TEXT_BYTES_MAX => Err(Condition::NotAcceptable.text(format!(
            "This text is longer than {TEXT_BYTES_MAX} bytes: {var}."
        ))),
        text => Ok(text.map(ToOwned::to_owned)),
    };
    let required = |var: &str| {
        text(var)?
            .ok_or_else(|| Condition::BadRequest.text(format!("The form lacks a value: {var}.")))
    };
    let full = |limit: String| Condition::ResourceConstraint.text(limit);
    let uri = required("hats#uri")?;
    if step == "create" {
        room_hats.check_room_for_hat(&uri).map_err(full)?;
        let hue = text("hats#hue")?;
        if hue.as_ref().is_some_and(|hue| !Hat::is_hue(hue)) {
            return Err(Condition::NotAcceptable.text("The colour is an angle from 0 to 360."));
        }
        return Ok(HatChange::Made(Hat {
            uri,
            title: required("hats#title")?,
            hue,
        }));
    }
    if room_hats.hat(&uri).is_none() {
        return Err(Condition::ItemNotFound.text("This room has no such hat."));
    }
    if step == "destroy" {
        return Ok(HatChange::Destroyed(uri));
    }
    let user = form.jids("hats#jid")?.into_iter().flatten().next();
    let user = user
        .ok_or_else(|| Condition::BadRequest.text("The form names no user."))?
        .into_bare();
    if step == "unassign" {
        return Ok(HatChange::Unassigned(user, uri));
    }
    room_hats.check_room_for_user(&user).map_err(full)?;
    Ok(HatChange::Assigned(user, uri))
}

fn list(room_hats: &RoomHats) -> Element {
    table("Hats", room_hats.hats.iter().map(|hat| (None, hat)))
}

fn assigned(room_hats: &RoomHats) -> Element {
    let worn = |user| room_hats.of(user).map(move |hat| (Some(user), hat));
    table("Assigned hats", room_hats.worn.keys().flat_map(worn))
}

/// A result with several items (XEP-0004 §3.4).
fn table<'a>(title: &str, rows: impl Iterator<Item = (Option<&'a BareJid>, &'a Hat)>) -> Element {
    let field = |var: &str, value: Option<&str>| {
        el("field", ns::DATA)
            .with("var", var)
            .children_of(value.map(|value| el("value", ns::DATA).text_of(value)))
    };
    let row = |(user, hat): (Option<&BareJid>, &Hat)| {
        el("item", ns::DATA)
            .children_of(user.map(|user| field("hats#jid", Some(user.as_str()))))
            .child(field("hats#title", Some(&hat.title)))
            .child(field("hats#uri", Some(&hat.uri)))
            .child(field(
                "hats#hue",
                Some(hat.hue.as_deref().unwrap_or_default()),
            ))
    };
    let names = ["hats#jid", "hats#title", "hats#uri", "hats#hue"];
    el("x", ns::DATA)
        .with("type", "result")
        .child(el("title", ns::DATA).text_of(title))
        .child(el("reported", ns::DATA).children_of(names.map(|name| field(name, None))))
        .children_of(rows.map(row))
}

#[cfg(test)]
mod tests;
