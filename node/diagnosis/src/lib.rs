//! The state of a cluster for operators: health, the checks of `muster doctor`, traffic, traces, the
//! audit log and support bundles.
//!
//! This crate collects the findings of the other subjects, so it imports most of them.

pub mod doctor;
pub mod health;
pub mod histories;
pub mod member_events;
pub mod node_settings;
mod queued_messages;
pub mod requests;
pub mod routes;
pub mod state;
pub mod support_bundle;
pub mod top;
pub mod traces;
pub mod traffic;
