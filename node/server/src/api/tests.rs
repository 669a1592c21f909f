use muster_api::error;
use serde_json::{Value, json};

use super::*;

#[test]
fn every_operation_is_described_completely() {
    let document = json!(document());
    let paths = document["paths"].as_object().unwrap().values();
    assert_eq!(
        paths
            .map(|methods| methods.as_object().unwrap().len())
            .sum::<usize>(),
        all().count()
    );
    let mut ids = std::collections::BTreeSet::new();
    for Operation {
        method,
        path,
        permission,
        ..
    } in all()
    {
        let operation = &document["paths"][path][method];
        assert!(
            operation["summary"]
                .as_str()
                .is_some_and(|text| text.ends_with('.')),
            "{method} {path}"
        );
        let tokens = permission
            .token_scope_names()
            .into_iter()
            .map(|scope| json!({ "token": [scope] }));
        let cookie = (!permission.is_public()).then(|| json!({ "cookie": [] }));
        assert_eq!(
            operation["security"],
            tokens.chain(cookie).collect::<Value>(),
            "{method} {path}"
        );
        let responses = operation["responses"].as_object().unwrap();
        let statuses: Vec<_> = responses.keys().collect();
        assert!(statuses[0].starts_with("20") && statuses.len() == error::ERRORS.len() + 2);
        assert!(responses[statuses[0]]["content"]["application/json"]["schema"].is_object());
        let id = operation["operationId"].as_str().unwrap();
        assert!(
            ids.insert(id) && id.starts_with(operation["tags"][0].as_str().unwrap()),
            "{id}"
        );
        let has_body = matches!(*method, "post" | "put" | "patch");
        let is_action = [
            "/drain",
            "{action}",
            "/password-link",
            "/send",
            "/sites/rotation",
            "/blocks/{contact}",
            "/test",
        ]
        .iter()
        .any(|end| path.ends_with(end));
        assert_eq!(
            operation["requestBody"].is_object(),
            has_body && !is_action,
            "{method} {path}"
        );
        let parameters = operation["parameters"].as_array().into_iter().flatten();
        let (in_path, others): (Vec<&Value>, Vec<_>) =
            parameters.partition(|one| one["in"] == "path");
        assert_eq!(in_path.len(), path.matches('{').count(), "{method} {path}");
        assert!(
            others.iter().all(|one| one["description"].is_string()),
            "{method} {path}"
        );
    }
    for reference in document.to_string().split("\"$ref\":\"#").skip(1) {
        let pointer = reference.split('"').next().unwrap();
        assert!(document.pointer(pointer).is_some(), "{pointer}");
    }
}

#[test]
fn query_and_header_parameters_come_from_the_handler() {
    let document = json!(document());
    let names = |path: &str, method: &str| {
        let parameters = document["paths"][path][method]["parameters"]
            .as_array()
            .unwrap()
            .iter();
        parameters
            .map(|one| json!([one["in"], one["name"], one["required"]]))
            .collect::<Vec<_>>()
    };
    let optional = ["prefix", "after", "limit", "domain", "enabled", "waiting"];
    assert_eq!(
        names("/accounts", "get"),
        optional.map(|name| json!(["query", name, false]))
    );
    assert_eq!(names("/ring", "get"), [json!(["query", "jid", true])]);
    assert_eq!(
        names("/messages", "post"),
        [json!(["header", "idempotency-key", false])]
    );
}

#[test]
fn a_path_with_a_parameter_hides_no_literal_path() {
    let mut paths = Vec::from_iter(all().map(|operation| operation.path));
    paths.sort_unstable();
    paths.dedup();

    for (position, path) in paths.iter().enumerate() {
        let is_match = |earlier: &&&str| actix_web::dev::ResourceDef::new(**earlier).is_match(path);
        assert_eq!(paths[..position].iter().find(is_match), None, "{path}");
    }
}
