//! The output of `muster usage`.

use muster_tenants::routes::usage::UsagePage;
use muster_tenants::usage::csv;
use serde::Deserialize;
use serde_json::Value;

/// The line above the usage. The second line appears only with several sites.
pub(super) const HINT: &str = "The usage in {month} (UTC).\n\
    Each site counts its own users. Add the rows of the other sites, which --site selects: {other_sites}";

pub(super) fn print_csv(page: &Value) {
    match UsagePage::deserialize(page) {
        Ok(page) => say!("{}", csv(&page.domains).trim_end()),
        Err(error) => eprintln!("error: the node has sent invalid rows: {error}"),
    }
}
