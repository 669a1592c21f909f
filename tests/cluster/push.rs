//! The deadline of an unacknowledged message moves with its account.

use std::sync::Arc;

use muster_tests::Stage;
use muster_tests::setup::chat;
use muster_tests::stage::Nodes;

#[test]
fn a_frozen_phone_is_notified_once_after_a_failover_or_a_handover() {
    let nodes = Arc::new(Nodes::start(4, ""));
    let mut stage = Stage::at(&nodes, vec![0, 1]);
    let mut enter_at = |name: &str, owner: &str| {
        let mut accounts = (0..).map(|number| format!("{name}{number}@verona.lit"));
        let account = accounts.find(|account| nodes.owner_of(&stage.real(account)) == owner).unwrap();
        (stage.enter(&format!("{account}/r")), account)
    };
    let ((app, service), (romeo, _)) = (enter_at("app", "node-0"), enter_at("romeo", "node-1"));
    let phones = [enter_at("juliet", "node-2").0, enter_at("nurse", "node-3").0];
    for phone in &phones {
        let enable = format!("<enable xmlns='urn:xmpp:push:0' jid='{service}/r' node='phone'/>");
        phone.asks(&format!("<iq id='e' type='set'>{enable}</iq>"), "<iq id='e' type='result'/>");
        phone.asks(
            "<enable xmlns='urn:xmpp:sm:3' resume='true'/>",
            "<enabled xmlns='urn:xmpp:sm:3' _='{any}'/>",
        );
    }
    phones.iter().for_each(|phone| drop(chat(&romeo, phone, "Hist!")));

    stage.scene("One owner dies, and the other one leaves");
    nodes.take(2).kill();
    nodes.take(3).stop().unwrap();
    let mut notified = [(); 2].map(|()| app.hears_something().attr("from").unwrap().to_owned());
    notified.sort();
    assert_eq!(notified, phones.each_ref().map(|phone| phone.account()));
    app.hears_nothing_more();
}
