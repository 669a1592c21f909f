//! Avatars: clients publish them as personal events (XEP-0084). Clients that know only vCards (XEP-0153) get the same
//! picture. The server inserts it into a requested vCard, and its hash into presence (XEP-0398).

use base64::{Engine, engine::general_purpose::STANDARD};
use data_encoding::HEXLOWER;
use minidom::Element;
use muster_proto::hooks::{AddressKind, Cx, Feature, Filter, Hooks, NodeHooks, Spec, Verdict};
use muster_proto::machine::{Env, Out};
use muster_proto::ns;
use muster_proto::pubsub::{self, Access, Config, Edit, Nodes};
use muster_proto::session::Session;
use muster_proto::stanza::{Kind, PresenceType, Stanza};
use muster_proto::store::{Query, Reply};
use muster_proto::xml::{self, Build, el};
use sha1::{Digest, Sha1};

/// XEP-0398.
pub struct AvatarConversion;

impl Feature for AvatarConversion {
    fn spec(&self) -> Spec {
        Spec::xep("XEP-0398", "1.0.0", "User Avatar to vCard-Based Avatars Conversion")
    }

    fn register(&self, hooks: &mut Hooks) {
        hooks.announce(AddressKind::Account, &["urn:xmpp:pep-vcard-conversion:0"]);
        hooks.filter(Filter::FromClient, add_hash);
        hooks.node(ns::AVATAR_METADATA, NodeHooks { changed: Some(changed), ..NodeHooks::default() });
    }
}

/// The picture that an account shows now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Avatar {
    /// The SHA-1 of the picture, which is also the name of its item.
    id: String,
    /// Such as `image/png`.
    kind: String,
}

/// The account's avatar, unless it lies on another server (XEP-0084 §4.2).
fn current(session: &Session) -> Option<Avatar> {
    let metadata = session.features.get::<Nodes>()?.get(ns::AVATAR_METADATA)?.last.as_ref()?;
    let metadata = xml::parse(metadata.as_bytes())?;
    let info = metadata.children().find(|info| info.name() == "info" && info.attr("url").is_none())?;
    let kind = info.attr("type").unwrap_or("image/png").to_owned();
    Some(Avatar { id: info.attr("id")?.to_owned(), kind })
}

fn photo_of(update: &Element) -> Option<Element> {
    update.get_child("photo", ns::VCARD_UPDATE).cloned()
}

/// Puts the hash into presence. A client that says by an empty `<photo/>` that it has no picture keeps that. In a room only
/// avatars that everybody may see are named.
fn add_hash(cx: &mut Cx<'_, '_>, stanza: &mut Stanza) -> Verdict {
    if stanza.kind != Kind::Presence(PresenceType::Available) {
        return Verdict::Pass;
    }
    let Some(avatar) = current(cx.session) else { return Verdict::Pass };
    let node = cx.session.features.get::<Nodes>().and_then(|nodes| nodes.get(ns::AVATAR_METADATA));
    let access = node.map(|node| node.config.access).unwrap_or_default();
    if access != Access::Open && (stanza.to.is_some() || access != Access::Presence) {
        return Verdict::Pass;
    }
    let children = stanza.children();
    let is_update = |child: &&Element| child.is("x", ns::VCARD_UPDATE);
    let photo = children.iter().find(is_update).and_then(photo_of).map(|photo| photo.text());
    if photo.is_some_and(|photo| photo.is_empty() || photo == avatar.id) {
        return Verdict::Pass;
    }
    if children.iter().any(|child| is_update(&child)) {
        stanza.set_children(children.iter().filter(|child| !is_update(child)));
    }
    let photo = el("photo", ns::VCARD_UPDATE).text_of(avatar.id);
    stanza.push(&el("x", ns::VCARD_UPDATE).child(photo));
    Verdict::Pass
}

/// The account has another avatar. The presence of its clients announces this to contacts that know only vCards
/// (XEP-0153 §3.2).
fn changed(session: &mut Session, env: &Env<'_>, out: &mut Out<Session>) {
    let now = current(session).map(|avatar| avatar.id).unwrap_or_default();
    let update = |presence: &Stanza| {
        let children = presence.children();
        let photo = children.iter().find(|child| child.is("x", ns::VCARD_UPDATE)).and_then(photo_of);
        let photo = photo.map(|photo| photo.text());
        // An empty element is the client's own word.
        if photo.as_deref().is_some_and(str::is_empty) || photo.unwrap_or_default() == now {
            return None;
        }
        let mut update = presence.clone();
        update.set_children(children.iter().filter(|child| !child.is("x", ns::VCARD_UPDATE)));
        Some(update)
    };
    let clients =
        session.available().filter(|client| client.presence.as_ref().is_some_and(|p| p.to.is_none()));
    let updates: Vec<_> =
        clients.filter_map(|client| Some((client.sid, update(client.presence.as_ref()?)?))).collect();
    for (sid, presence) in updates {
        session.repeat_presence(sid, presence, env, out);
    }
}

/// The avatar, if the sender of a request may see it.
pub fn visible_to(cx: &Cx<'_, '_>, iq: &Stanza) -> Option<Avatar> {
    let from = iq.from.as_ref()?;
    let is_readable = |node| pubsub::is_readable(cx, node, from);
    current(cx.session).filter(|_| is_readable(ns::AVATAR_METADATA) && is_readable(ns::AVATAR_DATA))
}

/// Inserts the avatar into a vCard, and continues with the vCard. The stored vCard does not change.
pub fn put_into(
    vcard: Element,
    avatar: Avatar,
    session: &Session,
    out: &mut Out<Session>,
    then: impl FnOnce(Element, &mut Out<Session>) + Send + 'static,
) {
    let (key, field) = pubsub::content(&session.address, ns::AVATAR_DATA, &avatar.id);
    out.ask(Query::Field(key, field), move |_, reply, _, out| {
        let Ok(Reply::Document(Some(data))) = reply else { return then(vcard, out) };
        let Some(data) = xml::parse(&data) else { return then(vcard, out) };
        let photo = el("PHOTO", ns::VCARD)
            .child(el("TYPE", ns::VCARD).text_of(avatar.kind))
            .child(el("BINVAL", ns::VCARD).text_of(data.text()));
        let others = vcard.children().filter(|child| child.name() != "PHOTO").cloned();
        then(el("vCard", ns::VCARD).children_of(others).child(photo), out);
    });
}

/// A client has saved a vCard: its picture becomes the avatar (XEP-0398 §3.2). An empty `<PHOTO/>` removes the avatar.
pub fn publish_from(vcard: &Element, session: &mut Session, env: &Env<'_>, out: &mut Out<Session>) {
    let Some(photo) = vcard.get_child("PHOTO", ns::VCARD) else { return };
    let text = |name| photo.get_child(name, ns::VCARD).map(Element::text);
    let base64: String = text("BINVAL").unwrap_or_default().split_ascii_whitespace().collect();
    let Ok(picture) = STANDARD.decode(&base64) else { return };
    let id = HEXLOWER.encode(&Sha1::digest(&picture));
    let before = current(session).map(|avatar| avatar.id);
    if picture.is_empty() && (before.is_none() || text("EXTVAL").is_some()) || before.as_ref() == Some(&id) {
        return;
    }
    let mut metadata = el("metadata", ns::AVATAR_METADATA);
    let config = || Config { access: Access::Open, ..Config::default() };
    let new = |node: &str, id: &str, content| Edit {
        node: node.to_owned(),
        config: config(),
        published: vec![(id.to_owned(), Some(content))],
        ..Edit::default()
    };
    if !picture.is_empty() {
        let kind = text("TYPE").filter(|kind| !kind.is_empty()).unwrap_or_else(|| "image/png".to_owned());
        let info = el("info", ns::AVATAR_METADATA).with("id", id.clone()).with("type", kind);
        metadata.append_child(info.with("bytes", picture.len().to_string()));
        let data = new(ns::AVATAR_DATA, &id, el("data", ns::AVATAR_DATA).text_of(base64));
        pubsub::edit(&mut Cx::of_account(session, env, out), data, |_, _, _, _| {});
    }
    let metadata = new(ns::AVATAR_METADATA, &id, metadata);
    // The vCard is saved, so the client is not told if there is no room for an avatar.
    pubsub::edit(&mut Cx::of_account(session, env, out), metadata, |_, _, _, _| {});
}

#[cfg(test)]
mod tests {
    use crate::testing::{Client, World};

    const DATA: &str = "aGVhcnQ=";
    const HASH: &str = "ef8201e13a29bcc30d4df6b11b34d56cdade2bbd";

    fn asks(world: &mut World, client: Client, iq: &str) -> String {
        world.says(client, iq);
        let heard = world.hears(client).into_iter().find(|stanza| stanza.is_answer()).expect("an answer");
        String::from_utf8(heard.to_xml()).unwrap()
    }

    fn publish(world: &mut World, client: Client, node: &str, content: &str) {
        let options = "<field var='pubsub#access_model'><value>open</value></field>";
        let options = format!(
            "<publish-options><x xmlns='jabber:x:data' type='submit'>{options}</x></publish-options>"
        );
        let item = format!("<publish node='{node}'><item id='{HASH}'>{content}</item></publish>");
        let pubsub = format!("<pubsub xmlns='http://jabber.org/protocol/pubsub'>{item}{options}</pubsub>");
        assert!(
            asks(world, client, &format!("<iq id='p' type='set'>{pubsub}</iq>")).contains("type='result'")
        );
    }

    #[test]
    fn published_avatars_appear_in_vcards() {
        let mut world = crate::testing::new_world();
        let juliet = world.enter("juliet@capulet.lit/balcony");
        let romeo = world.enter("romeo@montague.lit/orchard");
        publish(
            &mut world,
            juliet,
            "urn:xmpp:avatar:data",
            &format!("<data xmlns='urn:xmpp:avatar:data'>{DATA}</data>"),
        );
        let info = format!("<info id='{HASH}' type='image/png' bytes='5'/>");
        let metadata = format!("<metadata xmlns='urn:xmpp:avatar:metadata'>{info}</metadata>");
        publish(&mut world, juliet, "urn:xmpp:avatar:metadata", &metadata);
        let presence = world.session("juliet@capulet.lit").unwrap().resources[0].presence.clone().unwrap();
        assert!(String::from_utf8(presence.to_xml()).unwrap().contains(HASH), "it is told at once");
        world.says(juliet, "<presence to='romeo@montague.lit'><x xmlns='vcard-temp:x:update'/></presence>");
        let heard = world.hears_xml(romeo).pop().unwrap();
        assert!(
            heard.contains(&format!("<photo>{HASH}</photo>")) && heard.matches("<x ").count() == 1,
            "{heard}"
        );
        world.says(
            juliet,
            "<presence to='romeo@montague.lit'><x xmlns='vcard-temp:x:update'><photo/></x></presence>",
        );
        assert!(!world.hears_xml(romeo).pop().unwrap().contains(HASH), "the client says that it has none");
        let get = "<iq id='g' type='get' to='juliet@capulet.lit'><vCard xmlns='vcard-temp'/></iq>";
        assert!(asks(&mut world, romeo, get).contains(&format!("<BINVAL>{DATA}</BINVAL>")));
    }

    #[test]
    fn a_picture_in_a_vcard_becomes_the_avatar() {
        let mut world = crate::testing::new_world();
        let juliet = world.enter("juliet@capulet.lit/balcony");
        let set =
            |photo: &str| format!("<iq id='s' type='set'><vCard xmlns='vcard-temp'>{photo}</vCard></iq>");
        let photo = format!("<PHOTO><TYPE>image/png</TYPE><BINVAL>\n{DATA}</BINVAL></PHOTO>");
        assert!(asks(&mut world, juliet, &set(&photo)).contains("type='result'"));
        let get = |node: &str| {
            let items = format!("<items node='urn:xmpp:avatar:{node}'/>");
            format!(
                "<iq id='g' type='get'><pubsub xmlns='http://jabber.org/protocol/pubsub'>{items}</pubsub></iq>"
            )
        };
        let data = asks(&mut world, juliet, &get("data"));
        assert!(data.contains(&format!("id='{HASH}'")) && data.contains(DATA), "{data}");
        let metadata = asks(&mut world, juliet, &get("metadata"));
        assert!(metadata.contains("bytes='5'") && metadata.contains("type='image/png'"), "{metadata}");
        asks(&mut world, juliet, &set("<FN>Juliet</FN>"));
        assert!(asks(&mut world, juliet, &get("metadata")).contains("<info"), "other changes leave it");
        asks(&mut world, juliet, &set("<PHOTO/>"));
        assert!(!asks(&mut world, juliet, &get("metadata")).contains("<info"));
    }
}
