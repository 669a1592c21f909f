//! What a node sends to other services: events for webhooks, journals and Redis streams, the
//! questions of delivery rules to their filters, and push notifications.

pub mod events;
pub mod filters;
pub mod push;
pub mod routes;
