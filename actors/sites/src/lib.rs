//! Connects several clusters, called sites, that serve the same domains. Each account and room has
//! one home site. This crate carries stanzas to that home, keeps the registry of homes, and moves
//! addresses between sites. The decisions without I/O are in [`muster_proto::site`].
//!
//! Begin with [`LocalSite`]. It implements [`muster_actors::other_sites::OtherSites`], through
//! which the rest of the node reaches other sites. It owns these parts, each of which uses only
//! earlier ones:
//!
//! - [`Links`]: the table of sites, connections, and requests to other sites.
//! - [`Logs`]: the stored, ordered logs that carry stanzas and notices to another site.
//! - The module `repair`: restores presence and rooms after a link was down.
//! - [`PrimaryCopy`]: this site's copy of the primary site's domains, settings and groups.
//! - [`Homes`]: the registry of homes, and moves.
//! - The module `inbox`: the receiving end of the logs.
//!
//! The links report new connections and tables through the trait `LinkEvents`. [`LocalSite`]
//! implements it in `local_site/handlers.rs`, and passes each event to the parts that need it.

mod copy;
mod error;
mod fence;
mod homes;
mod inbox;
mod links;
mod local_site;
mod logs;
mod parts;
mod repair;
#[cfg(test)]
mod testing;

pub use copy::PrimaryCopy;
pub use homes::Homes;
pub use links::reads::LIST_TIME_MAX;
pub use links::table::{SiteTableError, read_site_table, recovery_proof};
pub use links::tls::{SiteJoinRequest, SiteTls};
pub use links::{LinkReport, LinkState, Links};
pub use local_site::administration::{SiteCall, call_site};
pub use local_site::{HasSite, LocalSite, SITES};
pub use logs::Logs;
