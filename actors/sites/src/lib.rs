//! The traffic between sites. A site is one of several clusters that serve the same domains, and
//! each account and room has its home at one of them.
//!
//! [`muster_proto::site`] has the decisions, and this crate does their I/O. It builds on
//! `muster_actors`, which reaches it only through the trait
//! [`muster_actors::other_sites::OtherSites`].
//!
//! Begin with [`LocalSite`], which implements that trait, owns the parts of this crate, and
//! handles the events of the links. Each part holds only earlier ones: [`Links`], [`Logs`],
//! the repairs, [`PrimaryCopy`] and [`Homes`]. The module `handlers` lists the requests and
//! notices between sites.

mod administration;
mod copy;
mod fence;
mod handlers;
mod homes;
mod inbox;
mod links;
mod local_site;
mod logs;
mod parts;
mod repair;
#[cfg(test)]
mod testing;

pub use administration::{SiteCall, call_site};
pub use copy::PrimaryCopy;
pub use homes::Homes;
pub use links::reads::LIST_TIME_MAX;
pub use links::table::{SiteTableError, read_site_table, recovery_proof};
pub use links::tls::{SiteJoinRequest, SiteTls};
pub use links::{LinkReport, LinkState, Links};
pub use local_site::{HasSite, LocalSite, SITES};
pub use logs::Logs;
