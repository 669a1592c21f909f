//! Commands of administrators and users, in a tiny world.

mod invitations;
mod service;

use std::time::Duration;

use minidom::Element;
use muster_proto::accounts::stored::CREDENTIALS;
use muster_proto::machine::{OpenRequest, Timestamp};
use muster_proto::session::Session;

use super::*;
use crate::testing::{Client, World};

const ADD: &str = "http://jabber.org/protocol/admin#add-user";
const DELETE: &str = "http://jabber.org/protocol/admin#delete-user";
const PASSWORD: &str = "http://jabber.org/protocol/admin#change-user-password";
const END: &str = "http://jabber.org/protocol/admin#end-user-session";
const COUNT: &str = "http://jabber.org/protocol/admin#get-registered-users-num";
const LIST: &str = "http://jabber.org/protocol/admin#get-registered-users-list";
const ROSTER: &str = "http://jabber.org/protocol/admin#get-user-roster";

struct AdminFixture {
    world: World,
    admin: Client,
}

impl AdminFixture {
    fn new() -> Self {
        let mut world = crate::testing::new_world();
        let admin = world.enter("admin@capulet.lit/desk");
        Self { world, admin }
    }

    fn says(&mut self, client: Client, attributes: &str, content: &str) -> Stanza {
        let ns = ns::COMMANDS;
        let command = format!("<command xmlns='{ns}' {attributes}>{content}</command>");
        self.world.says(
            client,
            &format!("<iq id='a' type='set' to='capulet.lit'>{command}</iq>"),
        );
        let mut heard = self.world.hears(client);
        heard.retain(|stanza| stanza.id.as_deref() == Some("a"));
        assert_eq!(heard.len(), 1, "{attributes} gets one answer");
        heard.remove(0)
    }

    /// Both steps: asks for the form, and fills it in.
    fn runs(&mut self, node: &str, fields: &[(&str, &[&str])]) -> Stanza {
        let asked = command(&self.says(self.admin, &format!("node='{node}'"), ""));
        assert_eq!(asked.attr("status"), Some("executing"));
        let form = Form::inside(&asked).unwrap().expect("a form");
        for (var, _) in fields {
            assert!(form.get(var).is_some(), "{node} asks for {var}");
        }
        let session = asked.attr("sessionid").expect("a session id");
        self.says(
            self.admin,
            &format!("node='{node}' sessionid='{session}'"),
            &submit(fields),
        )
    }

    fn count(&mut self) -> String {
        let counted = command(&self.says(self.admin, &format!("node='{COUNT}'"), ""));
        assert_eq!(counted.attr("status"), Some("completed"));
        let form = Form::inside(&counted).unwrap().expect("a form");
        form.value("registeredusersnum")
            .expect("a number")
            .to_owned()
    }
}

fn submit(fields: &[(&str, &[&str])]) -> String {
    let field = |(var, values): &(&str, &[&str])| {
        let values: String = values
            .iter()
            .map(|value| format!("<value>{value}</value>"))
            .collect();
        format!("<field var='{var}'>{values}</field>")
    };
    let fields: String = fields.iter().map(field).collect();
    let form_type = format!(
        "<field var='FORM_TYPE' type='hidden'><value>{}</value></field>",
        ns::ADMIN
    );
    format!("<x xmlns='jabber:x:data' type='submit'>{form_type}{fields}</x>")
}

fn command(answer: &Stanza) -> Element {
    answer.child("command", ns::COMMANDS).expect("a command")
}

/// The note that a completed command leaves: its type and text.
fn note(answer: &Stanza) -> (String, String) {
    let command = command(answer);
    assert_eq!(command.attr("status"), Some("completed"));
    let note = command.get_child("note", ns::COMMANDS).expect("a note");
    (
        note.attr("type").unwrap_or_default().to_owned(),
        note.text(),
    )
}

/// The condition of an error, and the more specific one.
fn conditions(answer: &Stanza) -> Vec<String> {
    let error = answer.children().pop().expect("an error");
    assert_eq!(error.name(), "error");
    error
        .children()
        .filter(|child| child.name() != "text")
        .map(|child| child.name().to_owned())
        .collect()
}

fn credentials(world: &World, jid: &str) -> Option<Vec<u8>> {
    world.store.select(CREDENTIALS.raw().get(jid))
}

const TYBALT: &str = "tybalt@capulet.lit";

#[test]
fn an_account_is_added_once() {
    let mut office = AdminFixture::new();
    assert_eq!(
        office.count(),
        "0",
        "the test's own accounts are in no list"
    );
    let fields: [(&str, &[&str]); 3] = [
        ("accountjid", &[TYBALT]),
        ("password", &["secret"]),
        ("password-verify", &["secret"]),
    ];
    assert_eq!(note(&office.runs(ADD, &fields)).0, "info");
    assert!(credentials(&office.world, TYBALT).is_some());
    assert_eq!(office.count(), "1");
    assert_eq!(
        note(&office.runs(ADD, &fields)),
        ("error".into(), "tybalt@capulet.lit exists already.".into())
    );
    let listed = command(&office.runs(LIST, &[("max_items", &["25"])]));
    let form = Form::inside(&listed).unwrap().expect("a form");
    assert_eq!(form.values("registereduserjids").unwrap(), [TYBALT]);
}

#[test]
fn a_form_that_is_wrong_is_refused_and_may_be_tried_again() {
    let mut office = AdminFixture::new();
    for fields in [
        &[][..],
        &[("accountjid", &["tybalt@capulet.lit"][..])],
        &[
            ("accountjid", &["tybalt@montague.lit"]),
            ("password", &["secret"]),
        ],
        &[("accountjid", &["capulet.lit"]), ("password", &["secret"])],
        &[("accountjid", &["@@"]), ("password", &["secret"])],
        &[
            ("accountjid", &[TYBALT]),
            ("password", &["secret"]),
            ("password-verify", &["other"]),
        ],
    ] {
        let answer = office.runs(ADD, fields);
        assert_eq!(
            conditions(&answer),
            ["bad-request", "bad-payload"],
            "{fields:?}"
        );
    }
    assert!(credentials(&office.world, TYBALT).is_none());
}

#[test]
fn accounts_are_deleted_with_their_streams_and_subscriptions() {
    let mut office = AdminFixture::new();
    let item = br#"{"to":true,"from":true}"#.to_vec();
    office.world.store.set_field(
        &muster_proto::session::roster::ROSTER,
        TYBALT,
        "page@elsewhere.lit",
        item,
    );
    let tybalt = office.world.enter("tybalt@capulet.lit/street");
    office.world.account("sampson@capulet.lit");
    office.world.outside.clear();
    let answer = office.runs(DELETE, &[("accountjids", &[TYBALT, "sampson@capulet.lit"])]);
    assert_eq!(note(&answer).0, "info");
    assert!(office.world.ended(tybalt).is_some());
    for jid in [TYBALT, "sampson@capulet.lit"] {
        assert!(credentials(&office.world, jid).is_none(), "{jid}");
    }
    assert!(
        !office
            .world
            .store
            .has(muster_proto::session::roster::ROSTER.name, TYBALT)
    );
    assert!(
        office.world.outside.len() >= 2,
        "the page is unsubscribed both ways"
    );
    let (kind, text) = note(&office.runs(DELETE, &[("accountjids", &[TYBALT])]));
    assert_eq!(
        (kind.as_str(), text.as_str()),
        ("error", "tybalt@capulet.lit does not exist.")
    );
}

/// A new owner runs a request of the client to the domain again.
fn repeats(world: &mut World, client: Client, payload: &str) {
    let from = world.jid(client);
    let stanza = muster_proto::testing::stanza(&format!(
        "<iq id='a' type='set' from='{from}' to='capulet.lit'>{payload}</iq>"
    ));
    world.repeat_requests(
        from.to_bare().as_str(),
        vec![OpenRequest {
            stanza,
            first_write: Some(1),
            undo: vec![],
        }],
    );
}

fn submission(node: &str, fields: &[(&str, &[&str])]) -> String {
    format!(
        "<command xmlns='{}' node='{node}' sessionid='s'>{}</command>",
        ns::COMMANDS,
        submit(fields)
    )
}

#[test]
fn a_repeated_change_of_the_own_password_keeps_the_password_from_an_administrator() {
    let AdminFixture { mut world, admin } = AdminFixture::new();
    let thief = world.enter("tybalt@capulet.lit/street");
    world.store_waits();
    repeats(
        &mut world,
        admin,
        &submission(
            PASSWORD,
            &[("accountjid", &[TYBALT]), ("password", &["reset"])],
        ),
    );
    let own = "<query xmlns='jabber:iq:register'><username>tybalt</username><password>stolen</password></query>";
    repeats(&mut world, thief, own);
    world.store_answers();
    assert_eq!(
        note(&world.hears(admin).pop().expect("an answer")).0,
        "info"
    );
    assert!(muster_proto::sasl::is_password(
        "reset",
        world.store.select(CREDENTIALS.get(TYBALT)).as_ref(),
        1
    ));
}

#[test]
fn a_deletion_that_meets_a_lock_has_an_unknown_outcome() {
    let mut office = AdminFixture::new();
    office.world.account(TYBALT);
    let clocks = office.world.clocks();
    let lock = muster_proto::accounts::LOCK.put(
        TYBALT,
        &(clocks.date, clocks.now.after(Duration::from_secs(1)), 1),
    );
    office.world.store.write(&[lock]).unwrap();
    assert_eq!(
        conditions(&office.runs(DELETE, &[("accountjids", &[TYBALT])])),
        ["remote-server-timeout"]
    );
}

#[test]
fn a_repeated_deletion_names_the_unknown_accounts() {
    let AdminFixture { mut world, admin } = AdminFixture::new();
    world.account(TYBALT);
    repeats(
        &mut world,
        admin,
        &submission(
            DELETE,
            &[("accountjids", &[TYBALT, "mistyped@capulet.lit"])],
        ),
    );
    let warning = "mistyped@capulet.lit was deleted before a failover, or did not exist.";
    assert_eq!(
        note(&world.hears(admin).pop().expect("an answer")),
        ("warn".into(), warning.into())
    );
    assert!(credentials(&world, TYBALT).is_none());
}

#[test]
fn administrators_cannot_delete_their_own_account() {
    let mut office = AdminFixture::new();
    let answer = office.runs(DELETE, &[("accountjids", &["admin@capulet.lit"])]);
    assert_eq!(conditions(&answer), ["bad-request", "bad-payload"]);
    assert!(credentials(&office.world, "admin@capulet.lit").is_some());
}

#[test]
fn a_password_change_ends_the_sessions() {
    let mut office = AdminFixture::new();
    let tybalt = office.world.enter("tybalt@capulet.lit/street");
    let before = credentials(&office.world, TYBALT);
    let answer = office.runs(
        PASSWORD,
        &[("accountjid", &[TYBALT]), ("password", &["secret"])],
    );
    assert_eq!(note(&answer).0, "info");
    assert_ne!(credentials(&office.world, TYBALT), before);
    assert!(office.world.ended(tybalt).is_some());
    let answer = office.runs(
        PASSWORD,
        &[
            ("accountjid", &["nobody@capulet.lit"]),
            ("password", &["secret"]),
        ],
    );
    assert_eq!(note(&answer).0, "error");
}

#[test]
fn sessions_are_ended_and_the_account_stays() {
    let mut office = AdminFixture::new();
    let tybalt = office.world.enter("tybalt@capulet.lit/street");
    assert_eq!(
        note(&office.runs(END, &[("accountjids", &[TYBALT])])).0,
        "info"
    );
    assert!(office.world.ended(tybalt).is_some());
    assert!(credentials(&office.world, TYBALT).is_some());
}

#[test]
fn one_of_several_sessions_is_ended() {
    let mut office = AdminFixture::new();
    let street = office.world.enter("tybalt@capulet.lit/street");
    let hall = office.world.enter("tybalt@capulet.lit/hall");
    assert_eq!(
        note(&office.runs(END, &[("accountjids", &["tybalt@capulet.lit/street"])])).0,
        "info"
    );
    assert!(office.world.ended(street).is_some());
    assert_eq!(office.world.ended(hall), None);
}

#[test]
fn a_roster_is_shown() {
    let mut office = AdminFixture::new();
    let item = br#"{"name":"Page","groups":["Servants"],"to":true}"#.to_vec();
    office.world.store.set_field(
        &muster_proto::session::roster::ROSTER,
        TYBALT,
        "page@capulet.lit",
        item,
    );
    let answer = command(&office.runs(ROSTER, &[("accountjids", &[TYBALT])]));
    let form = answer.get_child("x", ns::DATA).expect("a form");
    let item = form
        .get_child("query", ns::ROSTER)
        .and_then(|query| query.get_child("item", ns::ROSTER));
    let item = item.expect("an item");
    assert_eq!(
        (item.attr("jid"), item.attr("name")),
        (Some("page@capulet.lit"), Some("Page"))
    );
    assert_eq!(item.attr("subscription"), Some("to"));
}

#[test]
fn other_users_cannot_run_administrative_commands() {
    let mut office = AdminFixture::new();
    let juliet = office.world.enter("juliet@capulet.lit/balcony");
    let montague = office.world.enter("admin@montague.lit/desk");
    for client in [juliet, montague] {
        let is_for_admins =
            |command: &ListedCommand<Session>| !command.node.starts_with("urn:xmpp:invite");
        for command in commands().into_iter().filter(is_for_admins) {
            let node = format!("node='{}'", command.node);
            assert_eq!(conditions(&office.says(client, &node, "")), ["forbidden"]);
        }
    }
    let form = submit(&[("accountjid", &[TYBALT]), ("password", &["secret"])]);
    assert_eq!(
        conditions(&office.says(juliet, &format!("node='{ADD}' action='complete'"), &form)),
        ["forbidden"]
    );
    assert!(credentials(&office.world, TYBALT).is_none());
}

#[test]
fn a_session_belongs_to_one_client_and_command_and_ends() {
    let mut office = AdminFixture::new();
    let asked = command(&office.says(office.admin, &format!("node='{ADD}'"), ""));
    let session = asked.attr("sessionid").expect("a session id").to_owned();
    let form = submit(&[("accountjid", &[TYBALT]), ("password", &["secret"])]);
    let says = |office: &mut AdminFixture, client, node: &str, id: &str| {
        conditions(&office.says(client, &format!("node='{node}' sessionid='{id}'"), &form))
    };
    let other = office.world.enter("admin@capulet.lit/sofa");
    assert_eq!(
        says(&mut office, other, ADD, &session),
        ["bad-request", "bad-sessionid"]
    );
    let admin = office.admin;
    assert_eq!(
        says(&mut office, admin, PASSWORD, &session),
        ["bad-request", "bad-sessionid"]
    );
    assert_eq!(
        says(&mut office, admin, ADD, "guessed"),
        ["bad-request", "bad-sessionid"]
    );
    office.world.now = Timestamp(office.world.now.0 + 11 * 60 * 1000);
    assert_eq!(
        says(&mut office, admin, ADD, &session),
        ["not-allowed", "session-expired"]
    );
    assert!(credentials(&office.world, TYBALT).is_none());
}

#[test]
fn a_session_is_used_once_and_each_command_has_its_own() {
    let mut office = AdminFixture::new();
    let admin = office.admin;
    let mut ask = |node: &str| {
        let asked = command(&office.says(admin, &format!("node='{node}'"), ""));
        asked.attr("sessionid").expect("a session id").to_owned()
    };
    let first = ask(ADD);
    let second = ask(ADD);
    assert_ne!(first, second, "asked for at the same time");
    let form = |name: &str| submit(&[("accountjid", &[name]), ("password", &["secret"])]);
    let mut complete = |session: &str, name: &str| {
        office.says(
            admin,
            &format!("node='{ADD}' sessionid='{session}'"),
            &form(name),
        )
    };
    assert_eq!(
        conditions(&complete(&first, "@@")),
        ["bad-request", "bad-payload"]
    );
    assert_eq!(note(&complete(&first, TYBALT)).0, "info");
    assert_eq!(
        conditions(&complete(&first, "paris@capulet.lit")),
        ["bad-request", "bad-sessionid"]
    );
    assert_eq!(note(&complete(&second, "paris@capulet.lit")).0, "info");
}

#[test]
fn a_command_is_cancelled_and_actions_are_understood() {
    let mut office = AdminFixture::new();
    let asked = command(&office.says(office.admin, &format!("node='{ADD}' action='execute'"), ""));
    let session = asked.attr("sessionid").expect("a session id").to_owned();
    let admin = office.admin;
    let cancelled = office.says(
        admin,
        &format!("node='{ADD}' sessionid='{session}' action='cancel'"),
        "",
    );
    assert_eq!(command(&cancelled).attr("status"), Some("canceled"));
    let asked = command(&office.says(admin, &format!("node='{ADD}'"), ""));
    let session = asked.attr("sessionid").expect("a session id").to_owned();
    for (action, id, detail) in [
        ("prev", session.as_str(), "bad-action"),
        ("dance", session.as_str(), "malformed-action"),
        ("complete", session.as_str(), "bad-payload"),
        ("cancel", "", "bad-sessionid"),
    ] {
        let answer = office.says(
            admin,
            &format!("node='{ADD}' sessionid='{id}' action='{action}'"),
            "",
        );
        assert_eq!(conditions(&answer), ["bad-request", detail], "{action}");
    }
    assert_eq!(
        conditions(&office.says(admin, "node='unknown'", "")),
        ["item-not-found"]
    );
    assert_eq!(conditions(&office.says(admin, "", "")), ["bad-request"]);
}

#[test]
fn a_disabled_account_is_listed_and_closed_until_it_is_enabled() {
    const DISABLE: &str = "http://jabber.org/protocol/admin#disable-user";
    const ENABLE: &str = "http://jabber.org/protocol/admin#reenable-user";
    const DISABLED: &str = "http://jabber.org/protocol/admin#get-disabled-users-list";
    let mut office = AdminFixture::new();
    let tybalt = office.world.enter("tybalt@capulet.lit/street");
    let is_disabled = |office: &AdminFixture| {
        let stored = credentials(&office.world, TYBALT).expect("the account stays");
        String::from_utf8(stored)
            .unwrap()
            .contains("\"disabled\":true")
    };
    let listed = |office: &mut AdminFixture| {
        let listed = command(&office.runs(DISABLED, &[("max_items", &["25"])]));
        Form::inside(&listed)
            .unwrap()
            .expect("a form")
            .values("disableduserjids")
            .unwrap()
            .to_vec()
    };
    assert_eq!(
        note(&office.runs(DISABLE, &[("accountjids", &[TYBALT])])).0,
        "info"
    );
    assert!(office.world.ended(tybalt).is_some() && is_disabled(&office));
    assert_eq!(listed(&mut office), [TYBALT]);
    assert_eq!(
        note(&office.runs(ENABLE, &[("accountjids", &[TYBALT])])).0,
        "info"
    );
    assert!(!is_disabled(&office) && listed(&mut office).is_empty());
    assert_eq!(
        note(&office.runs(ENABLE, &[("accountjids", &["nobody@capulet.lit"])])).0,
        "error"
    );
    let own = office.runs(DISABLE, &[("accountjids", &["admin@capulet.lit"])]);
    assert_eq!(conditions(&own), ["bad-request", "bad-payload"]);
}
