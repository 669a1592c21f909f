//! A node joins while accounts and rooms are in use. Some of them move to it, and
//! no client notices.

use muster_tests::stage::SimulatedNodes;

use super::{UserPair, talk_until};

#[test]
#[ignore = "slow: make test-all"]
fn what_is_said_while_a_node_joins_arrives() {
    let nodes = SimulatedNodes::start(module_path!(), 1);
    let mut stage = nodes.stage([0]);
    let mut couples = UserPair::some(&mut stage, 6);
    let addresses = Vec::from_iter(couples.iter().flat_map(UserPair::addresses));

    for number in [1, 2] {
        stage.scene(&format!("Node {number} joins"));
        nodes.run(number);
        talk_until(&mut couples, || nodes.are_settled(number + 1));
    }

    stage.scene("The new ones own some of what they talk by");
    let owners: Vec<_> = addresses
        .iter()
        .map(|address| nodes.owner_of(address))
        .collect();
    for number in 0..3 {
        assert!(owners.contains(&number), "{owners:?}");
    }

    stage.scene("Newcomers on the new nodes find everybody");
    let mut late = nodes.stage([1, 2]);
    let nurse = late.enter("nurse@capulet.lit/kitchen");
    let friar = late.enter("friar@capulet.lit/cell");
    nurse.says("<message to='{friar}' type='chat'><body>Help!</body></message>");
    friar.hears("<message from='{nurse}' type='chat'><body>Help!</body></message>");
}
