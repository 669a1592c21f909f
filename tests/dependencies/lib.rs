//! An empty crate that makes all development builds share their compiled dependencies.
//!
//! Cargo chooses the features of dependencies for the selected crates, and compiles a dependency
//! again for each choice. This crate is a default member of the workspace, and `make t` selects it
//! beside the tested crate. So `cargo run`, `cargo test` and all development builds of the
//! `Makefile` make the same choice.
//!
//! Its `Cargo.toml` has the list of dependencies and features.
