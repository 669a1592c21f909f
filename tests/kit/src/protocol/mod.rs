//! The client's side of a login and of stream management, without I/O. The clients of the kit,
//! the testbed and the simulation share these parts.
//!
//! This module uses none of the server's code, so that a test cannot share a bug with the server.
//!
//! Each client orders the steps of its login itself, and checks the answers itself. A scene
//! deviates from single steps, the load generator pipelines them, and the simulation times them.

pub mod sasl;
mod unacked;
pub mod xml;

pub use unacked::{Unacked, WrongCount};
