//! Work on all [archives](crate::archive) of a domain.

pub mod sweep;
