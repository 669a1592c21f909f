//! The stored progress of the [daily pass](crate::archive::sweep) over the archives of a domain.

use serde::{Deserialize, Serialize};

use super::limits::Limits;
use super::time_of;
use crate::base::time::Timestamp;
use crate::model::options::Options;
use crate::store::{Store, StoreError};

crate::store::table! {
    /// The last pass over a domain or a conference domain.
    pub ARCHIVE_SWEEP: Document<Progress> = "archive-sweep", Codec::JSON,
    owner: Domain, removal: Keep, moved: No, readers: None, damaged: Skip
}

/// The number of addresses in one step, for each node.
pub const STEP: usize = 256;

/// The state of the last pass, as the store keeps it.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Progress {
    /// The limits of the pass. A change begins a new pass.
    pub(crate) limits: Limits,
    /// The start of the pass, in microseconds since 1970.
    pub(crate) started: u64,
    /// The last address that was examined. `None`: the pass has ended.
    pub(crate) after: Option<String>,
}

/// Whether anything of this domain expires.
pub fn is_needed(options: &Options, domain: &str) -> bool {
    Limits::of_host(options, domain).is_any() || options.upload.is_some()
}

/// The start of the last pass over the first domain.
pub(super) async fn last_start(
    store: &(impl Store + ?Sized),
    options: &Options,
) -> Result<Option<Timestamp>, StoreError> {
    let first = options.domains.first().map(|domain| domain.name.clone());
    // If nothing expires, no pass runs, and the last one can be very old.
    let Some(name) = first.filter(|name| is_needed(options, name)) else {
        return Ok(None);
    };
    let last = ARCHIVE_SWEEP.get(name).read(store).await?;
    Ok(last
        .filter(|it| it.started > 0)
        .map(|it| time_of(it.started)))
}
