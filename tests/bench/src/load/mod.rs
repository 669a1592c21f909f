//! Loads: the behaviour of clients while a server is measured.

mod archive;
mod chat;
mod failover;
mod hold;
mod idle;
mod login;
mod offline;
mod presence;
mod ramp_up;
mod real_use;
mod register;
mod relay;
mod report;
mod resumption;
mod room;
mod window;

pub use archive::{Archive, ArchiveQuery};
pub use chat::{Chat, Pace};
pub use failover::Failover;
pub(crate) use hold::FinalFigures;
pub use hold::{HeldSessions, Phase, PhaseController, Status};
pub use idle::Idle;
pub use login::LoginStorm;
pub use offline::Offline;
pub use presence::Groups;
pub use real_use::{Meters, Population, RealUse, StoreUsage, capacity, phase, sizing};
pub use register::Register;
pub(crate) use relay::Relay;
pub use report::{LoadParameters, Report};
pub use room::Rooms;
