//! Cargo chooses the features of dependencies for the selected crates, and compiles a dependency
//! again for each choice. This empty crate is a default member of the workspace, and `make t`
//! selects it beside the tested crate. So `cargo run`, `cargo test` and all development builds of
//! the `Makefile` share the compiled dependencies.
