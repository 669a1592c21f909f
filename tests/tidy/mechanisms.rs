//! Each job has one mechanism. These rules refuse a second one in the server's code, and print the
//! figures with `--nocapture`.

use crate::{assert_none, sources};

/// The code that answers queries, or passes replies on.
const REPLY_PRODUCERS: &[&str] = &[
    "proto/store/",
    "actors/storage/",
    "proto/src/model/lists/",
    "proto/src/model/site/reads.rs",
    "proto/src/entities/machine/gather.rs",
    "proto/src/entities/room/history.rs",
    "actors/src/account_providers/providers.rs",
    "actors/src/services/broadcasts.rs",
    "actors/src/entity/",
    "actors/sites/src/links/reads.rs",
];

/// The code whose compare-and-set shares a batch with other writes, or must not be
/// repeated after a conflict.
const SINGLE_SWAPS: &[&str] = &[
    "proto/store/",
    "proto/src/model/accounts/stored.rs",
    "proto/src/model/topology/homes/stored.rs",
    "node/accounts/src/totp.rs",
];

/// The code that reads the system's date directly: for certificates, files, reports and
/// comparisons of clocks.
const DATE_READERS: &[&str] = &[
    "cluster/src/simulation.rs",
    "actors/storage/src/clock.rs",
    "node/dev/",
    "node/directory/ldap/",
    "node/diagnosis/src/doctor/",
    "node/certificates/acme/src/",
    "node/certificates/src/",
    "node/fleet/src/credentials/",
    "node/files/src/",
    "node/base/src/metrics.rs",
];

/// A text, the beginnings of the paths that may contain it, and the mechanism that
/// all other files use.
const MECHANISMS: &[(&str, &[&str], &str)] = &[
    // Tables.
    (" Reply::", REPLY_PRODUCERS, "the `Select` of a table"),
    ("(Reply::", REPLY_PRODUCERS, "the `Select` of a table"),
    (
        "collection::",
        &["proto/store/", "actors/storage/"],
        "a `table!`",
    ),
    (".with(Codec::BYTES)", &["proto/store/"], "`Typed::raw`"),
    ("Write::swap(", SINGLE_SWAPS, "`Document::update`"),
    // Tasks.
    (
        "time::interval(",
        &["cluster/", "actors/src/system", "node/cli/src/"],
        "`Tasks::every`",
    ),
    ("system.ring(", &[], "`System::on_owner`"),
    // These tasks check the ownership inside a step, which is long or covers many domains.
    (
        ".owns_name(",
        &[
            "actors/src/system",
            "node/accounts/src/users.rs",
            "node/tenants/src/domains/erasure.rs",
            "node/identity/src/refresh_tokens.rs",
            "node/directory/src/runner.rs",
        ],
        "`System::on_owner`",
    ),
    (
        ".owns_name_among(",
        &["node/certificates/acme/src/"],
        "`Tasks::on_owner`",
    ),
    // The view register has no owner. Its slot only places its keys in the store.
    (
        "Slot = Slot(0)",
        &["actors/storage/src/remote/register.rs"],
        "`Membership::owner_of_name`",
    ),
    (".inject_panic(", &[], "it only in tests"),
    // Requests.
    (
        "RequestMessage::",
        &[
            "actors/src/requests/",
            "actors/src/router/entity_requests.rs",
        ],
        "a `Request`",
    ),
    (
        ".expect_response(",
        &[
            "actors/src/requests/",
            "actors/src/router/entity_requests.rs",
            "actors/src/system/requests.rs",
        ],
        "`Requests::ask`",
    ),
    (
        "NodeMessage::Request(",
        &["actors/src/context.rs", "actors/src/dispatcher/"],
        "`Requests::ask`",
    ),
    // Sites.
    (
        "NodeContext",
        &[
            "actors/src/",
            "actors/sites/src/parts.rs",
            "actors/sites/src/local_site.rs",
        ],
        "the handles of `part!`",
    ),
    (
        " for NodeContext",
        &["actors/src/"],
        "a type that has its own state",
    ),
    ("muster_actors::extension", &["actors/sites/"], "`System`"),
    // Steps.
    ("&mut Out<", &["actors/src/entity/"], "`Step`"),
    (
        "&Env<'_>, step:",
        &[],
        "`Step`, which contains the environment",
    ),
    (
        "Effect::Ask(Box",
        &["proto/src/entities/machine/ask.rs"],
        "`Step::ask`",
    ),
    // Clocks.
    (
        "SystemTime::now",
        DATE_READERS,
        "`Instant` for a duration, or `muster_actors::now` for a date",
    ),
    (
        "wall_clock()",
        &[
            "cluster/src/simulation.rs",
            "cluster/src/node_id.rs",
            "actors/src/runtime/clock.rs",
            "actors/src/runtime/mailbox.rs",
        ],
        "`muster_cluster::clock::now`",
    ),
    (
        "from_millis(env.date",
        &["proto/src/entities/session/daily_quota.rs"],
        "`Env::now` for a rate limit",
    ),
    (
        "from_millis(step.date",
        &["proto/src/entities/session/daily_quota.rs"],
        "`Env::now` for a rate limit",
    ),
    // Retries.
    ("pause * 2", &["actors/storage/"], "`Backoff`"),
    ("backoff * 2", &["actors/storage/"], "`Backoff`"),
    // Small tools.
    (
        "counter!(",
        &["cluster/metrics/"],
        "`muster_metrics::declare!`",
    ),
    (
        "gauge!(",
        &["cluster/metrics/"],
        "`muster_metrics::declare!`",
    ),
    (
        "histogram!(",
        &["cluster/metrics/"],
        "`muster_metrics::declare!`",
    ),
    (
        "reqwest::",
        &["node/base/src/http_client/"],
        "`muster_base::http_client`",
    ),
    (
        "HttpServer::new",
        &["node/server/src/listeners.rs"],
        "`muster_http::serve`",
    ),
    (
        "HttpService::build",
        &["node/http/src/server.rs"],
        "`muster_http::serve`",
    ),
    ("struct SiteToken", &[], "`JoinToken` with a `Purpose`"),
    (
        "field.values.first()",
        &[],
        "the readers of `Form`, or `Field::first`",
    ),
    (
        "field.values[0]",
        &[],
        "the readers of `Form`, or `Field::first`",
    ),
    ("PoisonError", &[], "the locks of parking_lot"),
    // Older builds.
    ("Since::<8>", &[], "no mark, because no release is older"),
    ("Since::<9>", &[], "no mark, because no release is older"),
    ("Since::<10>", &[], "no mark, because no release is older"),
    ("Since::<11>", &[], "no mark, because no release is older"),
    (
        "ADD COLUMN",
        &[],
        "`StartError::OlderLayout` until the first release",
    ),
];

/// The limit of tasks and threads that start without `Tasks` and `critical`, by the beginning of
/// the path. The first match counts.
const SPAWNS: &[(&str, usize)] = &[
    // The supervisor.
    ("actors/src/tasks/", 3),
    // The driver watches its permanent tasks, and the node watches the driver.
    ("cluster/", 19),
    // The command waits for these threads.
    ("node/cli/src/", 4),
    // The monitor of a server catches the panics of its probes.
    ("node/directory/ldap/", 1),
    // Each of the others ends with one request, timer or connection.
    ("actors/sites/", 9),
    ("actors/src/", 19),
    ("actors/storage/", 3),
    ("node/import/", 3),
    ("node/http/src/", 1),
    ("node/api/", 1),
    ("node/base/", 6),
    ("node/demo/", 1),
    ("node/diagnosis/", 1),
    ("node/fleet/", 7),
    ("node/pages/", 7),
    ("node/server/", 3),
    ("node/transfer/", 1),
    ("node/directory/src/", 1),
    ("", 0),
];

/// The files of the server without their tests: path and text.
pub fn server_sources() -> Vec<(String, String)> {
    const NOT_SERVER: [&str; 6] = ["test", "bench", "golden", "fuzz", "contract", "chaos/"];
    let without_tests = |(name, text): (String, String)| {
        let is_inline = |at: &usize| {
            text[*at..]
                .lines()
                .nth(1)
                .is_some_and(|line| line.contains("mod ") && line.ends_with('{'))
        };
        let end = text
            .match_indices("\n#[cfg(test)]\n")
            .map(|(at, _)| at + 1)
            .find(is_inline);
        (name, text[..end.unwrap_or(text.len())].to_owned())
    };
    let is_server = |name: &str| !NOT_SERVER.iter().any(|word| name.contains(word));
    sources()
        .into_iter()
        .filter(|(name, _)| is_server(name))
        .map(without_tests)
        .collect()
}

#[test]
fn each_job_has_one_mechanism() {
    let files = server_sources();
    let mut faults = Vec::new();
    let lines = |files: &[(String, String)]| {
        files
            .iter()
            .map(|(_, text)| text.lines().count())
            .sum::<usize>()
    };
    println!(
        "{} lines of the server, {} lines of Rust",
        lines(&files),
        lines(&sources())
    );
    for (word, places, mechanism) in MECHANISMS {
        let is_use = |line: &str| line.contains(word) && !line.trim_start().starts_with("//");
        let users: Vec<_> = files
            .iter()
            .filter(|(_, text)| text.lines().any(is_use))
            .collect();
        println!("{:3} files contain {word}", users.len());
        let others = users
            .iter()
            .filter(|(name, _)| !places.iter().any(|place| name.starts_with(place)));
        faults.extend(others.map(|(name, _)| format!("{name}: {word}: use {mechanism}")));
    }
    assert_none(faults);
}

#[test]
fn only_clocks_converts_between_dates_and_cluster_times() {
    let mut faults = vec![];
    for (name, text) in server_sources() {
        for env in ["env", "step", "cx.step"] {
            let casts = [
                format!("Timestamp({env}.now"),
                format!("ClusterTime({env}.date"),
            ];
            faults.extend(
                casts
                    .iter()
                    .filter(|it| text.contains(*it))
                    .map(|it| format!("{name}: {it}")),
            );
        }
    }
    assert_none(faults);
}

#[test]
fn every_permanent_task_is_supervised() {
    const CALLS: [&str; 6] = [
        "::spawn(",
        ".spawn(",
        "spawn_local(",
        "spawn_on(",
        "spawn_fn(",
        "run_interval(",
    ];
    // A future of an actor ends with that actor.
    const EXEMPT: [&str; 2] = ["ctx.spawn(", "critical::task("];
    let is_spawn = |line: &&str| {
        let has = |word: &&str| line.contains(word);
        CALLS.iter().any(has) && !EXEMPT.iter().any(has) && !line.trim_start().starts_with("//")
    };
    let mut found = vec![vec![]; SPAWNS.len()];
    for (name, text) in server_sources()
        .into_iter()
        .filter(|(name, _)| !name.starts_with("node/dev/"))
    {
        let row = SPAWNS
            .iter()
            .position(|(place, _)| name.starts_with(place))
            .unwrap();
        found[row].extend(text.lines().filter(is_spawn).map(|_| name.clone()));
    }
    let advice = "use `Tasks` or `critical` for permanent work, and count other work in `SPAWNS`";
    let wrong = SPAWNS
        .iter()
        .zip(found)
        .filter(|((_, count), files)| files.len() > *count);
    assert_none(
        wrong
            .map(|(row, files)| format!("{row:?}: found {} in {files:?}: {advice}", files.len()))
            .collect(),
    );
}

#[test]
fn the_interface_of_machines_names_no_machine() {
    let (_, text) = sources()
        .into_iter()
        .find(|(name, _)| name == "proto/src/entities/machine/mod.rs")
        .unwrap();
    let named = ["session::", "room::", "site::", "accounts::"]
        .into_iter()
        .filter(|path| text.contains(path));
    assert_none(
        named
            .map(|path| format!("proto/src/entities/machine/mod.rs names {path}"))
            .collect::<Vec<_>>(),
    );
}
