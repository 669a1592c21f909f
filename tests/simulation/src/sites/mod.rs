//! Several sites. Each is a cluster with its own network, store and gossip, and a further
//! network connects them.

mod checks;
mod colleagues;
mod histories;
pub(crate) mod links;
mod memory;
mod operations;
mod plan;
mod user;
mod world;

pub use muster_proto::site::SiteId;

pub use self::histories::{play, play_plan};
pub use self::links::Links;
pub use self::memory::{memory_growth_during_a_cut, run_alone};
pub use self::plan::{Plan, SiteAct, SiteFault};
pub use self::user::User;
pub use self::world::{Layout, World, simulate};
pub use crate::client::connection::{Connection, DOMAIN, PASSWORD};

/// The primary site. It has three nodes by default.
pub const VERONA: SiteId = SiteId(0);
/// The second site. It has two nodes by default.
pub const MANTUA: SiteId = SiteId(1);
/// The third site. It is a single node by default.
pub const PADUA: SiteId = SiteId(2);
/// All sites.
pub const SITES: [SiteId; 3] = [VERONA, MANTUA, PADUA];

/// The name of a site. Its prefix is the name and a hyphen.
pub fn name(site: SiteId) -> &'static str {
    ["verona", "mantua", "padua"][usize::from(site.0)]
}

/// The address of the account with this name.
pub fn account(name: &str) -> String {
    format!("{name}@{DOMAIN}")
}

/// The address of the room with this name.
pub fn room(name: &str) -> String {
    format!("{name}@conference.{DOMAIN}")
}
