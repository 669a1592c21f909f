//! Messages as programs and administrators see them: sending, archives and their retention,
//! conversations, and the delivery status.

pub mod archives;
mod delivery_status;
pub mod requests;
pub mod retention;
pub mod routes;
