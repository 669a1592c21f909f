//! Avatars: clients publish them as personal events (XEP-0084). Clients that know only vCards
//! (XEP-0153) get the same picture. The server inserts it into a requested vCard, and its hash into
//! presence (XEP-0398). See [`super::conversion`].

use base64::{Engine, engine::general_purpose::STANDARD};
use data_encoding::HEXLOWER;
use minidom::Element;
use muster_proto::export::PersonalNodes;
use muster_proto::hooks::{
    AddressKind, Cx, Feature, Filter, Hooks, NodeChange, NodeHooks, Spec, Verdict,
};
use muster_proto::ns;
use muster_proto::pubsub::{self, Access, Edit};
use muster_proto::stanza::{Facts, Kind, PresenceType, Stanza};
use muster_proto::xml::{self, Build, el};
use sha1::{Digest, Sha1};

use super::conversion::{self, ItemName, Reader, Snapshot, node};
use super::vcard;

/// The id of a presence in which the server, and not the client, says that there is no avatar.
const REMOVED_PRESENCE_ID: &str = "avatar-removed";
const DEFAULT_TYPE: &str = "image/png";

/// XEP-0398.
pub struct AvatarConversion;

impl Feature for AvatarConversion {
    fn spec(&self) -> Spec {
        Spec::xep(
            "XEP-0398",
            "1.0.0",
            "User Avatar to vCard-Based Avatars Conversion",
        )
    }

    fn register(&self, hooks: &mut Hooks) {
        hooks.announce(AddressKind::Account, &["urn:xmpp:pep-vcard-conversion:0"]);
        hooks.filter(Filter::FromClient, add_hash);
        let none = NodeHooks::default();
        hooks.node(
            ns::AVATAR_METADATA,
            NodeHooks {
                changed: Some(|cx, _| on_change(cx)),
                ..none
            },
        );
        hooks.node(
            ns::AVATAR_DATA,
            NodeHooks {
                changed: Some(data_changed),
                ..none
            },
        );
    }
}

/// The picture that an account shows now.
struct Avatar {
    /// The SHA-1 of the picture, which is also the id of its item.
    id: String,
    /// The media type, such as `image/png`.
    media_type: String,
}

fn metadata(cx: &Cx<'_, '_>) -> Option<Element> {
    let node = node(cx.session, ns::AVATAR_METADATA)?;
    node.newest(cx.step.date.0)?;
    xml::parse(node.last.as_ref()?.as_bytes())
}

/// The account's avatar, unless it is on another server (XEP-0084 §4.2).
fn current(cx: &Cx<'_, '_>) -> Option<Avatar> {
    described_by(&metadata(cx)?)
}

fn described_by(metadata: &Element) -> Option<Avatar> {
    let info = metadata
        .children()
        .find(|info| info.name() == "info" && info.attr("url").is_none())?;
    let media_type = info.attr("type").unwrap_or(DEFAULT_TYPE).to_owned();
    Some(Avatar {
        id: info.attr("id")?.to_owned(),
        media_type,
    })
}

/// The avatar, if the reader has access to both nodes (XEP-0398 §6).
fn visible_to(cx: &Cx<'_, '_>, reader: &Reader) -> Option<Avatar> {
    current(cx).filter(|_| {
        reader.may_read(cx, ns::AVATAR_METADATA) && reader.may_read(cx, ns::AVATAR_DATA)
    })
}

fn has_data(cx: &Cx<'_, '_>, avatar: &Avatar) -> bool {
    let node = node(cx.session, ns::AVATAR_DATA);
    node.is_some_and(|node| {
        node.current(cx.step.date.0)
            .iter()
            .any(|item| item.id == avatar.id)
    })
}

/// The hash in a presence. It is empty if the presence says that there is no
/// avatar (XEP-0153 §4.1).
fn hash_in(presence: &Stanza) -> Option<String> {
    Some(
        presence
            .child("x", ns::VCARD_UPDATE)?
            .get_child("photo", ns::VCARD_UPDATE)?
            .text(),
    )
}

fn set_hash(presence: &mut Stanza, hash: Option<&str>) {
    let children = presence.children();
    let is_update = |child: &&Element| child.is("x", ns::VCARD_UPDATE);
    if children.iter().any(|child| is_update(&child)) {
        presence.set_children(children.iter().filter(|child| !is_update(child)));
    }
    if let Some(hash) = hash {
        presence
            .push(&el("x", ns::VCARD_UPDATE).child(el("photo", ns::VCARD_UPDATE).text_of(hash)));
    }
}

/// Puts the hash into a presence whose receivers may all see the avatar, and removes it from any
/// other. An empty `<photo/>` stays (XEP-0398 §4).
fn add_hash(cx: &mut Cx<'_, '_>, stanza: &mut Stanza) -> Verdict {
    if stanza.kind != Kind::Presence(PresenceType::Available)
        || node(cx.session, ns::AVATAR_METADATA).is_none()
    {
        return Verdict::Pass;
    }
    let reader = match &stanza.to {
        None => Reader::Contacts,
        // Colleagues in a room fetch the picture only if they get its hash.
        Some(to) if is_room_of_own_domain(cx, to) => Reader::Colleague,
        Some(_) if stanza.facts.contains(Facts::MUC) => Reader::Anybody,
        Some(to) => Reader::of(cx, to),
    };
    let sent = hash_in(stanza);
    let hash = visible_to(cx, &reader).map(|avatar| avatar.id);
    if sent != hash && sent.as_deref() != Some("") {
        set_hash(stanza, hash.as_deref());
    }
    Verdict::Pass
}

fn is_room_of_own_domain(cx: &Cx<'_, '_>, address: &jid::Jid) -> bool {
    let domain = cx.step.options.conference(address.domain().as_str());
    domain.is_some_and(|domain| domain.name == cx.session.address.domain().as_str())
}

/// The avatar or its access has changed. The presence of the clients announces this to contacts
/// that know only vCards (XEP-0153 §3.2).
fn on_change(cx: &mut Cx<'_, '_>) {
    let hash = visible_to(cx, &Reader::Contacts)
        .map(|avatar| avatar.id)
        .unwrap_or_default();
    let update = |presence: &Stanza| {
        let sent = hash_in(presence);
        let has_opted_out =
            sent.as_deref() == Some("") && presence.id.as_deref() != Some(REMOVED_PRESENCE_ID);
        if has_opted_out || sent.unwrap_or_default() == hash {
            return None;
        }
        let mut update = presence.clone();
        update.id = hash.is_empty().then(|| REMOVED_PRESENCE_ID.into());
        set_hash(&mut update, Some(&hash));
        Some(update)
    };
    let clients = cx.session.resources.available();
    let updates: Vec<_> = clients
        .filter_map(|client| Some((client.sid, update(client.presence.as_ref()?)?)))
        .collect();
    for (sid, presence) in updates {
        cx.session.repeat_presence(sid, presence, cx.step);
    }
    vcard::refresh(cx, vcard::Obsolete::Picture);
}

/// The removal of the picture removes the avatar. A new picture does not, because its metadata
/// follows (XEP-0084 §3.2).
fn data_changed(cx: &mut Cx<'_, '_>, change: NodeChange) {
    if change == NodeChange::Removed && current(cx).is_some_and(|avatar| !has_data(cx, &avatar)) {
        pubsub::edit(cx, no_metadata(cx), |_, _, _| {})
    } else {
        on_change(cx)
    }
}

/// The edit that tells subscribers that there is no avatar (XEP-0084 §3.5).
fn no_metadata(cx: &Cx<'_, '_>) -> Edit {
    let node = node(cx.session, ns::AVATAR_METADATA).filter(|node| node.config.items_max > 1);
    let older = node
        .into_iter()
        .flat_map(|node| &node.items)
        .filter(|item| item.id != "current");
    let empty = el("metadata", ns::AVATAR_METADATA);
    let edit = conversion::publication(ns::AVATAR_METADATA, Access::Open, "current", empty);
    Edit {
        retracted: older.map(|item| item.id.clone()).collect(),
        ..edit
    }
}

/// The item with the picture that a reader may see.
pub(super) fn item_for(cx: &Cx<'_, '_>, reader: &Reader) -> Option<ItemName> {
    visible_to(cx, reader)
        .filter(|avatar| has_data(cx, avatar))
        .map(|avatar| (ns::AVATAR_DATA, avatar.id))
}

/// The avatar as a field of a vCard, if the snapshot has its item.
pub(super) fn photo(cx: &Cx<'_, '_>, snapshot: &Snapshot, reader: &Reader) -> Option<Element> {
    let avatar = visible_to(cx, reader)?;
    Some(photo_of(
        &snapshot.payload(ns::AVATAR_DATA, &avatar.id)?,
        avatar,
    ))
}

/// The [`photo`] for an export.
pub(super) fn exported(nodes: &PersonalNodes) -> Option<Element> {
    let avatar = described_by(&nodes.newest(ns::AVATAR_METADATA)?)?;
    Some(photo_of(
        &nodes.payload(ns::AVATAR_DATA, &avatar.id)?,
        avatar,
    ))
}

fn photo_of(data: &Element, avatar: Avatar) -> Element {
    let field = |name, text| el(name, ns::VCARD).text_of(text);
    el("PHOTO", ns::VCARD)
        .child(field("TYPE", avatar.media_type))
        .child(field("BINVAL", data.text()))
}

/// A picture in a vCard.
pub(super) struct Picture {
    avatar: Avatar,
    base64: String,
    bytes: usize,
}

impl Picture {
    /// Reads a field of a vCard. `None`: the field is no `<PHOTO/>`, or has only
    /// the URL of a picture.
    pub(super) fn of(field: &Element) -> Option<Self> {
        let photo = Some(field).filter(|field| field.is("PHOTO", ns::VCARD))?;
        let text = |name| photo.get_child(name, ns::VCARD).map(Element::text);
        let base64: String = text("BINVAL")?.split_ascii_whitespace().collect();
        let picture = STANDARD
            .decode(&base64)
            .ok()
            .filter(|picture| !picture.is_empty())?;
        let media_type = text("TYPE")
            .filter(|media_type| !media_type.is_empty())
            .unwrap_or_else(|| DEFAULT_TYPE.to_owned());
        let avatar = Avatar {
            id: HEXLOWER.encode(&Sha1::digest(&picture)),
            media_type,
        };
        Some(Self {
            avatar,
            base64,
            bytes: picture.len(),
        })
    }

    /// Whether this is the avatar of the account.
    pub(super) fn is_current(&self, cx: &Cx<'_, '_>) -> bool {
        current(cx).is_some_and(|avatar| {
            avatar.id.eq_ignore_ascii_case(&self.avatar.id) && has_data(cx, &avatar)
        })
    }

    /// The edits that make it the avatar (XEP-0398 §3.2). A new node gets the access
    /// model of the other one.
    pub(super) fn edits(self, cx: &Cx<'_, '_>) -> Vec<Edit> {
        if self.is_current(cx) {
            return vec![];
        }
        let mut edits = self.publications();
        if let Some(other) =
            node(cx.session, ns::AVATAR_DATA).or_else(|| node(cx.session, ns::AVATAR_METADATA))
        {
            for edit in &mut edits {
                (edit.config.access, edit.config.groups) =
                    (other.config.access, other.config.groups.clone());
            }
        }
        edits.into()
    }

    /// The edits that publish the picture and its metadata. A new node is public.
    pub(super) fn publications(self) -> [Edit; 2] {
        let Self {
            avatar: Avatar { id, media_type },
            base64,
            bytes,
        } = self;
        let info = el("info", ns::AVATAR_METADATA)
            .with("id", &id)
            .with("type", media_type);
        let metadata =
            el("metadata", ns::AVATAR_METADATA).child(info.with("bytes", bytes.to_string()));
        let data = el("data", ns::AVATAR_DATA).text_of(base64);
        let edit = |(name, payload)| conversion::publication(name, Access::Open, &id, payload);
        [(ns::AVATAR_DATA, data), (ns::AVATAR_METADATA, metadata)].map(edit)
    }
}

/// The edits for a vCard without a picture (XEP-0153 §4.4). Only an empty vCard removes an avatar
/// that vCards cannot show.
pub(super) fn removal(cx: &Cx<'_, '_>, is_empty: bool) -> Vec<Edit> {
    if !is_empty && !current(cx).is_some_and(|avatar| has_data(cx, &avatar)) {
        return vec![];
    }
    let is_announced = metadata(cx).is_some_and(|metadata| metadata.children().next().is_some());
    let pictures = node(cx.session, ns::AVATAR_DATA)
        .filter(|node| !node.items.is_empty())
        .map(|node| Edit {
            node: ns::AVATAR_DATA.to_owned(),
            retracted: node.items.iter().map(|item| item.id.clone()).collect(),
            ..Edit::default()
        });
    is_announced
        .then(|| no_metadata(cx))
        .into_iter()
        .chain(pictures)
        .collect()
}
