//! Private XML Storage (XEP-0049): a map of an account, one field for each kind of element,
//! for its owner only.

use jid::BareJid;
use minidom::Element;
use muster_proto::hooks::{AddressKind, Cx, Feature, Hooks, IqAnswer, Spec};
use muster_proto::machine::{Step, store_error};
use muster_proto::profile::PRIVATE;
use muster_proto::session::Session;
use muster_proto::stanza::{Condition, ErrorType, Stanza, StanzaError};
use muster_proto::store::Write;
use muster_proto::xml::{Build, el, writer};
use muster_proto::{codecs, ns};

use super::bookmarks;
use crate::is_own;

/// The maximum number of elements of one account. Together with the stanza size limit, it
/// limits the stored bytes.
const FIELDS_MAX: u64 = 64;

/// XEP-0049.
pub struct Private;

/// The number of fields that were written since the account was loaded.
#[derive(Clone, Debug, Default)]
struct FieldsWritten(u64);

fn written(session: &mut Session) -> &mut u64 {
    &mut session.transient().value::<FieldsWritten>().0
}

impl Feature for Private {
    fn spec(&self) -> Spec {
        Spec {
            name: "XEP-0049",
            version: "1.2",
            title: "Private XML Storage",
        }
    }

    fn register(&self, hooks: &mut Hooks) {
        hooks.announce(AddressKind::Host, &[ns::PRIVATE]);
        hooks.iq_get(AddressKind::Account, ns::PRIVATE, "query", |cx, iq| {
            read(cx, iq).into()
        });
        hooks.iq_set(AddressKind::Account, ns::PRIVATE, "query", |cx, iq| {
            write(cx, iq).into()
        });
    }
}

/// Only the owner of the account has access. Anonymous users have none.
fn may_use(cx: &Cx<'_, '_>, iq: &Stanza) -> Result<(), StanzaError> {
    match () {
        () if !is_own(cx, iq) => {
            Err(StanzaError::from(Condition::Forbidden).of_type(ErrorType::Cancel))
        }
        () if cx.session.anonymous => Err(Condition::NotAllowed.into()),
        () => Ok(()),
    }
}

fn read(cx: &mut Cx<'_, '_>, iq: &Stanza) -> Result<IqAnswer, StanzaError> {
    may_use(cx, iq)?;
    let query = iq
        .child("query", ns::PRIVATE)
        .ok_or(Condition::BadRequest)?;
    let mut children = query.children();
    let (Some(wanted), None) = (children.next(), children.next()) else {
        return Err(Condition::BadRequest.into());
    };
    if bookmarks::is_storage(wanted) {
        return Ok(bookmarks::read(cx, iq, |storage| {
            el("query", ns::PRIVATE).child(storage)
        }));
    }
    let empty = Element::bare(wanted.name(), wanted.ns());
    let name = field(wanted);
    let iq = iq.clone();
    let query = PRIVATE.raw().get(&cx.session.address, &name);
    cx.step
        .query(query, move |session, reply, step| match reply {
            Ok(stored) => step.route(result(&iq, &session.address, &name, stored, &empty)),
            Err(error) => step.refuse(&iq, store_error(&error)),
        });
    Ok(IqAnswer::Deferred)
}

/// The answer to a read of the field `name`. It has `empty` if the element is missing or damaged.
fn result(
    iq: &Stanza,
    account: &BareJid,
    name: &str,
    stored: Option<Vec<u8>>,
    empty: &Element,
) -> Stanza {
    iq.result_enclosing(&el("query", ns::PRIVATE), |inherited, out| {
        let Some(xml) = stored else {
            return writer::element(empty, inherited, out);
        };
        if codecs::write_element(&PRIVATE, account, name, &xml, inherited, out).is_none() {
            writer::element(empty, inherited, out);
        }
    })
}

fn write(cx: &mut Cx<'_, '_>, iq: &Stanza) -> Result<IqAnswer, StanzaError> {
    may_use(cx, iq)?;
    let query = iq
        .child("query", ns::PRIVATE)
        .ok_or(Condition::BadRequest)?;
    let mut children: Vec<&Element> = query.children().collect();
    if children.is_empty() || children.iter().any(|child| child.ns() == ns::PRIVATE) {
        return Err(Condition::NotAcceptable.into());
    }
    let storage = children
        .iter()
        .copied()
        .rfind(|child| bookmarks::is_storage(child))
        .cloned();
    children.retain(|child| !bookmarks::is_storage(child));
    if let (Some(storage), []) = (&storage, &children[..]) {
        return Ok(bookmarks::write(cx, iq, storage.clone(), None));
    }
    let writes = children
        .iter()
        .map(|child| PRIVATE.set(&cx.session.address, &field(child), child));
    let writes = writes.collect::<Vec<_>>();
    let first = field(children[0]);
    let iq = iq.clone();
    let before = *written(cx.session);
    cx.step.query(
        PRIVATE.count(&cx.session.address),
        move |session, reply, step| match reply {
            // The store answers in order, so this count does not include writes that
            // were requested later.
            Ok(count) if count + *written(session) - before + writes.len() as u64 <= FIELDS_MAX => {
                *written(session) += writes.len() as u64;
                store(writes, storage, iq, step);
            }
            // An account at its limit may still replace existing elements.
            Ok(_) if writes.len() == 1 => step.query(
                PRIVATE.contains(&session.address, &first),
                move |_, reply, step| match reply {
                    Ok(true) => store(writes, storage, iq, step),
                    Ok(_) => step.refuse(&iq, too_many()),
                    Err(error) => step.refuse(&iq, store_error(&error)),
                },
            ),
            Ok(_) => step.refuse(&iq, too_many()),
            Err(error) => step.refuse(&iq, store_error(&error)),
        },
    );
    Ok(IqAnswer::Deferred)
}

/// Stores elements, and then the bookmarks of the same request.
fn store(writes: Vec<Write>, storage: Option<Element>, iq: Stanza, step: &mut Step<'_, Session>) {
    step.store(writes, move |session, reply, step| match (reply, storage) {
        (Ok(_), None) => step.route(iq.result(None)),
        (Ok(_), Some(storage)) => {
            bookmarks::write(&mut Cx::of_account(session, step), &iq, storage, None);
        }
        (Err(error), _) => step.refuse(&iq, error),
    });
}

fn too_many() -> StanzaError {
    let text = format!("An account may store {FIELDS_MAX} kinds of element.");
    StanzaError::from(Condition::ResourceConstraint).text(text)
}

/// The field name of an element. It is unambiguous, because a namespace has no spaces.
pub(crate) fn field(element: &Element) -> String {
    format!("{} {}", element.name(), element.ns())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Client, World};

    fn asks(world: &mut World, client: Client, kind: &str, to: &str, content: &str) -> String {
        world.says(
            client,
            &format!("<iq id='x' type='{kind}'{to}><query xmlns='jabber:iq:private'>{content}</query></iq>"),
        );
        let mut answers = world.hears_xml(client);
        assert_eq!(answers.len(), 1, "{content} gets one answer");
        answers.remove(0)
    }

    #[test]
    fn a_stored_element_is_read_back() {
        let mut world = crate::testing::new_world();
        let hamlet = world.enter("hamlet@capulet.lit/denmark");
        let empty = "<query xmlns='jabber:iq:private'><exodus xmlns='exodus:prefs'/></query></iq>";
        let asked = "<exodus xmlns='exodus:prefs'/>";
        assert!(asks(&mut world, hamlet, "get", "", asked).ends_with(empty));
        let content = "<exodus xmlns='exodus:prefs'><nick>Hamlet</nick></exodus>";
        assert!(asks(&mut world, hamlet, "set", "", content).contains("type='result'"));
        assert!(asks(&mut world, hamlet, "get", "", asked).contains(content));
        assert!(
            asks(&mut world, hamlet, "get", "", "<exodus xmlns='other'/>")
                .contains("<exodus xmlns='other'/>")
        );
    }

    #[test]
    fn only_the_user_can_read_it() {
        let mut world = crate::testing::new_world();
        world.account("hamlet@capulet.lit");
        let macbeth = world.enter("macbeth@capulet.lit/castle");
        for kind in ["get", "set"] {
            let heard = asks(
                &mut world,
                macbeth,
                kind,
                " to='hamlet@capulet.lit'",
                "<a xmlns='b'/>",
            );
            assert!(heard.contains("<forbidden"), "{heard}");
        }
    }

    #[test]
    fn malformed_requests_are_refused() {
        let mut world = crate::testing::new_world();
        let hamlet = world.enter("hamlet@capulet.lit/denmark");
        assert!(asks(&mut world, hamlet, "get", "", "").contains("<bad-request"));
        assert!(
            asks(
                &mut world,
                hamlet,
                "get",
                "",
                "<a xmlns='a'/><b xmlns='b'/>"
            )
            .contains("<bad-request")
        );
        assert!(asks(&mut world, hamlet, "set", "", "").contains("<not-acceptable"));
        assert!(asks(&mut world, hamlet, "set", "", "<a/>").contains("<not-acceptable"));
    }

    #[test]
    fn the_limit_holds_for_concurrent_writes() {
        let mut world = crate::testing::new_world();
        let hamlet = world.enter("hamlet@capulet.lit/denmark");
        let fields = |first: u64, count: u64| -> String {
            (first..first + count)
                .map(|number| format!("<a xmlns='urn:{number}'/>"))
                .collect()
        };
        world.store_waits();
        for number in 0..10 {
            let fields = fields(number * 30, 30);
            world.says(
                hamlet,
                &format!(
                    "<iq id='{number}' type='set'><query xmlns='jabber:iq:private'>{fields}</query></iq>"
                ),
            );
        }
        world.store_answers();
        let taken = world
            .hears_xml(hamlet)
            .iter()
            .filter(|answer| answer.contains("type='result'"))
            .count();
        assert_eq!(taken, 2, "of ten times 30, twice fits into {FIELDS_MAX}");
    }

    #[test]
    fn a_full_storage_refuses_new_elements_but_replaces_existing_ones() {
        let mut world = crate::testing::new_world();
        let hamlet = world.enter("hamlet@capulet.lit/denmark");
        for number in 0..FIELDS_MAX {
            let heard = asks(
                &mut world,
                hamlet,
                "set",
                "",
                &format!("<a xmlns='urn:{number}'/>"),
            );
            assert!(heard.contains("type='result'"), "{heard}");
        }
        assert!(
            asks(&mut world, hamlet, "set", "", "<a xmlns='urn:more'/>")
                .contains("<resource-constraint")
        );
        assert!(
            asks(&mut world, hamlet, "set", "", "<a xmlns='urn:1'>new</a>")
                .contains("type='result'")
        );
    }
}
