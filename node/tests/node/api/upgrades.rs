//! The API refuses what an older node would not enforce.

use super::*;

#[test]
fn new_features_wait_for_an_older_node_and_the_error_names_it() {
    let api = Api::with("[auth]\niterations = 4096\n[[domain]]\nname = 'capulet.lit'\n");
    api.add("juliet@capulet.lit");
    let requests = [
        r#"PATCH /settings {"changes":{"domain.capulet.lit.room_creators":"admins"}}"#,
        r#"POST /domains {"name":"verona.example","room_creators":"admins"}"#,
        r#"PUT /rules {"rules":[{"name":"x","kinds":["request"],"namespace":["urn:x"],"action":"refuse"}]}"#,
        r#"PUT /accounts/juliet@capulet.lit/presence {"show":"dnd"}"#,
    ];
    let versions = &api.config.options.versions;

    versions.set_nodes([(11, "old")]);
    for request in requests {
        let Answer(status, answer, _) = api.send(&api.operator(), request);
        let is_named = answer.to_string().contains("the node old");
        assert!(status >= 400 && is_named, "{request}: {status} {answer}");
    }

    versions.set_nodes([(12, "old")]);
    for request in requests {
        let Answer(status, answer, _) = api.send(&api.operator(), request);
        assert!(status < 300, "{request}: {status} {answer}");
    }
}
