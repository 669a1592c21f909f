//! This crate sends events to webhooks, journals and Redis streams. It also asks the filters of
//! delivery rules, and sends push notifications.

pub mod events;
pub mod filters;
pub mod push;
pub mod routes;
