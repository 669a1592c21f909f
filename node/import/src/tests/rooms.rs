//! Each option of a room keeps its effect, or the report names it.

use super::*;

pub(super) fn of_ejabberd(options: &str) -> Contents {
    let dump = format!(
        "{{tables,[]}}.\n{{muc_room,{{<<\"hall\">>,<<\"rooms.a.example\">>}},[{options}]}}.\n"
    );
    Contents::of(directory(&[("dump", &dump)]).path())
}

fn of_prosody(options: &str) -> Contents {
    let room = format!("return {{ _data = {{ persistent = true; {options} }} }};");
    let files = [
        (
            "a%2eexample/accounts/ada.dat",
            "return { password = 'pw' };",
        ),
        ("rooms%2ea%2eexample/config/hall.dat", &room),
    ];
    Contents::of(directory(&files).path())
}

impl Contents {
    fn room_field(&self, name: &str) -> &str {
        &all!(self, Room)[0].config[&format!("muc#roomconfig_{name}")][0]
    }

    pub(super) fn losses(&self) -> Vec<&str> {
        let lost = all!(self, Skipped)
            .into_iter()
            .filter(|it| it.damage != Damage::None);
        let mut losses: Vec<_> = lost.map(|it| it.what.as_str()).collect();
        losses.sort_unstable();
        losses
    }
}

#[test]
fn a_room_of_ejabberd_is_moderated_only_if_strangers_had_no_voice() {
    for (options, expected) in [
        ("{title,<<>>}", "0"),
        ("{moderated,true},{members_by_default,true}", "0"),
        ("{moderated,false},{members_by_default,false}", "0"),
        ("{moderated,true},{members_by_default,false}", "1"),
        ("{members_by_default,false}", "1"),
    ] {
        assert_eq!(
            of_ejabberd(options).room_field("moderatedroom"),
            expected,
            "{options}"
        );
    }
}

#[test]
fn each_form_of_an_affiliation_of_ejabberd_is_read() {
    let contents = of_ejabberd(
        r#"{affiliations,[{{<<"a">>,<<"a.example">>,<<>>},owner},
            {{<<"b">>,<<"a.example">>,<<>>},{member,<<"friend">>}},
            {{<<"c">>,<<"a.example">>,<<>>},{affiliation,outcast,<<"spam">>,undefined,#{}}}]}"#,
    );

    let found = all!(contents, Room)[0]
        .affiliations
        .iter()
        .map(|it| (it.affiliation.as_str(), it.reason.as_deref()));
    assert_eq!(
        Vec::from_iter(found),
        [
            ("owner", None),
            ("member", Some("friend")),
            ("outcast", Some("spam"))
        ]
    );
}

#[test]
fn the_options_of_ejabberd_that_muster_lacks_are_reported() {
    let contents = of_ejabberd(
        r#"{allow_query_users,false},{allow_visitor_status,true},{captcha_protected,true},
           {pubsub,<<"xmpp:pubsub.a.example">>},{hats_defs,[]},{mods,[]},{future,7}"#,
    );

    contents.assert_skipped(&[
        "setting allow_query_users",
        "setting captcha_protected",
        "setting pubsub",
        "setting future",
    ]);
    assert!(contents.losses().is_empty());
}

#[test]
fn lasting_roles_of_ejabberd_are_losses() {
    let roles = r#"{roles,[{{<<"loud">>,<<"a.example">>,<<>>},visitor},{{<<"calm">>,<<"a.example">>,<<>>},participant}]}"#;

    assert_eq!(
        of_ejabberd(roles).losses(),
        ["role visitor of loud@a.example"]
    );

    let contents = of_ejabberd(&format!("{roles},{{members_by_default,false}}"));
    assert_eq!(contents.losses(), ["role participant of calm@a.example"]);

    of_ejabberd(&format!("{roles},{{moderated,false}}")).assert_skipped(&[]);
}

#[test]
fn a_room_of_prosody_allows_no_more_private_messages_than_before() {
    for (options, expected) in [
        ("", "anyone"),
        ("allow_pm = 'participant';", "participants"),
        ("allow_pm = 'moderator';", "moderators"),
        ("allow_pm = 'affiliated'; members_only = true;", "anyone"),
    ] {
        let contents = of_prosody(options);
        assert_eq!(contents.room_field("allowpm"), expected, "{options}");
        contents.assert_skipped(&[]);
    }

    let contents = of_prosody("allow_pm = 'affiliated'; allow_modpm = true; logging = false;");
    assert_eq!(contents.room_field("allowpm"), "moderators");
    contents.assert_skipped(&["setting allow_pm", "setting allow_modpm"]);
}

#[test]
fn a_room_of_prosody_keeps_its_slow_mode() {
    let contents = of_prosody("slow_mode_duration = 30;");

    assert_eq!(contents.room_field("slow_mode_duration"), "30");
    contents.assert_skipped(&[]);
}

#[test]
fn visitors_who_could_write_gain_no_rights_as_participants() {
    let open = "{moderated,false},{members_by_default,false}";
    for limit in [
        "{allowpm,participants}",
        "{allow_private_messages_from_visitors,nobody}",
    ] {
        let contents = of_ejabberd(&format!("{open},{limit}"));
        assert_eq!(contents.room_field("changesubject"), "0");
        assert_eq!(contents.room_field("allowpm"), "moderators");
        contents.assert_skipped(&["change the subject", "send private messages"]);

        let contents = of_ejabberd(&format!("{open},{limit},{{members_only,true}}"));
        assert_eq!(contents.room_field("changesubject"), "1");
        assert_eq!(contents.room_field("allowpm"), "participants");
        contents.assert_skipped(&[]);
    }
}

#[test]
fn a_silenced_stranger_is_reported_unless_the_room_is_for_members() {
    let roles = r#"{roles,[{{<<"loud">>,<<"a.example">>,<<>>},visitor}]}"#;

    of_ejabberd(roles).assert_skipped(&["can write again. Ban the user"]);
    of_ejabberd(&format!("{roles},{{members_only,true}}")).assert_skipped(&[]);
}
