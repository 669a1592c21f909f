use std::collections::BTreeMap;

use serde_json::Value;

use super::*;

#[test]
fn every_route_is_described_with_its_scope_and_nothing_else_is() {
    let document: Value = serde_json::from_str(include_str!("openapi.json")).unwrap();
    let mut described = BTreeMap::new();
    for (path, methods) in document["paths"].as_object().unwrap() {
        for (method, operation) in methods.as_object().unwrap() {
            let scope = operation["security"][0]["token"][0].as_str().map(str::to_owned);
            described.insert((path.clone(), method.clone()), scope);
        }
    }
    let routes = OPERATIONS.iter().map(|operation| {
        let scope = operation.permission.map(|(scope, _)| scope.name().to_owned());
        ((operation.path.to_owned(), operation.method.to_owned()), scope)
    });
    assert_eq!(described, routes.collect());
}

#[test]
fn the_routes_of_one_path_follow_each_other() {
    let mut paths: Vec<_> =
        OPERATIONS.chunk_by(|one, next| one.path == next.path).map(|some| some[0].path).collect();
    let count = paths.len();
    paths.sort_unstable();
    paths.dedup();
    assert_eq!(paths.len(), count);
}
