//! What the record of a removal does not confirm returns in its closed form.

use super::*;

/// Runs a command about hats in the hall.
pub(super) fn change_hats(client: &mut Client, command: &str, values: [(&str, &str); 2]) {
    let field = |(name, value)| format!("<field var='hats#{name}'><value>{value}</value></field>");
    let request = format!(
        "<command xmlns='{}' node='urn:xmpp:hats:commands:{command}'>\
         <x xmlns='jabber:x:data' type='submit'>{}</x></command>",
        ns::COMMANDS,
        values.map(field).concat()
    );
    let answer = ask(client, &format!("type='set' to='{HALL}'"), &request);
    assert!(answer.contains("completed"), "{answer}");
}

fn remove_verona(server: &Server) {
    server.run(&format!("domain remove {VERONA} --yes"));
    wait_until(|| !server.run("domain list").contains(VERONA));
}

fn set_rules(server: &Server, rules: &[(&str, &str)]) {
    let rule = |(user, action): &(&str, &str)| {
        format!("[[rules]]\nname = '{user}'\nfrom = ['{user}@{REMOTE}']\naction = '{action}'\n")
    };
    let rules = String::from_iter(rules.iter().map(rule));
    let file = server.scene.file("rules.toml", &rules);
    server.run(&format!("rules set {} --domain {VERONA}", text(&file)));
}

fn has_all(rights: &[String], expected: &[String]) {
    for right in expected {
        assert!(rights.contains(right), "{right}: {rights:#?}");
    }
}

#[test]
#[ignore = "slow: make test-all"]
fn a_room_that_was_closed_after_the_backup_returns_closed_and_without_the_lost_hat() {
    let server = Server::start(&[JULIET, NURSE, PARIS]);
    server.run(&format!("room add {HALL} --owner {JULIET} --public"));
    server.run(&format!("room set {HALL} whois=anyone changesubject=1"));
    let settings = || server.run(&format!("room settings {HALL}"));
    let before = settings();
    let mut juliet = server.enter(JULIET);
    let host = ("uri", "urn:host");
    change_hats(&mut juliet, "create", [host, ("title", "Host")]);
    for user in [JULIET, NURSE] {
        change_hats(&mut juliet, "assign", [host, ("jid", user)]);
    }
    server.back_up();

    change_hats(&mut juliet, "unassign", [host, ("jid", NURSE)]);
    let closing = "publicroom=0 membersonly=1 whois=moderators presencebroadcast=moderator";
    server.run(&format!("room set {HALL} {closing} roomsecret=rose"));
    server.run(&format!("room remove {HALL}"));

    let planned = server.restore(&format!("{HALL} --dry-run"));
    let plan = server.restore(HALL);
    assert_eq!(plan, planned);
    let of_hall = |text: &str| format!("{HALL}: {text}");
    let left_out = [
        "entry without a password",
        &format!("the hat \"Host\" (\"urn:host\") of {NURSE}"),
        "the setting membersonly=0",
        "the setting presencebroadcast=visitor presencebroadcast=participant presencebroadcast=moderator",
        "the setting publicroom=1",
        "the setting whois=anyone",
    ];
    assert_eq!(rights(&plan, "left_out"), left_out.map(of_hall));
    has_all(
        &rights(&plan, "added"),
        &[of_hall("the setting changesubject=1")],
    );
    let hats = server.read(FEATURES.get(HALL, "hats")).unwrap();
    assert!(hats.contains(JULIET) && !hats.contains(NURSE), "{hats}");
    let listing = muster_proto::room::ROOMS.get("conference.capulet.lit", &HALL.parse().unwrap());
    let listing = server.read(listing).unwrap();
    assert!(!listing.public && !listing.is_open, "{listing:?}");
    let mut paris = server.enter(PARIS);
    paris.join(HALL, "Paris");
    paris.until("<error");

    server.grant_left_out(&plan);
    assert_eq!(settings(), before);
}

#[test]
#[ignore = "slow: make test-all"]
fn a_room_keeps_only_the_password_that_it_had_at_its_removal() {
    let server = Server::start(&[JULIET]);
    server.run(&format!("room add {HALL} --owner {JULIET}"));
    server.run(&format!("room set {HALL} roomsecret=balcony"));
    server.back_up();
    let password_after_restore = || {
        server.run(&format!("room remove {HALL}"));
        let plan = server.restore(HALL).to_string();
        assert!(!plan.contains("balcony"), "{plan}");
        let document = server.read(ROOM.raw().get(HALL)).unwrap();
        let document: Value = serde_json::from_slice(&document).unwrap();
        document["config"]["password"].as_str().unwrap().to_owned()
    };

    assert_eq!(password_after_restore(), "balcony");
    server.run(&format!("room set {HALL} roomsecret=orchard"));
    assert_ne!(password_after_restore(), "balcony");
}

#[test]
#[ignore = "slow: make test-all"]
fn a_later_ban_keeps_a_stranger_out_of_a_restored_room() {
    let server = Server::start(&[JULIET, TYBALT]);
    server.run(&format!("room add {HALL} --owner {JULIET} --public"));
    server.back_up();
    server.run(&format!("room ban {HALL} {TYBALT}"));
    server.run(&format!("room remove {HALL}"));

    let plan = server.restore(HALL);
    assert_eq!(
        rights(&plan, "left_out"),
        [format!("{HALL}: the setting membersonly=0")]
    );
    let mut tybalt = server.enter(TYBALT);
    tybalt.join(HALL, "Tybalt");
    tybalt.until("registration-required");

    // A temporary room records no changes, so the earlier record proves nothing.
    server.grant_left_out(&plan);
    server.run(&format!("room set {HALL} persistentroom=0 --erase"));
    wait_until(|| !server.run("room list").contains(HALL));
    let plan = server.restore(&format!("{HALL} --dry-run"));
    assert_eq!(rights(&plan, "added"), [""; 0]);
}

#[test]
#[ignore = "slow: make test-all"]
fn a_removed_domain_returns_without_what_was_revoked_after_the_backup() {
    let server = Server::start(&[JULIET]);
    let in_verona = |line: &str| server.run(&format!("{line} --domain {VERONA}"));
    server.run(&format!("domain add {VERONA}"));
    server.add(&[PRINCE, MERCUTIO]);
    let admins = format!("domain set {VERONA} --admin {PRINCE}");
    server.run(&format!(
        "{admins} --admin {JULIET} --set registration=true --set search=true"
    ));
    server.run(&format!("room add {COURT} --owner {PRINCE} --members-only"));
    in_verona(&format!("group add guard --rooms {COURT}"));
    in_verona("group add council --role domain-admin --sees guard");
    in_verona("group add-member guard mercutio prince");
    set_rules(&server, &[("romeo", "pass"), ("abram", "refuse")]);
    let mut prince = server.enter(PRINCE);
    let mut request = |namespace: &str, request: &str| {
        let request = format!("<pubsub xmlns='{namespace}'>{request}</pubsub>");
        let answer = ask(&mut prince, &format!("type='set' {SERVICE}"), &request);
        assert!(!answer.contains("<error"), "{answer}");
    };
    let mut second = Client::connect(server.xmpp);
    second.enter("prince", VERONA, PASSWORD, Some("desk"));
    for node in ["laws", "verdicts"] {
        request(ns::PUBSUB, &format!("<create node='{node}'/>"));
        publish(&mut second, SERVICE, node, "No duels");
    }
    server.back_up();

    server.run(&format!("{admins} --set registration=false"));
    in_verona("group remove-member guard mercutio");
    in_verona("group set guard --contacts false");
    in_verona("group set council --role none --sees=");
    set_rules(&server, &[("abram", "refuse")]);
    let ban = format!("<affiliation jid='{MERCUTIO}' affiliation='outcast'/>");
    let ban = format!("<affiliations node='verdicts'>{ban}</affiliations>");
    request(ns::PUBSUB_OWNER, &ban);
    // The ban keeps Mercutio out of the room, also as a member of a group.
    server.run(&format!("room ban {COURT} {MERCUTIO}"));
    remove_verona(&server);

    let planned = server.restore(&format!("{VERONA} --dry-run"));
    let plan = server.restore(VERONA);
    assert_eq!(plan, planned);
    let left_out = [
        format!("{VERONA}: {JULIET} as administrator"),
        format!("{VERONA}: the setting registration=true"),
        format!("{VERONA}: the rule \"romeo\""),
        format!("{VERONA}/guard: {MERCUTIO} as member"),
        format!("{VERONA}/guard: its members as each other's contacts"),
        format!("{VERONA}/guard: the room {COURT} for its members"),
        format!("{VERONA}/council: the role domain-admin"),
        format!("{VERONA}/council: the members of the group \"guard\" as contacts"),
    ];
    has_all(&rights(&plan, "left_out"), &left_out);
    let added = [
        format!("{VERONA}: {PRINCE} as administrator"),
        format!("{VERONA}: the setting search=true"),
        format!("{VERONA}/guard: {PRINCE} as member"),
    ];
    has_all(&rights(&plan, "added"), &added);

    let is_granted = || {
        let [guard, council] =
            ["guard", "council"].map(|it| in_verona(&format!("group show {it}")));
        let domain = server.run(&format!("domain show {VERONA} --json"));
        [
            domain.contains(JULIET),
            domain.contains("registration"),
            guard.contains(MERCUTIO),
            guard.contains(COURT),
            council.contains("domain-admin"),
            council.contains("guard"),
        ]
    };
    assert_eq!(is_granted(), [false; 6]);
    let rules = in_verona("rules list");
    assert!(
        rules.contains("abram") && !rules.contains("romeo"),
        "{rules}"
    );
    let [mut prince, mut mercutio] = [PRINCE, MERCUTIO].map(|account| server.enter(account));
    assert!(items(&mut prince, SERVICE, "verdicts").contains("No duels"));
    assert!(items(&mut mercutio, SERVICE, "laws").contains("No duels"));
    assert!(!items(&mut mercutio, SERVICE, "verdicts").contains("No duels"));

    server.grant_left_out(&plan);
    assert_eq!(is_granted(), [true; 6]);
}

#[test]
#[ignore = "slow: make test-all"]
fn a_domain_returns_suspended_after_a_later_suspension_or_restriction() {
    let server = Server::start(&[JULIET]);
    server.run(&format!("domain add {VERONA}"));
    server.add(&[PRINCE]);
    server.run(&format!("room add {COURT} --owner {PRINCE}"));
    server.back_up();
    let returns_suspended = |reason: &str| {
        remove_verona(&server);
        let plan = server.restore(VERONA);
        assert!(notes(&plan).contains(reason), "{plan}");
        let shown = server.run(&format!("domain show {VERONA}"));
        assert!(shown.contains("suspended"), "{shown}");

        server.grant_left_out(&plan);
        wait_until(|| server.accepts(PRINCE, PASSWORD, ""));
        assert_eq!(server.affiliated(COURT), [format!("{PRINCE} owner")]);
    };

    server.run(&format!("domain suspend {VERONA} --yes"));
    returns_suspended("it was suspended at its removal");
    set_rules(&server, &[("romeo", "refuse")]);
    returns_suspended("the backup lacks 1 of its later rules");
}

#[test]
#[ignore = "slow: make test-all"]
fn a_room_returns_with_the_subscribers_that_it_had_at_its_removal() {
    let server = Server::start(&[JULIET, NURSE, PARIS]);
    server.run(&format!("room add {HALL} --owner {JULIET}"));
    server.run(&format!("room set {HALL} allow_subscription=1"));
    server.run(&format!(
        "room subscribe {HALL} {NURSE} Nurse --nodes messages --nodes subject"
    ));
    server.run(&format!("room subscribe {HALL} {PARIS} Paris"));
    server.run(&format!("message send {HALL} Early"));
    server.back_up();
    server.run(&format!("room unsubscribe {HALL} {PARIS}"));
    server.run(&format!("room remove {HALL}"));

    server.restore(HALL);
    let subscribers = server.run(&format!("room subscribers {HALL}"));
    assert!(
        subscribers.contains(NURSE) && !subscribers.contains(PARIS),
        "{subscribers}"
    );
    server.run(&format!("message send {HALL} Late"));
    let heard = server.enter(NURSE).until("Late");
    assert!(!heard.contains("Early"), "{heard}");
}
