//! The data that one [site](crate::site) copies from another.

pub mod copy;
pub mod move_data;
