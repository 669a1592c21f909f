//! Administration of rooms: their lists, configurations, affiliations and roles.
//!
//! A room decides by itself (`muster_proto::room`), so the handlers send it requests.

pub mod routes;
