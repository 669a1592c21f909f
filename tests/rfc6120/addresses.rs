//! Addresses in all scripts, and one form for each (RFC 7622).

use muster_tests::on_every_stage;
use muster_tests::setup::{enter_room, gather, listen_for};

const HALL: &str = "hall@conference.capulet.lit";
const MUC: &str = "<x xmlns='http://jabber.org/protocol/muc'/>";

on_every_stage! {
    fn accounts_and_resources_have_names_of_any_script(stage: &mut Stage) {
        let romeo = stage.enter("romeo@montague.lit/orchard");
        for (jid, bound) in [
            ("علی123@capulet.lit/گوشی", "علی123@capulet.lit/گوشی"),
            ("ИВАН@capulet.lit/🐎", "иван@capulet.lit/🐎"),
            ("jürgen@capulet.lit/I ❤️ U", "jürgen@capulet.lit/I ❤️ U"),
        ] {
            let player = stage.enter(jid);
            assert_eq!(player.jid().unwrap().as_str(), bound);
            romeo.says(&format!("<message to='{jid}' id='m'><body>Hist!</body></message>"));
            player.hears("<message from='{romeo}' id='m'><body>Hist!</body>{any}</message>");
            player.says("<message to='{romeo}' id='m'><body>Ay me!</body></message>");
            romeo.hears(&format!("<message from='{bound}' id='m'><body>Ay me!</body>{{any}}</message>"));
        }
    }

    fn nicknames_are_kept_as_written(stage: &mut Stage) {
        let juliet = stage.enter("juliet@capulet.lit/balcony");
        let romeo = stage.enter("romeo@montague.lit/orchard");
        gather(HALL, &[(&juliet, "Juliet")]);
        enter_room(&romeo, &format!("{HALL}/🐎"));
        juliet.hears(&format!("<presence from='{HALL}/🐎'>{{any}}</presence>"));
        for nick in [" The joker", "mia🔫", "דוד 1", "ﬁsh", "Henry Ⅳ", "x²", "👩🏽‍💻 🏴󠁧󠁢󠁳󠁣󠁴󠁿", "محمد‌رضا"] {
            romeo.says(&format!("<presence to='{HALL}/{nick}'/>"));
            juliet.hears("<presence type='unavailable' _='{any}'>{any}</presence>");
            juliet.hears(&format!("<presence from='{HALL}/{nick}'>{{any}}</presence>"));
            juliet.says(&format!("<message to='{HALL}/{nick}' type='chat' id='m'><body>Hist!</body></message>"));
            let heard = listen_for(&romeo, |heard| heard.name() == "message");
            assert_eq!(heard.attr("from"), Some(format!("{HALL}/Juliet").as_str()));
        }
    }

    fn nobody_takes_a_nickname_that_looks_the_same(stage: &mut Stage) {
        let juliet = stage.enter("juliet@capulet.lit/balcony");
        let romeo = stage.enter("romeo@montague.lit/orchard");
        gather(HALL, &[(&juliet, "Juliet C"), (&romeo, "Romeo")]);
        for nick in ["juliet c", "ＪＵＬＩＥＴ C", "Juliet  C", " Juliet C ", "Jul\u{200D}iet C\u{FE0F}"] {
            romeo.says(&format!("<presence to='{HALL}/{nick}'/>"));
            romeo.hears(&format!("<presence from='{HALL}/{nick}' type='error'>{{error cancel conflict}}</presence>"));
        }
        juliet.hears_nothing_more_in(HALL);
    }

    fn no_room_and_no_occupant_gets_an_address_that_only_other_networks_allow(stage: &mut Stage) {
        let romeo = stage.enter("romeo@montague.lit/orchard");
        for to in ["☃@conference.capulet.lit/Romeo", "hall@conference.capulet.lit/\u{F8FF}"] {
            romeo.says(&format!("<presence to='{to}'>{MUC}</presence>"));
            romeo.hears(&format!("<presence from='{to}' type='error' _='{{any}}'>{{error modify jid-malformed}}</presence>"));
        }
    }

    fn a_room_has_one_address(stage: &mut Stage) {
        let juliet = stage.enter("juliet@capulet.lit/balcony");
        let romeo = stage.enter("romeo@montague.lit/orchard");
        gather(HALL, &[(&juliet, "Juliet")]);
        for room in [format!("{HALL}."), format!("{HALL}。"), "HALL@conference.capulet.lit".into()] {
            romeo.says(&format!("<presence to='{room}/Juliet'>{MUC}</presence>"));
            romeo.hears(&format!("<presence from='{HALL}/Juliet' type='error'>{{error cancel conflict}}</presence>"));
        }
        juliet.hears_nothing_more_in(HALL);
    }
}
