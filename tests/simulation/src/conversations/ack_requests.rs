//! The times at which a node asks a client for an acknowledgement (XEP-0198 §4).

use super::*;

#[test]
fn a_client_is_asked_at_once_after_a_message_and_late_after_presence() {
    on_three_nodes(0, 2, 0, async |scene, _| {
        let mut client = super::handovers::log_in(&scene, 0, "reader", true).await;
        let message =
            format!("<message to='u1@{DOMAIN}/reader' type='chat'><body>hi</body></message>");
        let mut millis_until_request = async |stanza: &str| {
            let began = Instant::now();
            client.send(stanza).await.unwrap();
            while client.receive().await.unwrap().name != "r" {}
            began.elapsed().as_millis()
        };

        let after_presence = millis_until_request("<presence/>").await;
        let after_first = millis_until_request(&message).await;
        let after_second = millis_until_request(&message).await;

        assert!(
            (29_000..31_000).contains(&after_presence),
            "{after_presence}"
        );
        assert!(after_first < 100, "{after_first}");
        assert!((500..1_100).contains(&after_second), "{after_second}");
    });
}
