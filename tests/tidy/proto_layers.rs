//! The order of the modules in `proto`. `proto/src/lib.rs` describes their groups.

use crate::assert_none;
use crate::layers::{imports, layer_of};
use crate::mechanisms::server_sources;

/// The layers of `proto/src`. Each imports only from itself and from those before it. The modules
/// of one layer call each other by design.
const LAYERS: &[&[&str]] = &[
    // `lib.rs` exports these names of other crates.
    &[
        "Element", "Jid", "Stanza", "form", "ns", "stanza", "store", "wire", "xml",
    ],
    &["base/defaults"],
    &["base/time"],
    &["base/hash"],
    &["base/datetime"],
    &["base/codecs"],
    &["base/uri"],
    &["base/secret"],
    &["base/networks"],
    &["base/sorted_map"],
    &["base/token_bucket"],
    &["base/disco"],
    &["base/doubt"],
    &["base/store_errors"],
    &["base/write_queue"],
    &["model/audit"],
    &["model/ids"],
    &["model/choices"],
    &["model/profile"],
    &["model/feature_table"],
    &["model/roster"],
    &["model/room_defaults"],
    &["model/suspension"],
    &["model/order"],
    &["model/classify"],
    &["model/node_memberships"],
    &["model/lists"],
    &["model/imported"],
    &["model/sasl"],
    &["model/runtime_settings"],
    &["model/push_provider"],
    &["model/domains"],
    &["model/federation"],
    &["model/upload"],
    &["model/stun_turn"],
    &["model/receivers"],
    &["model/revision_record"],
    &["model/archive_preference"],
    &["model/retention_clock"],
    &["model/groups"],
    &["model/rules"],
    &["model/topology"],
    &["model/versions"],
    &["model/registries"],
    // `Options` holds data of the earlier modules, and the later ones read it.
    &["model/options"],
    &["model/archive"],
    &["model/group_limits"],
    &["model/names"],
    &["model/rule_evaluation"],
    &["model/site"],
    &["model/address_kind"],
    &["model/push"],
    &["model/partition"],
    &["model/authorization"],
    &["model/outsiders"],
    &["model/share"],
    &["model/invitations"],
    &["model/accounts"],
    &["model/revisions"],
    &["model/maintenance"],
    &["model/foreign_authors"],
    &["model/author"],
    &["model/mucsub"],
    &["model/events"],
    &["entities/machine"],
    &["entities/sm_queue"],
    &["entities/archive"],
    // A hook gets the entity that calls it, and accounts, rooms and nodes share their checks.
    &[
        "entities/hooks",
        "entities/host",
        "entities/session",
        "entities/room",
        "entities/pubsub",
        "entities/events",
        "entities/rules",
        "entities/ended_rights",
        "entities/next",
    ],
    &["entities/external"],
    &["entities/component"],
    &["entities/remote_domain"],
    &["entities/site"],
    &["operations/lock"],
    &["operations/rules"],
    &["operations/groups"],
    &["operations/names"],
    &["operations/group_removal"],
    &["operations/accounts"],
    &["operations/archive"],
    &["operations/site"],
    &["operations/export"],
    &["stream"],
];

/// The only imports from a later layer. A step carries these two types for the entities, and
/// `machine` calls no hook.
const CARRIED_BY_STEPS: [&str; 2] = [
    "entities::hooks::Features;",
    "entities::hooks::FeatureChange;",
];

/// The public paths that only macros have or use.
const MACRO_PATHS: [&str; 3] = ["$crate::", "crate::audit!", "crate::with_defaults!"];

fn position(path: &str) -> Option<usize> {
    LAYERS
        .iter()
        .position(|modules| layer_of(modules, path).is_some())
}

/// The imports of a file that name a later layer or no layer. The public name of a module, such as
/// `crate::session`, names no layer, so it cannot hide an import.
fn forbidden_imports(path: &str, text: &str) -> Vec<String> {
    let mut code = MACRO_PATHS
        .iter()
        .fold(text.to_owned(), |code, it| code.replace(it, ""));

    // So many `super` lead from this file to its group.
    let depth = path.trim_end_matches("/mod.rs").matches('/').count();
    if let Some((group, _)) = path.split_once('/').filter(|_| depth > 0) {
        code = code.replace(&"super::".repeat(depth), &format!("crate::{group}::"));
    }

    let is_carried =
        |import: &str| path.starts_with("entities/machine/") && CARRIED_BY_STEPS.contains(&import);
    imports(path, &code)
        .into_iter()
        .filter(|import| position(import).is_none_or(|layer| Some(layer) > position(path)))
        .filter(|import| !is_carried(import))
        .collect()
}

#[test]
fn the_layers_of_proto_import_in_one_direction() {
    let mut faults = Vec::new();
    for (name, text) in server_sources() {
        let Some(path) = name.strip_prefix("proto/src/") else {
            continue;
        };

        let lists_modules = path == "lib.rs" || path.split('/').nth(1) == Some("mod.rs");
        if position(path).is_none() && !lists_modules {
            faults.push(format!("{name}: add it to tests/tidy/proto_layers.rs"));
        }
        if path != "lib.rs" {
            let advice =
                "name the group, and import only earlier layers of tests/tidy/proto_layers.rs";
            let imports = forbidden_imports(path, &text).into_iter();
            faults.extend(imports.map(|it| format!("{name}: crate::{it} ({advice})")));
        }
    }
    assert_none(faults);
}

#[test]
fn the_check_finds_each_way_to_a_later_layer() {
    let passes = |path, import| forbidden_imports(path, &format!("use {import};")).is_empty();

    for (path, import, is_permitted) in [
        ("model/options.rs", "crate::base::time::Timestamp", true),
        ("model/options.rs", "crate::model::topology::Sites", true),
        ("model/options.rs", "crate::model::site::Sites", false),
        ("entities/host.rs", "crate::entities::room::Room", true),
        ("model/options.rs", "crate::entities::room::Room", false),
        ("model/options.rs", "crate::room::Room", false),
        ("model/options.rs", "crate::{ns, room}", false),
        ("model/options.rs", "super::accounts::Operation", false),
        ("model/sasl/scram.rs", "super::Keys", true),
        ("model/sasl/scram.rs", "super::super::options", false),
        ("model/sasl/mod.rs", "super::super::stream", false),
        (
            "entities/machine/mod.rs",
            "crate::entities::hooks::Features",
            true,
        ),
        (
            "entities/machine/mod.rs",
            "crate::entities::hooks::Cx",
            false,
        ),
        (
            "entities/sm_queue.rs",
            "crate::entities::hooks::Features",
            false,
        ),
    ] {
        assert_eq!(passes(path, import), is_permitted, "{path}: {import}");
    }
}
