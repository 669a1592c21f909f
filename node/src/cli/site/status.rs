//! `muster site status`.

use crate::admin::sites::status::{SiteStatus, SitesStatus};
use crate::cli::remote::Remote;
use crate::cli::{Failure, to_failure};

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

pub(super) fn show(node: &Remote, is_json: bool) -> Result<(), Failure> {
    let status = node.get("/sites")?.into_result()?;
    if is_json {
        say!("{status:#}");
        return Ok(());
    }
    let status: SitesStatus = serde_json::from_value(status).map_err(to_failure)?;
    if status.me.is_none() {
        say!(
            "This cluster is no site. `muster site init` makes it the first one, and `muster site join` a further one."
        );
        return Ok(());
    }
    let rows = Vec::from_iter([COLUMNS.map(str::to_owned)].into_iter().chain(status.sites.iter().map(row)));
    let width = |column: usize| rows.iter().map(|row| row[column].len()).max().unwrap_or(0);
    for row in &rows {
        let cells = row.iter().enumerate().map(|(column, cell)| format!("{cell:0$}", width(column)));
        say!("{}", Vec::from_iter(cells).join("  ").trim_end());
    }
    for site in &status.sites {
        site.reason.as_ref().inspect(|reason| say!("{}: {reason}", site.name));
    }
    match status.standby_lag_seconds {
        Some(lag) => say!("The standby of this site is {lag:.1} s behind."),
        None => say!("No PostgreSQL standby of this site is known."),
    }
    Ok(())
}

fn row(site: &SiteStatus) -> [String; COLUMNS.len()] {
    let when = |is_shown: bool, text: String| if is_shown { text } else { "-".to_owned() };
    [
        format!("{}{}", site.name, if site.is_primary { " (primary)" } else { "" }),
        site.prefix.clone(),
        site.link.map_or_else(|| "this site".to_owned(), |link| format!("{link:?}").to_lowercase()),
        site.round_trip_ms.map_or_else(|| "-".to_owned(), |millis| format!("{millis:.0} ms")),
        when(!site.is_me, site.backlog_entries.to_string()),
        when(site.backlog_entries > 0, format!("{} s", site.oldest_entry_seconds)),
        site.accounts.to_string(),
        site.rooms.to_string(),
        site.generation.to_string(),
        site.addresses.join(" "),
    ]
}
