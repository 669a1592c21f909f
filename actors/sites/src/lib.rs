//! The traffic between sites. [`muster_proto::site`] has the decisions.
//!
//! Each part holds only earlier ones: [`Links`], [`Logs`], the repairs, [`PrimaryCopy`] and
//! [`Homes`]. [`LocalSite`] owns them, handles the events of the links, and implements
//! [`muster_actors::other_sites::OtherSites`].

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
