//! Cargo chooses the features of dependencies for the selected crates, and compiles a dependency again for each choice.
//! `make t` selects this empty crate beside the tested one. So it shares the compiled dependencies with all other builds.
