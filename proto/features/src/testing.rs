//! The test environment of `muster_proto`, with all features.

pub use muster_proto::testing::*;

/// An empty world with the default options and all features.
pub fn new_world() -> World {
    World::with_features(options(), crate::all())
}
