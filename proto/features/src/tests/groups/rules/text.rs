//! Rules that search for a text.

use super::*;

#[test]
fn equivalent_text_matches_wherever_apps_show_it() {
    use muster_proto::ns::NICK;
    let (mut world, [ann, bob, _]) = bank();
    set(
        &mut world,
        ALL_DOMAINS,
        "rules = [{ name = 'a', text = ['Straße', 'café', 'οδος', 'fix'], action = 'drop' }]",
    );
    for text in [
        "STRASSE",
        "STRAẞE",
        "cafe\u{301}",
        "cafe\u{34f}\u{301}",
        "ΟΔΟΣ",
        "ﬁx",
        "f\u{7f}ix",
        "f\u{80}ix",
        "f<b>a</b>ix",
        "ＦＩＸ",
        "𝐅ix",
        "f\u{fe0f}ix",
        "cafe",
    ] {
        for xml in [
            chat("bob@capulet.lit", text),
            format!(
                "<message to='bob@capulet.lit'><x xmlns='jabber:x:oob'><desc>{text}</desc></x></message>"
            ),
            format!(
                "<message to='bob@capulet.lit'><body>a</body><nick xmlns='{NICK}'>{text}</nick></message>"
            ),
            format!("<presence to='bob@capulet.lit'><nick xmlns='{NICK}'>{text}</nick></presence>"),
            format!("<presence to='bob@capulet.lit'><status>{text}</status></presence>"),
            format!(
                "<presence to='bob@capulet.lit' type='unavailable'><status>{text}</status></presence>"
            ),
        ] {
            world.says(ann, &xml);
            let got = heard(&mut world, bob);
            assert_eq!(
                [got.contains(text), got.contains("unavailable")],
                [text == "cafe", xml.contains("unavailable")],
                "{xml}"
            );
        }
    }
}

#[test]
fn any_white_space_matches_a_space() {
    let (mut world, [ann, bob, _]) = bank();
    set(
        &mut world,
        ALL_DOMAINS,
        "rules = [{ name = 'a', text = ['buy  now', ' ad '], action = 'drop' }]",
    );
    let spaces = [
        " ",
        "   ",
        "\n",
        "\t",
        " \u{a0}",
        "\u{2028}",
        " \u{200b} ",
        "\u{fff9} \u{fffa}\u{fffb}",
    ];
    let stopped = spaces.map(|it| format!("buy{it}now"));
    let others = [
        "an\nad\there",
        "buy\u{3164}now",
        "&amp;buy\u{2800} now",
        "buy\u{ffa0}now",
        "b\u{3164}uy now",
    ];
    let stopped = stopped
        .iter()
        .map(String::as_str)
        .chain(others)
        .map(|it| (it, 0));
    for (text, count) in
        stopped.chain(["buynow", "a bad day", "buy</body><body>now"].map(|it| (it, 1)))
    {
        world.says(ann, &chat("bob@capulet.lit", text));
        assert_eq!(world.hears(bob).len(), count, "{text:?}");
    }
}

#[test]
fn a_text_rule_covers_all_text_that_a_room_shows() {
    use muster_proto::ns::{COMMANDS, MUC_ADMIN, MUC_REGISTER, REGISTER};
    let form = |kind: &str, var: &str| {
        format!(
            "<x xmlns='jabber:x:data' type='submit'><field var='FORM_TYPE'><value>{kind}</value></field>\
             <field var='{var}'><value>TEXT</value></field></x>"
        )
    };
    let query =
        |ns: &str, child: &str| set_iq(HALL, &format!("<query xmlns='{ns}'>{child}</query>"));
    let config = |name: &str| {
        query(
            MUC_OWNER,
            &form(
                &format!("{MUC}#roomconfig"),
                &format!("muc#roomconfig_{name}"),
            ),
        )
    };
    let mediated = |name: &str| {
        let child = format!("<{name} to='bob@capulet.lit'><reason>TEXT</reason></{name}>");
        format!("<message to='{HALL}'><x xmlns='{MUC_USER}'>{child}</x></message>")
    };
    let hat = form("urn:xmpp:hats:commands", "hats#title");
    for stanza in [
        format!("<presence to='{HALL}/TEXT'/>"),
        format!("<presence to='new@conference.capulet.lit/TEXT'><x xmlns='{MUC}'/></presence>"),
        format!("<message type='groupchat' to='{HALL}'><subject>TEXT</subject></message>"),
        mediated("invite"),
        mediated("decline"),
        query(
            MUC_ADMIN,
            "<item role='none' nick='bob'><reason>TEXT</reason></item>",
        ),
        query(
            MUC_ADMIN,
            "<item affiliation='member' jid='cat@capulet.lit' nick='TEXT'/>",
        ),
        query(MUC_OWNER, "<destroy><reason>TEXT</reason></destroy>"),
        query(REGISTER, &form(MUC_REGISTER, "muc#register_roomnick")),
        config("roomname"),
        config("roomdesc"),
        set_iq(HALL, "<vCard xmlns='vcard-temp'><DESC>TEXT</DESC></vCard>"),
        set_iq(
            HALL,
            &format!(
                "<command xmlns='{COMMANDS}' node='urn:xmpp:hats:commands:create'>{hat}</command>"
            ),
        ),
    ] {
        let (mut world, [ann, bob, _]) = bank();
        join(&mut world, ann, HALL);
        join(&mut world, bob, HALL);
        set(
            &mut world,
            ALL_DOMAINS,
            "rules = [{ name = 'a', text = ['casino', 'http:'], action = 'refuse' }]",
        );
        assert_has(
            &answer(&mut world, ann, &stanza.replace("TEXT", "Casino")),
            &[REFUSED],
        );
        assert_eq!(heard(&mut world, bob), "", "{stanza}");
        assert_lacks(
            &answer(&mut world, ann, &stanza.replace("TEXT", "chess")),
            REFUSED,
        );
    }
}

#[test]
fn a_forbidden_nickname_cannot_enter_from_another_server_and_can_be_removed() {
    let (mut world, [ann, bob, _]) = bank();
    join(&mut world, ann, HALL);
    join(&mut world, bob, HALL);
    heard(&mut world, ann);
    set(
        &mut world,
        ALL_DOMAINS,
        "rules = [{ name = 'a', text = ['bob'], action = 'refuse' }]",
    );
    world.arrives(&format!(
        "<presence from='a@b.c/d' to='{HALL}/Bobby'><x xmlns='{MUC}'/></presence>"
    ));
    assert_eq!(
        answer(
            &mut world,
            ann,
            &format!("<presence to='{HALL}/ann'><status>bob</status></presence>")
        ),
        ""
    );
    world.says(
        ann,
        &set_iq(
            HALL,
            &format!("<query xmlns='{MUC}#admin'><item role='none' nick='bob'/></query>"),
        ),
    );
    assert_has(&heard(&mut world, bob), &["code='307'"]);
}
