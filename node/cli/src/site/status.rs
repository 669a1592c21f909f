//! `muster site status`.

use muster_fleet::sites::status::{SiteStatus, SitesStatus};

use crate::output;

const COLUMNS: [&str; 10] = [
    "SITE",
    "PREFIX",
    "LINK",
    "ROUND TRIP",
    "BACKLOG",
    "OLDEST",
    "ACCOUNTS",
    "ROOMS",
    "GENERATION",
    "ADDRESSES",
];

pub(crate) fn print_status(status: SitesStatus) {
    if status.me.is_none() {
        say!(
            "This cluster is no site. `muster site init` makes it the first one, and `muster site join` a further one."
        );
        return;
    }
    say!(
        "{}",
        output::table(
            [COLUMNS.map(str::to_owned)]
                .into_iter()
                .chain(status.sites.iter().map(row))
        )
    );
    for site in &status.sites {
        site.reason
            .as_ref()
            .inspect(|reason| say!("{}: {reason}", site.name));
    }
    match status.standby_lag_seconds {
        Some(lag) => say!("The standby of this site is {lag:.1} s behind."),
        None => say!("No PostgreSQL standby of this site is known."),
    }
}

fn row(site: &SiteStatus) -> [String; COLUMNS.len()] {
    let when = |is_shown: bool, text: String| if is_shown { text } else { "-".to_owned() };
    [
        format!(
            "{}{}",
            site.name,
            if site.is_primary { " (primary)" } else { "" }
        ),
        site.prefix.clone(),
        site.link.map_or_else(
            || "this site".to_owned(),
            |link| format!("{link:?}").to_lowercase(),
        ),
        site.round_trip_ms
            .map_or_else(|| "-".to_owned(), |millis| format!("{millis:.0} ms")),
        when(!site.is_me, site.backlog_entries.to_string()),
        when(
            site.backlog_entries > 0,
            format!("{} s", site.oldest_entry_seconds),
        ),
        site.accounts.to_string(),
        site.rooms.to_string(),
        site.generation.to_string(),
        site.addresses.join(" "),
    ]
}
