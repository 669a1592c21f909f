//! Blocking Command Reports (XEP-0377): a user who blocks an address can report the reason to
//! the administrators.
//!
//! If the user agrees (`<report-origin/>`, §5), the server of the reported address gets the report
//! as well, without the user's name: a message from this domain to the contact address for abuse
//! (XEP-0157). Reports from other servers are such messages, too. Sent to a domain of ours, they
//! reach its administrators.

use std::time::Duration;

use jid::Jid;
use minidom::Element;
use muster_proto::form::Form;
use muster_proto::hooks::{
    AddressKind, Feature, FeatureChange, Hooks, Responder, Spec, State, Verdict,
};
use muster_proto::host::Host;
use muster_proto::machine::{Machine, Step, Timestamp};
use muster_proto::registries::Registries;
use muster_proto::rules::{Traffic, TrafficKind};
use muster_proto::session::{Change, Session};
use muster_proto::stanza::{Condition, ErrorType, IqType, Kind, MessageType, Stanza};
use muster_proto::store::{FieldRange, table};
use muster_proto::token_bucket::Rate;
use muster_proto::upload::day;
use muster_proto::xml::{Build, el};
use muster_proto::{author, ns};
use serde::{Deserialize, Serialize};

/// The maximum number of reports of one account in a day.
const REPORTS_MAX: u32 = 20;
/// The maximum length of a report's text, in characters.
const TEXT_CHARS_MAX: usize = 2_000;
/// Reports that one remote domain may send.
const REMOTE_DOMAIN_RATE: Rate = Rate {
    tokens: 20,
    period: Duration::from_secs(3_600),
};
/// Reports that one local domain exchanges with all other servers, in each direction.
const LOCAL_DOMAIN_RATE: Rate = Rate {
    tokens: 200,
    ..REMOTE_DOMAIN_RATE
};
/// The open reports that a domain keeps from its users, and also from other servers. Older ones
/// remain only as messages.
const STORED_MAX: usize = 500;

table! {
    /// The open reports of a domain. A newer report has a smaller id.
    pub REPORTS: Map<str, Report> = "abuse-reports", Codec::JSON,
    owner: Domain, removal: Keep, moved: No, readers: None, damaged: Skip
}

/// A report that no administrator has closed.
#[derive(Debug, Serialize, Deserialize)]
pub struct Report {
    /// The time of its arrival.
    pub at: Timestamp,
    /// An account of the domain, or another server.
    pub reporter: String,
    /// The address that the report is about.
    pub reported: String,
    /// `spam`, `abuse` or `unknown`.
    pub reason: String,
    /// The comments of the reporter.
    pub text: String,
}

/// XEP-0377.
pub struct Reports;

/// How many reports the account has sent on its last day with reports.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReportCount {
    /// Days since 1970.
    day: u64,
    count: u32,
}

impl State for ReportCount {
    type Change = Self;
    const NAME: &'static str = "reports";

    fn apply(&mut self, sent: Self) {
        *self = sent;
    }
}

impl Feature for Reports {
    fn spec(&self) -> Spec {
        Spec::xep("XEP-0377", "0.4.1", "Blocking Command Reports")
    }

    fn register(&self, hooks: &mut Hooks) {
        hooks.announce(AddressKind::Host, &[ns::REPORTING]);
        hooks.announce(AddressKind::Account, &[ns::REPORTING]);
        hooks.state::<ReportCount>();
        hooks.filter_external(|env, budgets, message| {
            if report_in(message).is_none() || budgets.take("reports", &REMOTE_DOMAIN_RATE, env.now)
            {
                return Verdict::Pass;
            }
            let text = "Your server has sent too many reports. Please try again in an hour.";
            Verdict::Refuse(
                Condition::ResourceConstraint
                    .text(text)
                    .of_type(ErrorType::Wait),
            )
        });
        hooks.host_filter(|cx, message| {
            let is_read = cx.address_kind == AddressKind::Host
                && message.kind != Kind::Message(MessageType::Headline);
            let Some(report) = report_in(message).filter(|_| is_read) else {
                return Verdict::Pass;
            };
            on_report(cx.session, message, report, cx.step);
            Verdict::Drop
        });
    }
}

/// The report in a message to a domain, if it has one.
fn report_in(message: &Stanza) -> Option<Element> {
    let is_for_domain = message.to.as_ref().is_some_and(|to| to.node().is_none());
    let is_message = matches!(message.kind, Kind::Message(kind) if kind != MessageType::Error);
    (is_for_domain && is_message)
        .then(|| message.child("report", ns::REPORTING))
        .flatten()
}

/// Sends the reports of a `<block/>` to the administrators of the user's domain.
pub(crate) fn notify_admins(session: &mut Session, block: &Element, step: &mut Step<'_, Session>) {
    for item in block.children() {
        let Some(report) = item.get_child("report", ns::REPORTING) else {
            continue;
        };
        let today = day(step.date);
        let sent = session
            .features
            .get::<ReportCount>()
            .copied()
            .filter(|sent| sent.day == today)
            .unwrap_or_default();
        if sent.count >= REPORTS_MAX {
            return;
        }
        let sent = ReportCount {
            day: today,
            count: sent.count + 1,
        };
        session.commit(
            Change::Feature(FeatureChange::new::<ReportCount>(&sent)),
            step,
        );
        let id = format!("report-{:x}-{}", step.random, sent.count);
        let reported = item.attr("jid").unwrap_or_default();
        let intro = format!(
            "{} has blocked {reported} and reports this address",
            session.address
        );
        let message = message(session, &id, &intro, reported, report);
        store(session, &id, &session.address, reported, report, step);
        to_admins(session, message, &session.address, step);
        let is_elsewhere = Jid::new(reported).is_ok_and(|jid| {
            jid.domain() != session.address.domain() && !session.is_isolated_from(&jid, step)
        });
        if is_elsewhere && report.has_child("report-origin", ns::REPORTING) {
            // The domain forwards the report, so that the receiver does not learn
            // the reporting user.
            let own = Stanza::message(MessageType::Normal)
                .with_id(&id)
                .with(report)
                .with(&address(reported));
            step.route(
                own.with_from(session.address.clone())
                    .with_to(session.address.to_domain()),
            );
        }
    }
}

/// A report has arrived at a local domain: from a local account about a remote address, or from
/// another server about a local account.
fn on_report(domain: &mut Host, message: &Stanza, report: Element, step: &mut Step<'_, Host>) {
    let reported = message
        .child("jid", ns::JID)
        .and_then(|jid| Jid::new(jid.text().trim()).ok());
    let (Some(from), Some(reported)) = (&message.from, reported) else {
        let text = "A report names an address in a <jid/> element of the namespace urn:xmpp:jid:0.";
        return step.refuse(message, Condition::BadRequest.text(text));
    };
    let is_ours = |jid: &Jid| jid.domain() == domain.address.domain();
    let budget = if is_ours(from) {
        "own-reports"
    } else {
        "reports"
    };
    let is_forbidden = Traffic::new(TrafficKind::Message, from, &reported.to_domain())
        .decide(step.options)
        .stops();
    match (is_ours(from), is_ours(&reported)) {
        _ if !domain.budgets.take(budget, &LOCAL_DOMAIN_RATE, step.now) => {
            let text = "This server has got too many reports. Please try again in an hour.";
            step.refuse(
                message,
                Condition::ResourceConstraint
                    .text(text)
                    .of_type(ErrorType::Wait),
            );
        }
        (true, false) if is_forbidden => {
            step.refuse(
                message,
                Condition::PolicyViolation.text("A rule excludes reports to that server."),
            );
        }
        (true, false) => forward_to_origin(domain, reported, report, step),
        (false, true) => {
            let id = format!("report-{:x}", step.random);
            let intro = format!("The server {} reports {reported}", from.domain());
            let told = self::message(domain, &id, &intro, reported.as_str(), &report);
            store(
                domain,
                &id,
                &from.to_domain(),
                reported.as_str(),
                &report,
                step,
            );
            to_admins(domain, told, from, step);
        }
        _ => step.refuse(
            message,
            Condition::ItemNotFound.text("The reported address is not at this server."),
        ),
    }
}

/// Sends a report to the domain of the reported address. A remote domain must announce a contact
/// address for abuse.
fn forward_to_origin(domain: &mut Host, reported: Jid, report: Element, step: &mut Step<'_, Host>) {
    let id = format!("report-{:x}", step.random);
    let intro = format!(
        "A user of {} has blocked {reported} and reports this address",
        domain.address
    );
    let message = message(domain, &id, &intro, reported.as_str(), &report);
    let to: Jid = reported.to_domain().into();
    if step.options.domain(to.domain().as_str()).is_some() {
        return step.route(message.with_to(to));
    }
    let ask = el("query", ns::DISCO_INFO);
    domain.request(IqType::Get, to, &ask, step, move |_, answer, step| {
        let info = answer.and_then(|answer| answer.child("query", ns::DISCO_INFO));
        if let Some(contact) = info.and_then(|info| abuse_contact(&info, step.options)) {
            step.route(message.with_to(contact));
        }
    });
}

/// The contact address for abuse that a server announces. Local addresses are ignored, so a remote
/// server cannot cause messages to them.
fn abuse_contact(info: &Element, registries: &Registries) -> Option<Jid> {
    let forms = info.children().filter_map(|form| Form::parse(form).ok());
    let form = forms
        .into_iter()
        .find(|form| form.form_type() == Some(ns::SERVER_INFO))?;
    let addresses = form
        .values("abuse-addresses")?
        .iter()
        .filter_map(|uri| uri.strip_prefix("xmpp:"));
    let mut jids = addresses.filter_map(|address| Jid::new(address.split('?').next()?).ok());
    jids.find(|jid| registries.host(jid.domain().as_str()).is_none())
}

fn to_admins<M: Responder>(
    sender: &M,
    mut message: Stanza,
    reporter: &Jid,
    step: &mut Step<'_, M>,
) {
    author::add(&mut message, reporter);
    let Some(domain) = step.options.domain(sender.address().domain().as_str()) else {
        return;
    };
    for admin in step.options.administrators(&domain) {
        step.route(message.clone().with_to(admin));
    }
}

/// Stores a report for the dashboard. Reports of other servers cannot displace those of users.
fn store<M: Responder>(
    sender: &M,
    id: &str,
    reporter: &Jid,
    reported: &str,
    report: &Element,
    step: &mut Step<'_, M>,
) {
    let Ok(reported) = Jid::new(reported) else {
        return;
    };
    let origin = if reporter.node().is_some() {
        "user"
    } else {
        "server"
    };
    let domain = sender.address().domain().to_string();
    let id = format!("{:016x}-{id}-{origin}", !step.date.0);
    let stored = Report {
        at: step.date,
        reporter: reporter.to_string(),
        reported: reported.to_string(),
        reason: reason(report).unwrap_or("unknown").to_owned(),
        text: comments(report)
            .trim_start()
            .chars()
            .take(TEXT_CHARS_MAX)
            .collect(),
    };
    step.persist(vec![REPORTS.set(&domain, &id, &stored)]);
    let ids = REPORTS.names(
        &domain,
        FieldRange {
            limit: 4 * STORED_MAX,
            ..FieldRange::default()
        },
    );
    step.query(ids, move |_, ids, step| {
        // After a failure, the next report removes the excess.
        let excess = ids
            .iter()
            .flatten()
            .filter(|id| id.ends_with(origin))
            .skip(STORED_MAX);
        let removals: Vec<_> = excess.map(|id| REPORTS.remove(&domain, id)).collect();
        if !removals.is_empty() {
            step.persist(removals);
        }
    });
}

fn address(jid: &str) -> Element {
    el("jid", ns::JID).text_of(jid)
}

/// A message of the domain with a report, for people and for programs.
fn message(
    sender: &impl Responder,
    id: &str,
    intro: &str,
    reported: &str,
    report: &Element,
) -> Stanza {
    let body = Element::builder("body", ns::CLIENT)
        .append(text(intro, report))
        .build();
    let message = Stanza::message(MessageType::Normal)
        .with_from(sender.address().to_domain())
        .with_id(id);
    message.with(&body).with(report).with(&address(reported))
}

fn text(intro: &str, report: &Element) -> String {
    let reason = reason(report).map_or("without a known reason".to_owned(), |reason| {
        format!("for {reason}")
    });
    format!("{intro} {reason}.{}", comments(report))
}

fn reason(report: &Element) -> Option<&str> {
    report
        .attr("reason")?
        .strip_prefix("urn:xmpp:reporting:")
        .filter(|it| ["spam", "abuse"].contains(it))
}

/// The comments of a report, each after an empty line.
fn comments(report: &Element) -> String {
    let mut text = String::new();
    for comment in report
        .children()
        .filter(|child| child.is("text", ns::REPORTING))
    {
        let comment: String = comment.text().trim().chars().take(TEXT_CHARS_MAX).collect();
        text.push_str(&format!("\n\n{comment}"));
    }
    text
}

#[cfg(test)]
mod tests {
    use muster_proto::federation::{Federation, Rules};

    use super::{REMOTE_DOMAIN_RATE, REPORTS, REPORTS_MAX, STORED_MAX};
    use crate::testing::World;

    #[test]
    fn administrators_learn_whom_a_user_has_blocked_and_why() {
        let mut world = crate::testing::new_world();
        let admin = world.enter("admin@capulet.lit/desk");
        let juliet = world.enter("juliet@capulet.lit/balcony");
        let block = |number: u32, report: &str| {
            format!(
                "<iq id='b' type='set'><block xmlns='urn:xmpp:blocking'>\
                 <item jid='spam{number}@far.example'>{report}</item></block></iq>"
            )
        };
        world.says(juliet, &block(0, ""));
        assert!(
            world.hears(admin).is_empty(),
            "a block without a report is private"
        );
        let report = "<report xmlns='urn:xmpp:reporting:1' reason='urn:xmpp:reporting:spam'>\
                      <text xml:lang='en'>Never came trouble to my house like this.</text></report>";
        world.says(juliet, &block(1, report));
        let told = world.hears_xml(admin).pop().expect("a message");
        for part in [
            "from='capulet.lit'",
            "juliet@capulet.lit",
            "spam1@far.example",
            "spam",
            "Never came trouble",
        ] {
            assert!(told.contains(part), "{part} in {told}");
        }
        for number in 2..REPORTS_MAX + 10 {
            world.says(juliet, &block(number, report));
        }
        assert_eq!(world.hears(admin).len(), REPORTS_MAX as usize - 1);
    }

    #[test]
    fn a_domain_keeps_the_newest_reports_of_each_origin() {
        let (mut world, _, far) = federated();
        let jid = "<jid xmlns='urn:xmpp:jid:0'>tybalt@capulet.lit</jid>";
        world.says(
            far,
            &format!("<message from='far.example' to='capulet.lit'>{REPORT}{jid}</message>"),
        );
        let item = |number| {
            format!(
                "<item jid='spam{number}@far.example'><report xmlns='urn:xmpp:reporting:1'/></item>"
            )
        };
        let items: String = (0..REPORTS_MAX).map(item).collect();
        for number in 0..=STORED_MAX / REPORTS_MAX as usize {
            world.now.0 += 1;
            let user = world.enter(&format!("user{number}@capulet.lit/desk"));
            world.says(
                user,
                &format!(
                    "<iq id='b' type='set'><block xmlns='urn:xmpp:blocking'>{items}</block></iq>"
                ),
            );
        }
        let stored = world.store.select(REPORTS.all("capulet.lit"));
        let oldest = Vec::from_iter(
            stored[STORED_MAX - 1..]
                .iter()
                .map(|(_, it)| (&*it.reporter, &*it.reason)),
        );
        assert_eq!(
            oldest,
            [("user1@capulet.lit", "unknown"), ("far.example", "spam")]
        );
    }

    #[test]
    fn every_kind_of_administrator_gets_a_report_once() {
        let mut world = crate::testing::new_world();
        let jid = |name: &str| jid::BareJid::new(name).unwrap();
        world.options.roles.admins = vec![jid("romeo@montague.lit"), jid("admin@capulet.lit")];
        world.options.runtime_settings.set(
            "capulet.lit",
            "admins",
            Some("[\"nurse@capulet.lit\"]"),
        );
        let names = [
            "romeo@montague.lit",
            "admin@capulet.lit",
            "nurse@capulet.lit",
            "admin@montague.lit",
        ];
        let clients = names.map(|name| world.enter(&format!("{name}/desk")));
        let juliet = world.enter("juliet@capulet.lit/balcony");
        world.says(
            juliet,
            "<iq id='b' type='set'><block xmlns='urn:xmpp:blocking'>\
             <item jid='spam@far.example'><report xmlns='urn:xmpp:reporting:1'/></item></block></iq>",
        );
        assert_eq!(
            clients.map(|client| world.hears(client).len()),
            [1, 1, 1, 0]
        );
    }

    const REPORT: &str = "<report xmlns='urn:xmpp:reporting:1' reason='urn:xmpp:reporting:spam'><report-origin/></report>";

    /// A world with an administrator, and a connection of the server `far.example`.
    fn federated() -> (World, crate::testing::Client, crate::testing::Client) {
        let mut world = crate::testing::new_world();
        world.options.federation = Federation::new(Rules {
            dns: true,
            ..Rules::default()
        });
        let far = world.connect_server(
            "far.example",
            muster_proto::remote_domain::Direction::Bidirectional("capulet.lit".into()),
        );
        let admin = world.enter("admin@capulet.lit/desk");
        (world, admin, far)
    }

    #[test]
    fn the_other_server_gets_a_report_at_its_contact_address_if_the_user_agrees() {
        for (report, contact, is_sent) in [
            (REPORT, "xmpp:abuse@far.example?message", true),
            (REPORT, "mailto:abuse@far.example", false),
            (REPORT, "xmpp:romeo@montague.lit", false),
            (
                "<report xmlns='urn:xmpp:reporting:1'/>",
                "xmpp:abuse@far.example",
                false,
            ),
        ] {
            let (mut world, admin, far) = federated();
            let juliet = world.enter("juliet@capulet.lit/balcony");
            world.says(
                juliet,
                &format!(
                    "<iq id='b' type='set'><block xmlns='urn:xmpp:blocking'>\
                     <item jid='spam@far.example'>{report}</item></block></iq>"
                ),
            );
            assert_eq!(world.hears(admin).len(), 1);
            for asked in world.hears(far) {
                let id = asked.id.clone().unwrap();
                world.says(
                    far,
                    &format!(
                        "<iq type='result' id='{id}' from='far.example' to='capulet.lit'>\
                         <query xmlns='http://jabber.org/protocol/disco#info'><x xmlns='jabber:x:data' type='result'>\
                         <field var='FORM_TYPE' type='hidden'><value>http://jabber.org/network/serverinfo</value></field>\
                         <field var='abuse-addresses' type='list-multi'><value>{contact}</value></field></x></query></iq>"
                    ),
                );
            }
            let sent = world.hears_xml(far);
            assert_eq!(sent.len(), usize::from(is_sent), "{contact} {sent:?}");
            for message in sent {
                assert!(
                    message.contains("to='abuse@far.example'")
                        && message.contains("spam@far.example")
                );
                assert!(!message.contains("juliet"), "{message}");
            }
        }
    }

    #[test]
    fn reports_of_other_servers_reach_the_administrators_at_a_limited_rate() {
        let (mut world, admin, far) = federated();
        let report = |jid: &str| {
            let jid = format!("<jid xmlns='urn:xmpp:jid:0'>{jid}</jid>");
            format!("<message from='far.example' to='capulet.lit' id='r'>{REPORT}{jid}</message>")
        };
        world.says(far, &report("juliet@capulet.lit"));
        let told = world.hears_xml(admin).pop().expect("a message");
        assert!(
            told.contains("The server far.example reports juliet@capulet.lit for spam."),
            "{told}"
        );
        world.says(far, &report("somebody@montague.lit"));
        assert!(world.hears_xml(far)[0].contains("item-not-found"));
        for _ in 0..100 {
            world.says(far, &report("juliet@capulet.lit"));
        }
        assert_eq!(
            world.hears(admin).len() as u64,
            REMOTE_DOMAIN_RATE.tokens - 2
        );
        assert!(world.hears_xml(far)[0].contains("resource-constraint"));
    }
}
