//! Push Notifications (XEP-0357): the server wakes a phone through the server of its app.
//!
//! The owner of the account sends one notification for each message that the user should see now. It does so if the
//! client of the app is inactive, has lost its connection, or is gone. A notification contains neither the text nor the
//! sender of the message.

use jid::Jid;
use minidom::Element;
use muster_proto::accounts::Revocation;
use muster_proto::classify::{Wake, classify};
use muster_proto::form::{Field, Form, FormKind};
use muster_proto::hooks::{
    AddressKind, Answer, Cx, Event, Feature, Filter, HookPoint, Hooks, Spec, State, Verdict,
};
use muster_proto::ns;
use muster_proto::session::strangers::Relation;
use muster_proto::session::{Resource, Session};
use muster_proto::stanza::{Condition, IqType, Kind, MessageType, Stanza, StanzaError};
use muster_proto::xml::{self, Build, el};
use serde::{Deserialize, Serialize};

use super::client_state;
use crate::is_own;

/// Apps that one account may have. A new one takes the place of the oldest.
const APPS_MAX: usize = 16;
/// Bytes of an app's publish options.
const OPTIONS_BYTES_MAX: usize = 4_096;
/// Bytes of the name of an app's node.
const NODE_BYTES_MAX: usize = 1_024;
/// Errors in a row that may pass before an app is disabled.
const FAILURES_MAX: u32 = 10;
/// The prefix of the ids of notifications.
const ID: &str = "push-";

/// XEP-0357.
pub struct Push;

/// An app that wants notifications.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct App {
    /// Its number in the account.
    number: u64,
    /// The server of the app.
    service: Jid,
    node: Option<String>,
    /// The form that each notification carries, as XML.
    options: Option<String>,
    /// Errors since the last notification that worked.
    #[serde(default)]
    failures: u32,
    /// The resource of the client that registered the app last.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    resource: Option<String>,
}

/// The apps of an account, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Apps(Vec<App>);

/// A change of the registered apps of an account.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Change {
    /// This one wants notifications.
    Enable(App),
    /// Those of this service and node do not want any more; of each node, if none is named.
    Disable(Jid, Option<String>),
    /// The app of that number has failed so many times.
    Failed(u64, u32),
    /// The clients of the apps with these numbers have lost their access.
    Revoke(Vec<u64>),
}

impl State for Apps {
    type Change = Change;
    const NAME: &'static str = "push";

    fn apply(&mut self, change: Change) {
        match change {
            Change::Enable(app) => {
                self.0.retain(|known| known.number != app.number);
                self.0.push(app);
                self.0.drain(..self.0.len().saturating_sub(APPS_MAX));
            }
            Change::Disable(service, node) => {
                self.0.retain(|app| app.service != service || node.is_some() && app.node != node);
            }
            Change::Revoke(numbers) => self.0.retain(|app| !numbers.contains(&app.number)),
            Change::Failed(number, failures) => {
                self.0.iter_mut().filter(|app| app.number == number).for_each(|app| app.failures = failures);
                self.0.retain(|app| app.failures < FAILURES_MAX);
            }
        }
    }
}

/// The app that a client belongs to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientApp(Option<u64>);

impl State for ClientApp {
    type Change = u64;
    const NAME: &'static str = "push-client";

    fn apply(&mut self, number: u64) {
        self.0 = Some(number);
    }
}

impl Feature for Push {
    fn spec(&self) -> Spec {
        Spec::xep("XEP-0357", "0.4.1", "Push Notifications")
    }

    fn register(&self, hooks: &mut Hooks) {
        hooks.announce(AddressKind::Account, &[ns::PUSH]);
        hooks.state::<Apps>();
        hooks.state::<ClientApp>();
        hooks.iq_set(AddressKind::Account, ns::PUSH, "enable", |cx, iq| enable(cx, iq).into());
        hooks.iq_set(AddressKind::Account, ns::PUSH, "disable", |cx, iq| disable(cx, iq).into());
        hooks.on(HookPoint::Delivered, |cx, event| match *event {
            Event::Delivered(message, served) if !served.is_empty() => arrived(cx, message, served),
            _ => {}
        });
        hooks.on(HookPoint::Revoked, |cx, event| {
            let Event::Revoked(revocation) = event else { return };
            revoke(cx, revocation);
        });
        hooks.on(HookPoint::Kept, |cx, event| {
            let Event::Kept(message, _) = *event else { return };
            arrived(cx, message, &[]);
        });
        hooks.on(HookPoint::Detached, |cx, _| detached(cx));
        hooks.filter(Filter::ToAccount, answered);
    }
}

/// §5.
fn enable(cx: &mut Cx<'_, '_>, iq: &Stanza) -> Result<Answer, StanzaError> {
    let (enable, service) = request(cx, iq, "enable")?;
    let node = enable.attr("node").map(ToOwned::to_owned);
    let options = enable.get_child("x", ns::DATA).map(String::from);
    if cx.session.is_own(&service)
        || node.as_ref().is_some_and(|node| node.len() > NODE_BYTES_MAX)
        || options.as_ref().is_some_and(|options| options.len() > OPTIONS_BYTES_MAX)
    {
        return Err(Condition::NotAcceptable.text("This server cannot send notifications there."));
    }
    let apps = cx.session.features.get::<Apps>();
    let known =
        apps.and_then(|apps| apps.0.iter().find(|app| app.service == service && app.node == node)).cloned();
    let number = known.as_ref().map_or(cx.env.random, |app| app.number);
    if let Some(sid) = cx.sid {
        cx.change_client::<ClientApp>(sid, &number);
    }
    let resource = iq.from.as_ref().and_then(|from| from.resource()).map(|name| name.to_string());
    let app = App { number, service, node, options, failures: 0, resource };
    // Most clients say this at each login.
    if known.as_ref() == Some(&app) {
        return Ok(Answer::Result(None));
    }
    save(cx, iq, &Change::Enable(app));
    Ok(Answer::Later)
}

/// §6.
fn disable(cx: &mut Cx<'_, '_>, iq: &Stanza) -> Result<Answer, StanzaError> {
    let (disable, service) = request(cx, iq, "disable")?;
    save(cx, iq, &Change::Disable(service, disable.attr("node").map(ToOwned::to_owned)));
    Ok(Answer::Later)
}

/// Removes the apps of clients that have lost their access.
fn revoke(cx: &mut Cx<'_, '_>, revocation: &Revocation) {
    let is_revoked = |app: &&App| match client_of(cx.session, app.number) {
        Some(client) => revocation.ends(client),
        None => revocation.covers(app.resource.as_deref()),
    };
    let apps = cx.session.features.get::<Apps>().into_iter().flat_map(|apps| &apps.0);
    let change = Change::Revoke(apps.filter(is_revoked).map(|app| app.number).collect());
    cx.persist::<Apps>(&change);
}

/// A request by the user, and the service that it names.
fn request(cx: &Cx<'_, '_>, iq: &Stanza, name: &str) -> Result<(Element, Jid), StanzaError> {
    if !is_own(cx, iq) {
        return Err(Condition::Forbidden.into());
    }
    let request = iq.child(name, ns::PUSH).ok_or(Condition::BadRequest)?;
    let service = Jid::new(request.attr("jid").ok_or(Condition::BadRequest)?)?;
    Ok((request, service))
}

fn save(cx: &mut Cx<'_, '_>, iq: &Stanza, change: &Change) {
    let iq = iq.clone();
    cx.save::<Apps>(change, move |_, saved, _, out| match saved {
        Ok(()) => out.route(iq.result(None)),
        Err(error) => out.refuse(&iq, error),
    });
}

/// A new message has come to the account. These clients got it, or it waits for the user.
fn arrived(cx: &mut Cx<'_, '_>, message: &Stanza, served: &[u64]) {
    let Some(apps) = cx.session.features.get::<Apps>() else { return };
    if !is_news(message, cx.session) {
        return;
    }
    let is_for_one = message.kind == Kind::Message(MessageType::Groupchat);
    let needs_push = |app: &&App| match client_of(cx.session, app.number) {
        Some(client) => is_asleep(client) && (!is_for_one || served.contains(&client.sid)),
        None => !is_for_one,
    };
    let apps: Vec<_> = apps.0.iter().filter(needs_push).cloned().collect();
    apps.iter().for_each(|app| notify(cx, app, 1, cx.session.relation(message.from.as_ref())));
}

/// A client has lost its connection, perhaps before it received its unacknowledged stanzas.
fn detached(cx: &mut Cx<'_, '_>) {
    let Some(client) = cx.sid.and_then(|sid| cx.session.resource(sid)) else { return };
    let Some(ClientApp(Some(number))) = client.features.get::<ClientApp>() else { return };
    let apps = cx.session.features.get::<Apps>();
    let app = apps.and_then(|apps| apps.0.iter().find(|app| app.number == *number)).cloned();
    // An inactive client was notified of each message.
    let (Some(app), Some(managed), false) = (app, &client.managed, client_state::is_inactive(client)) else {
        return;
    };
    let lost = managed.queue.iter().filter(|queued| is_news(&queued.stanza, cx.session)).count();
    if lost > 0 {
        notify(cx, &app, lost, Relation::Contact);
    }
}

/// Whether the stanza needs a notification.
fn is_news(stanza: &Stanza, session: &Session) -> bool {
    classify(stanza).wake(session) != Wake::No
}

fn client_of(session: &Session, number: u64) -> Option<&Resource> {
    session
        .resources
        .iter()
        .find(|client| client.features.get::<ClientApp>() == Some(&ClientApp(Some(number))))
}

fn is_asleep(client: &Resource) -> bool {
    client_state::is_inactive(client) || client.managed.as_ref().is_some_and(|managed| !managed.is_attached())
}

/// §7.
fn notify(cx: &mut Cx<'_, '_>, app: &App, messages: usize, sender: Relation) {
    if !cx.session.may_notify(sender, cx.env) {
        return;
    }
    let summary = Form::new(FormKind::Submit, ns::PUSH_SUMMARY)
        .field(Field::text("message-count").value(messages.to_string()))
        // Some apps show nothing if there is no text.
        .field(Field::text("last-message-body").value("New message"));
    let notification = el("notification", ns::PUSH).child(summary.to_element());
    let publish = el("publish", ns::PUBSUB)
        .with_some("node", app.node.as_ref())
        .child(el("item", ns::PUBSUB).child(notification));
    let options = app.options.as_ref().and_then(|options| xml::parse(options.as_bytes()));
    let options = options.map(|options| el("publish-options", ns::PUBSUB).child(options));
    let pubsub = el("pubsub", ns::PUBSUB).child(publish).children_of(options);
    let id = format!("{ID}{:x}-{:x}", app.number, cx.env.random);
    let iq = Stanza::iq(IqType::Set, &id, Some(&pubsub)).with_from(cx.session.address.clone());
    cx.out.route(iq.with_to(app.service.clone()));
}

/// §8: an app is disabled when its server refuses a notification, or cannot be reached many times in a row.
fn answered(cx: &mut Cx<'_, '_>, answer: &mut Stanza) -> Verdict {
    let Kind::Iq(kind @ (IqType::Result | IqType::Error)) = answer.kind else { return Verdict::Pass };
    let number = answer.id.as_deref().and_then(|id| id.strip_prefix(ID)?.split('-').next());
    let number = number.and_then(|number| u64::from_str_radix(number, 16).ok());
    let apps = cx.session.features.get::<Apps>();
    let app = apps.and_then(|apps| {
        apps.0.iter().find(|app| Some(app.number) == number && answer.from.as_ref() == Some(&app.service))
    });
    let Some(app) = app else { return Verdict::Pass };
    let failures = match kind {
        IqType::Result => 0,
        // This server gives that error itself while its store is unavailable, so it says nothing about the app.
        _ if is_overload(answer) => app.failures,
        _ if is_temporary(answer) => app.failures + 1,
        _ => FAILURES_MAX,
    };
    if failures != app.failures {
        cx.persist::<Apps>(&Change::Failed(app.number, failures));
    }
    Verdict::Drop
}

fn is_overload(answer: &Stanza) -> bool {
    answer.child("error", ns::CLIENT).is_some_and(|error| error.has_child("resource-constraint", ns::STANZAS))
}

/// Whether the same notification may work later.
fn is_temporary(answer: &Stanza) -> bool {
    let Some(error) = answer.child("error", ns::CLIENT) else { return false };
    let is_away = |condition: &str| error.has_child(condition, ns::STANZAS);
    error.attr("type") == Some("wait")
        || is_away("remote-server-not-found")
        || is_away("remote-server-timeout")
}

#[cfg(test)]
mod tests;
