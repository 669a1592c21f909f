//! Tools that know no setting and no account: time, hashes, text formats, containers and errors.

pub mod codecs;
pub mod datetime;
mod defaults;
pub mod disco;
pub mod doubt;
pub(crate) mod hash;
pub mod networks;
pub mod secret;
pub mod sorted_map;
pub(crate) mod store_errors;
pub(crate) mod time;
pub mod token_bucket;
pub mod uri;
pub mod write_queue;
