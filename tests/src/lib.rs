//! Conversations with the server, written as scenes and played on four stages: machines in memory,
//! one node, a cluster of three, and two sites. The nodes are simulated by `muster_simulation`. The
//! feature `real-nodes` adds the same stages with real nodes.
//!
//! A scene uses the server as clients do: through connections. Sent and received XML is compared as
//! trees by the rules of [`pattern`].
//!
//! Begin with one of the scenes in `tests/xep/`. Then read `Stage`, which provides the server, and
//! `Player`, which is one client.

pub mod pattern;
pub mod player;
pub mod setup;
pub mod stage;
mod transcript;

pub use player::Player;
pub use stage::Stage;
