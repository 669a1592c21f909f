//! Starts, reloads and stops a node, and joins the state, the tasks and the routes of all subjects.
//!
//! Begin with `lifecycle`. `muster serve` and the tests start a node with [`node::Node`].

mod actor_setup;
pub mod api;
mod call_limits;
mod health;
mod lifecycle;
mod listeners;
pub mod node;
mod probes;
mod site_responder;
mod state;
