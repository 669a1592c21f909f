//! Shared groups: the server adds contacts and rooms to the accounts of their members.

use muster_tests::on_every_stage;
use muster_tests::setup::{ask_for_roster, enter_room, listen_for};

const HALL: &str = "hall@conference.capulet.lit";

fn push(item: &str) -> String {
    format!(
        "<iq type='set' id='{{any}}'><query xmlns='jabber:iq:roster' ver='{{any}}'>{item}</query></iq>"
    )
}

on_every_stage! {
    fn members_become_contacts_and_strangers_again(stage: &mut Stage) {
        let (juliet, nurse) = (stage.enter("juliet@capulet.lit/balcony"), stage.enter("nurse@capulet.lit/kitchen"));
        let pairs = [(&juliet, "nurse"), (&nurse, "juliet")];
        for (player, _) in &pairs {
            ask_for_roster(player);
        }
        stage.group(&["juliet@capulet.lit", "nurse@capulet.lit"], &[]);
        for (player, other) in pairs {
            player.hears(&push(&format!("<item jid='{other}@capulet.lit' subscription='both'><group>House</group></item>")));
            player.hears(&format!("<presence from='{{{other}}}' _='{{any}}'>{{any}}</presence>"));
        }

        stage.scene("The nurse leaves the group");
        stage.group(&["juliet@capulet.lit"], &[]);
        for (player, other) in pairs {
            player.hears_all(&[
                &push(&format!("<item jid='{other}@capulet.lit' subscription='remove'/>")),
                &format!("<presence type='unavailable' from='{{{other}}}' _='{{any}}'/>"),
            ]);
        }
        nurse.says("<presence><show>dnd</show></presence>");
        juliet.hears_nothing_more();
    }

    fn a_member_enters_the_room_of_the_group_until_she_leaves_the_group(stage: &mut Stage) {
        let juliet = stage.enter("juliet@capulet.lit/balcony");
        stage.group(&["juliet@capulet.lit"], &[HALL]);
        let heard = enter_room(&juliet, &format!("{HALL}/Juliet"));
        assert!(heard.iter().any(|heard| String::from(heard).contains("affiliation='member'")), "{heard:?}");
        stage.group(&[], &[HALL]);
        listen_for(&juliet, |heard| String::from(heard).contains("code='321'"));
    }
}
