//! vCards (XEP-0054): one XML document per account, which its owner writes and everybody may read.

use bytes::Bytes;
use minidom::Element;
use muster_proto::hooks::{AddressKind, Answer, Cx, Feature, Hooks, Spec};
use muster_proto::machine::{Out, store_error};
use muster_proto::ns;
use muster_proto::session::Session;
use muster_proto::stanza::{Condition, Facts, Payload, Stanza, StanzaError};
use muster_proto::store::{Key, Query, Reply, Write, collection};
use muster_proto::xml::{self, writer};

use super::{avatars, vcard4};
use crate::is_own;
use crate::server::user_search;

/// XEP-0054.
pub struct Vcard;

impl Feature for Vcard {
    fn spec(&self) -> Spec {
        Spec { name: "XEP-0054", version: "1.3.0", title: "vcard-temp" }
    }

    fn register(&self, hooks: &mut Hooks) {
        hooks.announce(AddressKind::Host, &[ns::VCARD]);
        hooks.announce(AddressKind::Account, &[ns::VCARD]);
        hooks.iq_get(AddressKind::Account, ns::VCARD, "vCard", read);
        hooks.iq_set(AddressKind::Account, ns::VCARD, "vCard", |cx, iq| write(cx, iq).into());
    }
}

fn read(cx: &mut Cx<'_, '_>, iq: &Stanza) -> Answer {
    // Whether the account has no vCard or does not exist looks the same to others (§3.3).
    let none = if is_own(cx, iq) { Condition::ItemNotFound } else { Condition::ServiceUnavailable };
    let key = Key::new(collection::VCARD, cx.session.address.as_str());
    let (asked, avatar) = (iq.clone(), avatars::visible_to(cx, iq));
    vcard4::read(cx, iq, move |_, vcard4, _, out| {
        out.ask(Query::Document(key), move |session, reply, _, out| {
            let stored = match reply {
                Ok(Reply::Document(stored)) => stored,
                Ok(_) => None,
                Err(error) => return out.refuse(&asked, store_error(&error)),
            };
            if vcard4.is_none() && avatar.is_none() {
                return match stored {
                    Some(stored) => out.route(result(&asked, stored.into())),
                    None => out.refuse(&asked, none),
                };
            }
            let stored = stored.and_then(|stored| xml::parse(&stored));
            let vcard = match vcard4 {
                Some(vcard4) => vcard4::merge(stored, &vcard4),
                None => stored.unwrap_or_else(|| xml::el("vCard", ns::VCARD)),
            };
            let answer = move |vcard: Element, out: &mut Out<Session>| out.route(asked.result(Some(&vcard)));
            match avatar {
                Some(avatar) => avatars::put_into(vcard, avatar, session, out, answer),
                None => answer(vcard, out),
            }
        });
    });
    Answer::Later
}

/// The stored document is spliced into the answer: it need not be parsed again.
pub(crate) fn result(iq: &Stanza, stored: Bytes) -> Stanza {
    let mut result = iq.result(None);
    result.inner = stored;
    result.facts = Facts::OTHER;
    result.payload = Some(Payload { ns: ns::VCARD.into(), name: "vCard".into() });
    result
}

fn write(cx: &mut Cx<'_, '_>, iq: &Stanza) -> Result<Answer, StanzaError> {
    if !is_own(cx, iq) {
        return Err(Condition::Forbidden.into());
    }
    if cx.session.anonymous {
        return Err(Condition::NotAllowed.into());
    }
    let vcard = iq.child("vCard", ns::VCARD).ok_or(Condition::BadRequest)?;
    let mut bytes = Vec::with_capacity(iq.inner.len() + 64);
    writer::element(&vcard, "", &mut bytes);
    let most = cx.env.options.limits.vcard_bytes_max;
    if bytes.len() > most {
        let text = format!("A vCard may have {most} bytes, this one has {}.", bytes.len());
        return Err(StanzaError::from(Condition::PolicyViolation).text(text));
    }
    let key = Key::new(collection::VCARD, cx.session.address.as_str());
    let iq = iq.clone();
    let domain = cx.env.options.domain(cx.session.address.domain().as_str());
    let listing = user_search::listing(cx.session, &vcard, domain);
    let writes = [Write::Put(key, bytes)].into_iter().chain(listing).collect();
    cx.out.store(writes, move |session, reply, env, out| match reply {
        Ok(_) => {
            out.route(iq.result(None));
            avatars::publish_from(&vcard, session, env, out);
            vcard4::publish_from(&vcard, session, env, out);
        }
        Err(error) => out.refuse(&iq, store_error(&error)),
    });
    Ok(Answer::Later)
}

#[cfg(test)]
mod tests {
    use crate::testing::{Client, World};

    fn asks(world: &mut World, client: Client, iq: &str) -> String {
        world.says(client, iq);
        let mut answers = world.hears_xml(client);
        assert_eq!(answers.len(), 1, "{iq} gets one answer");
        answers.remove(0)
    }

    const SET: &str = "<iq id='s' type='set'><vCard xmlns='vcard-temp'><FN>Juliet &amp; co</FN></vCard></iq>";
    const GET: &str = "<iq id='g' type='get'><vCard xmlns='vcard-temp'/></iq>";

    #[test]
    fn all_stores_of_a_file_read_each_others_writes() {
        let mut world = crate::testing::new_world();
        let juliet = world.enter("juliet@capulet.lit/balcony");
        assert!(asks(&mut world, juliet, GET).contains("item-not-found"));
        assert!(asks(&mut world, juliet, SET).contains("type='result'"));
        let card = "<vCard xmlns='vcard-temp'><FN>Juliet &amp; co</FN></vCard></iq>";
        assert!(asks(&mut world, juliet, GET).ends_with(card));

        let romeo = world.enter("romeo@montague.lit/orchard");
        let heard = asks(&mut world, romeo, &GET.replace("<iq", "<iq to='juliet@capulet.lit'"));
        assert!(heard.contains("from='juliet@capulet.lit'") && heard.ends_with(card), "{heard}");
    }

    #[test]
    fn no_vcard_and_no_account_look_the_same() {
        let mut world = crate::testing::new_world();
        world.account("juliet@capulet.lit");
        let romeo = world.enter("romeo@montague.lit/orchard");
        for name in ["juliet", "nobody"] {
            let heard = asks(&mut world, romeo, &GET.replace("<iq", &format!("<iq to='{name}@capulet.lit'")));
            assert!(heard.contains("type='cancel'><service-unavailable"), "{heard}");
        }
    }

    #[test]
    fn private_storage_is_limited_and_only_for_its_user() {
        let mut world = crate::testing::new_world();
        world.account("juliet@capulet.lit");
        let romeo = world.enter("romeo@montague.lit/orchard");
        let heard = asks(&mut world, romeo, &SET.replace("<iq", "<iq to='juliet@capulet.lit'"));
        assert!(heard.contains("<forbidden"), "{heard}");
        world.options.limits.vcard_bytes_max = 20;
        assert!(asks(&mut world, romeo, SET).contains("<policy-violation"));
        world.options.limits.vcard_bytes_max = 20_000;
        world.store.away = true;
        assert!(asks(&mut world, romeo, SET).contains("type='wait'"));
    }
}
