//! The list of features, and the documentation of it.

use std::collections::HashSet;

use muster_proto::hooks::{AddressKind, Features};

use crate::{Spec, all, table};

const COMPLIANCE: &str = include_str!("../../../../docs/compliance.md");

#[test]
fn the_documentation_names_every_feature_with_its_version() {
    let is_standard = |spec: &Spec| spec.name.starts_with("XEP-") || spec.name.starts_with("RFC ");
    for Spec {
        name,
        version,
        title,
    } in table().into_iter().filter(is_standard)
    {
        let row = format!("| {name} | {version} | {title} |");
        assert!(
            COMPLIANCE.contains(&row),
            "docs/compliance.md has no row that begins with {row:?}"
        );
    }
}

#[test]
fn the_documentation_promises_nothing_that_is_not_in_the_list() {
    let known: HashSet<&str> = table().into_iter().map(|spec| spec.name).collect();
    for line in COMPLIANCE
        .lines()
        .filter(|line| line.starts_with("| XEP-") || line.starts_with("| RFC "))
    {
        let spec = line.trim_start_matches("| ").split(" | ").next().unwrap();
        assert!(known.contains(spec), "{line}");
    }
}

#[test]
fn every_feature_comes_from_another_specification() {
    let mut seen = HashSet::new();
    for feature in all() {
        assert!(
            seen.insert(feature.spec().name),
            "{} is there twice",
            feature.spec().name
        );
    }
}

#[test]
fn no_request_has_two_handlers() {
    let mut seen = HashSet::new();
    for request in Features::new(all()).requests() {
        assert!(seen.insert(request), "{request:?}");
    }
}

#[test]
fn every_place_says_that_it_can_be_discovered() {
    let features = Features::new(all());
    for place in AddressKind::ALL {
        let advertised = features.announced(place);
        assert!(
            advertised.contains(&muster_proto::ns::DISCO_INFO),
            "{place:?}"
        );
        assert!(advertised.is_sorted(), "{place:?}");
    }
}
