//! The output of `muster usage`.

use muster_tenants::usage::{UsageRow, csv};
use serde_json::Value;

/// The line above the usage. The second line appears only with several sites.
pub(super) const HINT: &str = "The usage in {month} (UTC).\n\
    Each site counts its own users. Add the rows of the other sites, which --site selects: {other_sites}";

pub(super) fn print_csv(page: &Value) {
    match serde_json::from_value::<Vec<UsageRow>>(page["domains"].clone()) {
        Ok(rows) => say!("{}", csv(&rows).trim_end()),
        Err(error) => eprintln!("error: the node has sent invalid rows: {error}"),
    }
}
