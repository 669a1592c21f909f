//! The order of the modules in `actors`, and the places of methods. `--nocapture`
//! prints the figures.

use std::collections::HashMap;

use crate::mechanisms::server_sources;
use crate::{assert_none, root};

/// The modules of `actors/src`. Each imports only from those before it. A group
/// follows its members.
const ACTORS_LAYERS: &[&str] = &[
    "storage",
    "runtime/clock",
    "runtime/live_options",
    "runtime/redacted",
    "runtime/sabotage",
    "runtime/metrics",
    "runtime/executor",
    "runtime/mailbox",
    "runtime/membership",
    "runtime",
    "tasks",
    "poison",
    "delivery/key_source",
    "delivery/completion",
    "delivery/retention",
    "delivery/input",
    "delivery/tracker",
    "delivery/exactly_once",
    "delivery/refusal",
    "delivery/store_outage",
    "delivery",
    "requests",
    "other_sites",
    "overload",
    "account_providers",
    "diagnostics",
    "federation",
    "kinds",
    "message",
    "state/replicas",
    "state/registry",
    "state/unconfirmed",
    "state/moving_slots",
    "state",
    "context",
    "router",
    "services/broadcasts",
    "services/block_lists",
    "services/accounts",
    "services/groups",
    "services/login_limits",
    "services/registration",
    "services",
    "replication",
    "handover",
    "dispatcher",
    "entity",
    "connection",
    "system",
];

/// The fields of `NodeContext`, its inherent methods, and the files with such methods.
const CONTEXT_MAX: [usize; 3] = [28, 150, 20];

fn begins_function(line: &str) -> bool {
    let mut words = line.split_whitespace().skip_while(|word| {
        ["async", "const", "pub"].contains(word)
            || word.starts_with("pub(")
            || *word == "super)"
            || *word == "crate)"
    });
    words.next() == Some("fn")
}

fn first_name(text: &str) -> &str {
    text.split(|char: char| !char.is_alphanumeric() && char != '_')
        .next()
        .unwrap()
}

/// The position of the layer that contains a path, whose names are separated by `/` or `::`.
pub fn layer_of(layers: &[&str], path: &str) -> Option<usize> {
    let names = || {
        path.split(['/', ':'])
            .filter(|name| !name.is_empty())
            .map(first_name)
    };
    layers
        .iter()
        .position(|layer| layer.split('/').eq(names().take(layer.split('/').count())))
}

/// The paths that a file names from the root of its crate, each with the rest of its line. `path`
/// is relative to the `src` of that crate.
pub fn imports(path: &str, text: &str) -> Vec<String> {
    // So many `super` lead from this file to the root of the crate.
    let to_root = "super::".repeat(path.trim_end_matches("/mod.rs").split('/').count());
    let code = text
        .lines()
        .filter(|line| !line.trim_start().starts_with("//"))
        .collect::<Vec<_>>()
        .join("\n");
    let before_tests = code.split("\nmod tests {").next().unwrap();
    let targets = code
        .split("crate::")
        .skip(1)
        .chain(before_tests.split(&to_root).skip(1));
    targets
        .map(|rest| rest.lines().next().unwrap_or_default().to_owned())
        .collect()
}

/// The imports of a file that name no permitted layer.
fn upward_imports(layers: &[&str], path: &str, text: &str) -> Vec<String> {
    let permitted = &layers[..layer_of(layers, path).map_or(0, |own| own + 1)];
    imports(path, text)
        .iter()
        .filter(|rest| layer_of(permitted, rest).is_none())
        .map(|rest| first_name(rest).to_owned())
        .collect()
}

fn check_layers(files: &[(String, String)], directory: &str, layers: &[&str], exempt: &[&str]) {
    let mut faults = Vec::new();
    for (name, text) in files {
        let Some(path) = name
            .strip_prefix(directory)
            .filter(|path| !exempt.contains(path))
        else {
            continue;
        };
        if layer_of(layers, path).is_none() {
            faults.push(format!(
                "{name}: it belongs to no layer of tests/tidy/layers.rs"
            ));
        }
        let advice =
            "import one module at a time, and only from the earlier layers of tests/tidy/layers.rs";
        faults.extend(
            upward_imports(layers, path, text)
                .iter()
                .map(|it| format!("{name}: crate::{it}: {advice}")),
        );
    }
    assert_none(faults);
}

#[test]
fn the_layers_of_actors_import_in_one_direction() {
    let text = "use crate::context::NodeContext; use crate::connection::Socket;";
    assert_eq!(
        upward_imports(ACTORS_LAYERS, "router.rs", text),
        ["connection"]
    );
    assert_eq!(
        upward_imports(ACTORS_LAYERS, "overload/mod.rs", text),
        ["context", "connection"]
    );
    let text = "use super::super::system; use crate::System; pub(in crate::connection) struct A;";
    assert_eq!(
        upward_imports(ACTORS_LAYERS, "entity/a.rs", text),
        ["System", "connection", "system"]
    );
    check_layers(&server_sources(), "actors/src/", ACTORS_LAYERS, &["lib.rs"]);
    let text = "use crate::state::replicas::Replicas; use crate::state::registry::Kinds;";
    assert_eq!(
        upward_imports(ACTORS_LAYERS, "state/replicas.rs", text),
        ["state"]
    );
}

/// The bodies of the inherent `impl` blocks of `NodeContext` in a file.
fn context_blocks(text: &str) -> String {
    text.split("\nimpl NodeContext {")
        .skip(1)
        .filter_map(|rest| rest.split("\n}").next())
        .collect()
}

/// The names of the methods that a file calls on a `NodeContext`.
fn context_calls(text: &str) -> Vec<String> {
    let code = format!("{text}{}", context_blocks(text).replace("self", "context"));
    let code = code
        .split_whitespace()
        .collect::<String>()
        .replace(".clone()", "")
        .replace("?.", ".");
    let uses = ["context.", "node.", "node().", "NodeContext::"]
        .into_iter()
        .flat_map(|it| code.split(it).skip(1));
    let calls = uses.filter(|rest| rest[first_name(rest).len()..].starts_with(['(', ':']));
    calls.map(|rest| first_name(rest).to_owned()).collect()
}

/// The call of a method needs no import, so the check of imports does not find it.
#[test]
fn no_layer_of_actors_calls_a_method_that_a_later_one_adds_to_the_context() {
    let text =
        "context.clone()\n.a(); context.field; self.b();\nimpl NodeContext {\n self.c::<M>()\n}";
    assert_eq!(context_calls(text), ["a", "c"]);
    let files = server_sources();
    let mut methods = HashMap::new();
    let mut faults = Vec::new();
    for (name, text) in &files {
        for rest in context_blocks(text).split(" fn ").skip(1) {
            methods.insert(first_name(rest).to_owned(), actors_layer(name));
        }
    }
    for (name, text) in files
        .iter()
        .filter(|(name, _)| actors_layer(name) >= layer_of(ACTORS_LAYERS, "context"))
    {
        let is_later = |call: &String| {
            methods
                .get(call)
                .is_some_and(|layer| *layer > actors_layer(name))
        };
        let calls = context_calls(text).into_iter().filter(is_later);
        faults
            .extend(calls.map(|call| format!("{name}: a later layer defines NodeContext::{call}")));
    }
    assert_none(faults);
}

fn actors_layer(name: &str) -> Option<usize> {
    layer_of(ACTORS_LAYERS, name.strip_prefix("actors/src/")?)
}

/// The inherent `impl` blocks of a file: the name of the type, and the number of functions.
fn inherent_blocks(text: &str) -> Vec<(&str, usize)> {
    let blocks = text.split("\nimpl").skip(1).filter_map(|rest| {
        let (head, body) = rest.split("\n}").next()?.split_once('{')?;
        let mut depth = 0;
        let (after_generics, _) = head.char_indices().find(|(at, char)| {
            depth +=
                i32::from(*char == '<') - i32::from(*char == '>' && !head[..*at].ends_with('-'));
            depth == 0 && char.is_whitespace()
        })?;
        let name = first_name(
            head[after_generics..]
                .trim()
                .split('<')
                .next()?
                .rsplit("::")
                .next()?,
        );
        let functions = body.lines().filter(|line| begins_function(line)).count();
        head.split_whitespace()
            .all(|word| word != "for")
            .then_some((name, functions))
    });
    blocks.collect()
}

fn declares(text: &str, name: &str) -> bool {
    text.match_indices(name).any(|(at, _)| {
        ["struct ", "enum ", "type "]
            .iter()
            .any(|word| text[..at].ends_with(word))
            && first_name(&text[at..]) == name
    })
}

/// The directory of a file's module: `system/` for `system.rs` if it exists, and otherwise the
/// directory of the file.
fn own_directory(name: &str) -> String {
    let module = name.trim_end_matches(".rs");
    format!(
        "{}/",
        if root().join(module).is_dir() {
            module
        } else {
            name.rsplit_once('/').unwrap().0
        }
    )
}

#[test]
fn a_type_has_inherent_methods_only_in_its_own_directory() {
    let text =
        "\nimpl<F: Fn() -> A<B>> a::Room<F> {\n    fn a() {}\n}\nimpl Drop\n    for Room {\n}";
    assert_eq!(inherent_blocks(text), [("Room", 1)]);
    let files = server_sources();
    let mut faults = Vec::new();
    for (name, text) in &files {
        let of_crate = || {
            files
                .iter()
                .filter(|(other, _)| other.split("/src/").next() == name.split("/src/").next())
        };
        for (owner, _) in inherent_blocks(text)
            .into_iter()
            .filter(|(owner, _)| !declares(text, owner))
        {
            let homes: Vec<_> = of_crate()
                .filter(|(_, text)| declares(text, owner))
                .map(|(it, _)| own_directory(it))
                .collect();
            // A type that a macro declares is not found.
            if !homes.is_empty() && !homes.iter().any(|home| name.starts_with(home)) {
                faults.push(format!(
                    "{name}: move the methods of {owner} to {}",
                    homes.join(" or ")
                ));
            }
        }
    }
    assert_none(faults);
}

#[test]
fn the_context_of_a_node_stays_small() {
    let [mut fields, mut methods, mut files] = [0; 3];
    for (name, text) in server_sources() {
        if let Some((_, rest)) = text.split_once("pub struct NodeContext {") {
            let lines = rest.lines().take_while(|line| *line != "}");
            fields = lines
                .filter(|line| line.ends_with(',') && !line.contains("//"))
                .count();
        }
        let blocks = inherent_blocks(&text)
            .into_iter()
            .filter(|(owner, _)| *owner == "NodeContext");
        let count: usize = blocks.map(|(_, functions)| functions).sum();
        let may_add = actors_layer(&name) <= layer_of(ACTORS_LAYERS, "entity");
        assert!(
            count == 0 || may_add,
            "{name}: the layers after `entity` add no methods to NodeContext"
        );
        (methods, files) = (methods + count, files + usize::from(count > 0));
    }
    println!("NodeContext: {fields} fields, {methods} methods, {files} files");
    let fits = [fields, methods, files]
        .iter()
        .zip(CONTEXT_MAX)
        .all(|(count, max)| (1..=max).contains(count));
    assert!(
        fits,
        "the limits are {CONTEXT_MAX:?}: give the new part a type with its own methods"
    );
}

/// The modules of `actors/sites/src`, in the order of their imports.
const SITES_LAYERS: &[&str] = &[
    "error",
    "fence",
    "parts",
    "links",
    "logs",
    "repair",
    "copy",
    "homes",
    "inbox",
    "local_site",
];

#[test]
fn the_layers_of_sites_import_in_one_direction() {
    let files = server_sources();
    check_layers(&files, "actors/sites/src/", SITES_LAYERS, &["lib.rs"]);
}

/// The modules of `actors/storage/src/postgres`, in the order of their imports.
const POSTGRES_LAYERS: &[&str] = &[
    "sql",
    "errors",
    "refusal",
    "tls",
    "connection",
    "server",
    "citus",
    "direct",
    "late",
    "long_fields",
    "function",
    "query_sql",
    "write_sql",
    "session",
    "partitions",
    "search",
    "schema",
    "queries",
    "writes",
    "register",
    "plan",
    "listed_standbys",
    "durability",
    "standbys",
    "scan",
    "maintenance",
    "worker",
];

#[test]
fn the_layers_of_postgres_import_in_one_direction() {
    // The directory counts as a crate, and the rest of its real crate as another one.
    let as_crate = |(name, text): (String, String)| {
        let text = text
            .replace("crate::postgres::", "super::")
            .replace("super::super::", "storage::")
            .replace("crate::", "storage::");
        (name, text)
    };
    let files: Vec<_> = server_sources().into_iter().map(as_crate).collect();

    let directory = "actors/storage/src/postgres/";
    check_layers(&files, directory, POSTGRES_LAYERS, &["mod.rs"]);
}
