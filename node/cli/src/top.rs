//! The output of `muster cluster top`.

use muster_diagnosis::routes::top::{Top, TopEntry, TopList};

use super::output;

fn row(entry: &TopEntry) -> [String; 4] {
    let nodes = entry.nodes.iter();
    let nodes = Vec::from_iter(nodes.map(|(node, count)| format!("{node}={count}")));
    [
        entry.name.clone(),
        entry.count.to_string(),
        format!("{:.1}", entry.per_second),
        nodes.join(" "),
    ]
}

pub(super) fn print(top: Top) {
    say!("The last {} seconds:", top.seconds);
    for (node, seconds) in &top.restarted {
        say!("{node} started again {seconds} seconds ago. Its earlier counts are missing.");
    }

    print_list("accounts", "ACCOUNT", Some(&top.accounts));
    print_list("rooms", "ROOM", Some(&top.rooms));
    print_list("domains", "DOMAIN", Some(&top.domains));
    print_list("addresses", "IP ADDRESS", top.addresses.as_ref());
}

/// `title` is the title of the first column.
fn print_list(name: &str, title: &str, list: Option<&TopList>) {
    match list {
        Some(TopList { unit, entries, .. }) if !entries.is_empty() => {
            let head = [title, unit.as_str(), "per second", "nodes"].map(str::to_uppercase);
            let rows = [head].into_iter().chain(entries.iter().map(row));
            say!("\n{}", output::table(rows));
        }
        _ => say!("\nNo {name} are listed."),
    }

    if let Some(TopList {
        unit, error_max, ..
    }) = list
        && *error_max > 0
    {
        say!("Each count can be too low by up to {error_max} {unit}.");
    }
}
