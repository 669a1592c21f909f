//! A node drains: its slots move, and its clients are asked to reconnect. No other client notices.

use muster_tests::stage::SimulatedNodes;

use super::{UserPair, talk_until};

#[test]
fn sessions_and_rooms_of_others_go_on_when_a_node_leaves() {
    let nodes = SimulatedNodes::start(module_path!(), 3);
    let mut stage = nodes.stage([0, 1]);
    let mut couples = UserPair::some(&mut stage, 6);
    let addresses = Vec::from_iter(couples.iter().flat_map(UserPair::addresses));
    assert!(
        addresses.iter().any(|address| nodes.owner_of(address) == 2),
        "it owns some of them"
    );

    let mut guests = nodes.stage([2]);
    let guest = guests.enter("paris@verona.lit/street");
    nodes.drain(2);
    talk_until(&mut couples, || nodes.are_settled(2));

    guests.scene("Its own client is asked to come again, and finds another node");
    guest.hears_the_end("system-shutdown");
    let mut guests = nodes.stage([0, 1]);
    let paris = guests.enter("paris@verona.lit/street");
    paris.asks(
        "<iq id='p1' type='get'><ping xmlns='urn:xmpp:ping'/></iq>",
        "<iq id='p1' type='result'/>",
    );

    stage.scene("All is with those who stayed");
    for address in &addresses {
        assert_ne!(nodes.owner_of(address), 2);
    }
}
