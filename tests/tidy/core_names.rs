//! The core (`proto/src`, `actors/src`) names no feature: neither its namespaces nor its name.
//! Comments may cite any specification.

use super::{assert_none, root, sources};

/// Features whose names are also common words, or parts of the core. Only their namespaces are
/// checked. The core has some types of these features, because other layers use them:
/// - Metrics use the outcomes of push notifications and the count of sleeping devices.
/// - HTTP uses the signed upload URLs.
/// - The configuration uses the STUN and TURN settings.
/// - The creation of an account sets the mark that `notices` reads.
const COMMON_WORDS: &str = "archive blocking caps client_state delay disco inbox interests notices ping private pubsub push register reports sleep time upload version";

/// The beginning of a path, what its files may name, and the reason. An empty path stands
/// for the whole core.
const EXCEPTIONS: &[(&str, &str, &str)] = &[
    (
        "",
        "DISCO_INFO DISCO_ITEMS PING DELAY",
        "XEP-0045, XEP-0060, XEP-0160 and keep-alives build on them",
    ),
    (
        "",
        "REGISTER REGISTER_FEATURE",
        "streams register accounts before any hook runs, and rooms register nicknames",
    ),
    (
        "",
        "MAM PUBSUB*",
        "nodes are a kind of entity, and accounts and rooms share the archive code and limit its queries",
    ),
    (
        "proto/src/entities/room/stored_names.rs",
        "slow_mode mentions occupant_id",
        "the format of stored rooms",
    ),
    (
        "proto/src/model/archive/remains.rs",
        "RETRACT OCCUPANT_ID occupant_id",
        "the format of stored tombstones, which commands read and write without a node",
    ),
    (
        "proto/src/entities/room/disco.rs",
        "COMMANDS",
        "lists the commands that features have registered",
    ),
    (
        "proto/src/model/options.rs",
        "*",
        "the settings of the operator, also those of features",
    ),
    (
        "proto/src/model/authorization.rs",
        "privileges",
        "one function decides all rights",
    ),
    (
        "proto/src/entities/session/roster/query.rs",
        "privileges",
        "asks that function whether a component may read a roster",
    ),
    (
        "proto/src/model/classify/",
        "*",
        "one table says what each kind of payload means to a user",
    ),
    (
        "proto/src/model/foreign_authors.rs",
        "MENTIONS mentions",
        "one table says where each kind of payload names its author",
    ),
    (
        "proto/src/model/events/texts.rs",
        "*",
        "a journal must tell texts from private data, whichever features exist",
    ),
    (
        "proto/src/operations/export.rs",
        "PRIVATE vcard",
        "the format of XEP-0227 has a place for each",
    ),
    (
        "proto/src/model/profile.rs",
        "vcard",
        "declares the table, which exports and imports also use",
    ),
    (
        "proto/src/entities/pubsub/managed.rs",
        "vcard vcard4 VCARD4_NODE",
        "the rights of a node depend on whether it is a part of a profile",
    ),
    (
        "proto/src/entities/room/persist.rs",
        "vcard",
        "a room that becomes temporary keeps its avatar",
    ),
    (
        "proto/src/",
        "user_search",
        "lists index its table, groups read it, and removals change it",
    ),
    (
        "proto/src/",
        "mucsub",
        "subscribers are a kind of receiver in rooms, and accounts fetch their messages",
    ),
    (
        "proto/src/stream/transitions.rs",
        "CSI",
        "its elements are no stanzas, so the stream reads them",
    ),
    (
        "proto/src/entities/session/",
        "CARBONS carbons",
        "an unacknowledged copy is delivered again as its original",
    ),
    (
        "proto/src/entities/sm_queue.rs",
        "carbons",
        "so the queue must keep such a copy through a failover",
    ),
    (
        "proto/src/entities/rules/answer.rs",
        "carbons",
        "a filter must not forge such a copy",
    ),
    (
        "proto/src/entities/rules/ask.rs",
        "BOOKMARKS STORAGE_BOOKMARKS bookmarks COMMANDS",
        "a filter gets no password, whichever features exist",
    ),
    (
        "proto/src/entities/session/guests.rs",
        "PUSH",
        "guests must not reach other servers through an app server",
    ),
    (
        "proto/src/entities/pubsub/private.rs",
        "BOOKMARKS STORAGE_BOOKMARKS bookmarks",
        "the rule applies while stored nodes are decoded, where no hook runs",
    ),
    (
        "proto/src/entities/pubsub/",
        "CAPS HINTS",
        "capabilities select the receivers of events, which no server stores",
    ),
    (
        "proto/src/entities/pubsub/",
        "AVATAR_METADATA avatars",
        "this item stays in memory, because each presence needs it",
    ),
];

/// The XEP that a line names first.
fn xep(line: &str) -> Option<&str> {
    line.get(line.find("XEP-")?..)?.get(.."XEP-0000".len())
}

/// The constants in `ns.rs` for the XEPs of features. A constant without a citation continues
/// the one before it.
fn namespaces(features: &str) -> Vec<String> {
    let declares = |line: &&str| line.contains("Spec::xep(") || line.contains("name: \"XEP-");
    let xeps: Vec<_> = features.lines().filter(declares).filter_map(xep).collect();
    let mut found = Vec::new();
    let mut cited = None;
    for line in std::fs::read_to_string(root().join("proto/xml/src/ns.rs"))
        .unwrap()
        .lines()
    {
        match line
            .strip_prefix("pub const ")
            .and_then(|rest| rest.split_once(':'))
        {
            Some((name, _))
                if cited.is_some_and(|it| xeps.contains(&it)) && !line.contains("muster:") =>
            {
                found.push(name.to_owned());
            }
            None if line.contains("XEP-") || line.contains("RFC ") => cited = xep(line),
            _ => {}
        }
    }
    found
}

/// The names of features that a line of code contains, in any case and in the singular too.
fn names_in<'a>(line: &str, features: &[&'a str]) -> Vec<&'a str> {
    // An underscore precedes each word. Parts of names in camel case count as words.
    let mut words = String::from("_");
    for (before, char) in " ".chars().chain(line.chars()).zip(line.chars()) {
        if before.is_lowercase() && char.is_uppercase() {
            words.push('_');
        }
        words.push(if char.is_alphanumeric() {
            char.to_ascii_lowercase()
        } else {
            '_'
        });
    }
    let words = words.replace("v_card", "vcard");
    let begins_word = |name: &str| words.contains(name) && words.contains(&format!("_{name}"));
    features
        .iter()
        .copied()
        .filter(|name| begins_word(name.trim_end_matches('s')))
        .collect()
}

fn has_constant(line: &str, constant: &str) -> bool {
    let mut paths = line.split(|char: char| !char.is_alphanumeric() && !"_:".contains(char));
    paths.any(|path| path.rsplit("ns::").next() == Some(constant) && path.contains("ns::"))
}

fn is_excepted(path: &str, name: &str) -> bool {
    let covers = |it: &str| {
        it.strip_suffix('*')
            .map_or(it == name, |prefix| name.starts_with(prefix))
    };
    EXCEPTIONS
        .iter()
        .any(|(files, names, _)| path.starts_with(files) && names.split(' ').any(covers))
}

#[test]
fn no_core_file_names_a_feature() {
    let sample = ["slow_mode", "hats", "occupant_id", "vcard"];
    assert_eq!(
        names_in(
            "RoomHat(slow_mode_seconds, \"occupant-id\", VCARD)",
            &sample
        ),
        sample
    );
    assert!(names_in("let what = 1;", &sample).is_empty() && !has_constant("ns::VCARD4", "VCARD"));
    let all = sources();
    let mut features = String::new();
    let mut names = Vec::new();
    for (path, text) in all
        .iter()
        .filter(|(_, text)| text.contains("impl Feature for"))
    {
        // The files beside `lib.rs` describe what the core implements.
        let Some((_, file)) = path
            .strip_prefix("proto/features/src/")
            .and_then(|it| it.split_once('/'))
        else {
            continue;
        };
        features.push_str(text);
        names.extend(
            file.split(['/', '.'])
                .next()
                .filter(|name| !COMMON_WORDS.split(' ').any(|it| it == *name)),
        );
    }
    let constants = namespaces(&features);
    assert!(
        names.contains(&"slow_mode") && constants.contains(&"HATS".to_owned()),
        "the features were not found"
    );
    let mut faults = Vec::new();
    for (path, text) in &all {
        let is_core = ["proto/src/", "actors/src/", "actors/sites/src/"]
            .iter()
            .any(|it| path.starts_with(it));
        if !is_core || path.contains("test") || path.contains("golden") {
            continue;
        }
        for (index, line) in text
            .split("#[cfg(test)]\nmod tests {")
            .next()
            .unwrap()
            .lines()
            .enumerate()
        {
            let code = if line.trim_start().starts_with("//") {
                ""
            } else {
                line
            };
            let mut found = names_in(code, &names);
            if code.contains("ns::") {
                found.extend(
                    constants
                        .iter()
                        .map(String::as_str)
                        .filter(|name| has_constant(code, name)),
                );
            }
            // A node builds the feature `Events` from its configuration.
            found.extend(
                ["muster_features", "impl Feature for"]
                    .into_iter()
                    .filter(|it| code.contains(it) && path != "proto/src/entities/events/mod.rs"),
            );
            let advice = |name| {
                format!(
                    "{path}:{}: {name} belongs in proto/features; use a hook",
                    index + 1
                )
            };
            faults.extend(
                found
                    .into_iter()
                    .filter(|name| !is_excepted(path, name))
                    .map(advice),
            );
        }
    }
    assert_none(faults);
}
