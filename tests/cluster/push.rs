//! The deadline of an unacknowledged message moves with its account.

use muster_tests::setup::chat;
use muster_tests::stage::SimulatedNodes;

#[test]
#[ignore = "slow: make test-all"]
fn a_frozen_phone_is_notified_once_after_a_failover_or_a_handover() {
    let nodes = SimulatedNodes::start(module_path!(), 4);
    let mut stage = nodes.stage([0, 1]);
    let mut enter_at = |name: &str, owner: usize| {
        let account = nodes.address_at(owner, name, "verona.lit");
        (stage.enter(&format!("{account}/r")), account)
    };
    let (app, service) = enter_at("app", 0);
    let (romeo, _) = enter_at("romeo", 1);
    let phones = [enter_at("juliet", 2).0, enter_at("nurse", 3).0];
    for phone in &phones {
        let enable = format!("<enable xmlns='urn:xmpp:push:0' jid='{service}/r' node='phone'/>");
        phone.asks(
            &format!("<iq id='e' type='set'>{enable}</iq>"),
            "<iq id='e' type='result'/>",
        );
        phone.asks(
            "<enable xmlns='urn:xmpp:sm:3' resume='true'/>",
            "<enabled xmlns='urn:xmpp:sm:3' _='{any}'/>",
        );
    }
    for phone in phones.iter() {
        drop(chat(&romeo, phone, "Hist!"));
    }

    stage.scene("One owner dies, and the other one leaves");
    nodes.kill(2);
    nodes.drain(3);
    nodes.wait_for(2);
    let mut notified = [(); 2].map(|()| app.hears_something().attr("from").unwrap().to_owned());
    notified.sort();
    assert_eq!(notified, phones.each_ref().map(|phone| phone.account()));
    app.hears_nothing_more();
}
