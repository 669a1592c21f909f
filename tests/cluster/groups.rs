//! Shared groups continue after the death of the node that owns some of their members.

use muster_tests::setup::{ask_for_roster, listen_for};
use muster_tests::stage::SimulatedNodes;

#[test]
#[ignore = "slow: make test-all"]
fn the_new_owner_of_a_member_withdraws_the_contacts_that_the_dead_owner_has_pushed() {
    let nodes = SimulatedNodes::start(module_path!(), 3);
    let mut stage = nodes.stage([0, 1]);
    let name = nodes.address_at(2, "guest", "capulet.lit");
    let players = [
        stage.enter("juliet@capulet.lit/balcony"),
        stage.enter(&format!("{name}/feast")),
    ];
    players.iter().for_each(ask_for_roster);
    stage.group(&["juliet@capulet.lit", &name], &[]);
    for player in players.iter() {
        drop(listen_for(player, |heard| heard.name() == "presence"));
    }

    nodes.kill(2);
    nodes.wait_for(2);
    stage.group(&["juliet@capulet.lit"], &[]);
    // The two come in any order. Without stream management, the new owner can also repeat the last
    // answer of the dead one.
    for player in &players {
        let mut is_removed = false;
        let mut is_unavailable = false;
        while !(is_removed && is_unavailable) {
            let heard = player.hears_something();
            is_removed |= String::from(&heard).contains("subscription='remove'");
            is_unavailable |= heard.attr("type") == Some("unavailable");
        }
    }
}
