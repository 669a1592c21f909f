//! Push notifications that cannot be delivered.

use muster_actors::storage::Batch;
use muster_proto::hooks::FEATURES;

use super::*;

#[test]
fn the_health_page_advises_to_turn_federation_on() {
    let api = Api::new();
    api.does("POST", "/accounts", "/accounts", json!({ "jid": "juliet@capulet.lit", "password": "secret" }));
    let registration = json!([{ "number": 1, "service": "push.example", "node": "phone", "options": null }]);
    let batch = Batch::unfenced(vec![FEATURES.set("juliet@capulet.lit", "push", &registration.to_string())]);
    let storage = api.running.as_ref().unwrap().system().unwrap().storage();
    actix_rt::Runtime::new().unwrap().block_on(storage.write(batch)).unwrap();
    api.does("POST", "/messages", "/messages", json!({ "to": "juliet@capulet.lit", "body": "Good morrow" }));
    let warning = eventually(|| {
        let health = api.does("GET", "/cluster/health", "/cluster/health", Value::Null);
        let mut warnings = health["warnings"].as_array().unwrap().iter().map(Value::to_string);
        warnings.find(|warning| warning.contains("push.example")).ok_or(health.to_string())
    });
    assert!(warning.contains("federation is off") && warning.contains("Turn federation on"), "{warning}");
    api.running.unwrap().stop().unwrap();
}
