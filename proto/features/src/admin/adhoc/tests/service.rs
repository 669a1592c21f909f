//! Notices, lists, and connected users (XEP-0133).

use super::*;

const ADMIN: &str = "http://jabber.org/protocol/admin#";

impl AdminFixture {
    fn sets(&mut self, node: &str, var: &str, values: &[&str]) {
        let answer = command(&self.runs(&format!("{ADMIN}{node}"), &[(var, values)]));
        assert_eq!(answer.attr("status"), Some("completed"), "{node}");
        let failed = answer
            .get_child("note", ns::COMMANDS)
            .is_some_and(|note| note.attr("type") == Some("error"));
        assert!(!failed, "{node}: {answer:?}");
    }

    fn told(&mut self, client: Client) -> Vec<String> {
        let bodies = self
            .world
            .hears(client)
            .into_iter()
            .filter_map(|stanza| stanza.child_text("body"));
        bodies.collect()
    }

    fn number(&mut self, node: &str, var: &str) -> String {
        let answer = command(&self.says(self.admin, &format!("node='{ADMIN}{node}'"), ""));
        Form::inside(&answer)
            .unwrap()
            .expect("a form")
            .value(var)
            .expect("a number")
            .to_owned()
    }
}

#[test]
fn everybody_gets_the_message_of_the_day_once() {
    let mut office = AdminFixture::new();
    office.sets("set-motd", "motd", &["The ball", "is tonight."]);
    let juliet = office.world.bind("juliet@capulet.lit/balcony");
    office.world.says(juliet, "<presence/>");
    assert_eq!(office.told(juliet), ["The ball\nis tonight."]);
    let phone = office.world.bind("juliet@capulet.lit/phone");
    office.world.says(phone, "<presence/>");
    assert!(office.told(phone).is_empty());
    let asked = command(&office.says(office.admin, &format!("node='{ADMIN}edit-motd'"), ""));
    assert_eq!(
        Form::inside(&asked)
            .unwrap()
            .unwrap()
            .values("motd")
            .unwrap(),
        ["The ball", "is tonight."]
    );
    office.says(office.admin, &format!("node='{ADMIN}delete-motd'"), "");
    let nurse = office.world.bind("nurse@capulet.lit/hall");
    office.world.says(nurse, "<presence/>");
    assert!(office.told(nurse).is_empty());
}

#[test]
fn a_new_user_is_welcomed_once() {
    let mut office = AdminFixture::new();
    office.sets("set-welcome", "welcome", &["Welcome to Verona."]);
    let fields: [(&str, &[&str]); 3] = [
        ("accountjid", &[TYBALT]),
        ("password", &["secret"]),
        ("password-verify", &["secret"]),
    ];
    assert_eq!(note(&office.runs(ADD, &fields)).0, "info");
    for expected in [&["Welcome to Verona."][..], &[]] {
        let tybalt = office.world.bind("tybalt@capulet.lit/street");
        office.world.says(tybalt, "<presence/>");
        assert_eq!(office.told(tybalt), expected);
        office.world.closes(tybalt);
    }
}

#[test]
fn online_users_are_listed_and_get_announcements() {
    let mut office = AdminFixture::new();
    let juliet = office.world.enter("juliet@capulet.lit/balcony");
    let nurse = office.world.enter("nurse@capulet.lit/hall");
    office.world.enter("romeo@montague.lit/orchard");
    office
        .world
        .says(nurse, "<presence><show>away</show></presence>");
    assert_eq!(office.number("get-online-users-num", "onlineusersnum"), "3");
    assert_eq!(office.number("get-active-users-num", "activeusersnum"), "2");
    assert_eq!(office.number("get-idle-users-num", "idleusersnum"), "1");
    let listed = command(&office.runs(
        &format!("{ADMIN}get-active-users"),
        &[("max_items", &["25"])],
    ));
    let form = Form::inside(&listed).unwrap().unwrap();
    assert_eq!(
        form.values("activeuserjids").unwrap(),
        ["admin@capulet.lit", "juliet@capulet.lit"]
    );
    office.told(juliet);
    office.sets("announce", "announcement", &["Supper."]);
    assert_eq!(office.told(juliet), ["Supper."]);
}

#[test]
fn the_blacklist_blocks_stanzas() {
    let mut office = AdminFixture::new();
    office.sets(
        "edit-blacklist",
        "blacklistjids",
        &["montague.lit", "tybalt@capulet.lit"],
    );
    // A form that omits the list keeps it.
    assert_eq!(
        note(&office.runs(&format!("{ADMIN}edit-blacklist"), &[])).0,
        "warn"
    );
    let juliet = office.world.enter("juliet@capulet.lit/balcony");
    let romeo = office.world.enter("romeo@montague.lit/orchard");
    let tybalt = office.world.enter("tybalt@capulet.lit/street");
    let says = |office: &mut AdminFixture, client, to: &str| {
        office.world.says(
            client,
            &format!("<message type='chat' to='{to}'><body>Hello</body></message>"),
        );
        office.world.hears_xml(client).concat()
    };
    assert!(says(&mut office, tybalt, "juliet@capulet.lit").contains("<policy-violation"));
    assert!(says(&mut office, juliet, "tybalt@capulet.lit").contains("<policy-violation"));
    let admin = office.admin;
    assert!(!says(&mut office, admin, "tybalt@capulet.lit").contains("<policy-violation"));
    office.sets("edit-blacklist", "blacklistjids", &[]);
    assert!(!says(&mut office, juliet, "tybalt@capulet.lit").contains("<policy-violation"));
    assert!(!says(&mut office, romeo, "juliet@capulet.lit").contains("<policy-violation"));
}

#[test]
fn an_administrator_makes_others_administrators() {
    let mut office = AdminFixture::new();
    let juliet = office.world.enter("juliet@capulet.lit/balcony");
    let count = |office: &mut AdminFixture| office.says(juliet, &format!("node='{COUNT}'"), "");
    assert_eq!(conditions(&count(&mut office)), ["forbidden"]);
    office.sets("edit-admin", "adminjids", &["juliet@capulet.lit"]);
    assert_eq!(
        command(&count(&mut office)).attr("status"),
        Some("completed")
    );
    let configured = office
        .world
        .options
        .domain("capulet.lit")
        .unwrap()
        .admins
        .first()
        .unwrap()
        .to_string();
    office.sets("edit-admin", "adminjids", &[&configured]);
    assert!(
        office
            .world
            .options
            .runtime_settings
            .for_domain("capulet.lit")
            .admins
            .is_empty()
    );
    assert_eq!(conditions(&count(&mut office)), ["forbidden"]);
}

#[test]
fn the_last_login_and_the_clients_of_an_account_are_reported() {
    let mut office = AdminFixture::new();
    let juliet = office.world.enter("juliet@capulet.lit/balcony");
    let told = |office: &mut AdminFixture, node: &str, var: &str, field: &str| {
        let answer =
            command(&office.runs(&format!("{ADMIN}{node}"), &[(var, &["juliet@capulet.lit"])]));
        Form::inside(&answer)
            .unwrap()
            .expect("a form")
            .values(field)
            .unwrap()
            .to_vec()
    };
    let at = muster_proto::datetime::stamp(office.world.now);
    for var in ACCOUNT_FIELDS {
        assert_eq!(
            told(&mut office, "get-user-lastlogin", var, "lastlogin"),
            std::slice::from_ref(&at)
        );
        assert_eq!(
            told(&mut office, "user-stats", var, "onlineresources"),
            ["balcony"]
        );
    }
    for accounts in [&[][..], &["juliet@capulet.lit", TYBALT]] {
        let answer = office.runs(&format!("{ADMIN}user-stats"), &[("accountjids", accounts)]);
        assert_eq!(conditions(&answer), ["bad-request", "bad-payload"]);
    }
    office.world.closes(juliet);
    office.world.now = Timestamp(office.world.now.0 + 60_000);
    assert_eq!(
        told(
            &mut office,
            "get-user-lastlogin",
            "accountjids",
            "lastlogin"
        ),
        [at]
    );
    let nobody: (&str, &[&str]) = ("accountjids", &["nobody@capulet.lit"]);
    assert_eq!(
        note(&office.runs(&format!("{ADMIN}get-user-lastlogin"), &[nobody])).0,
        "error"
    );
}
