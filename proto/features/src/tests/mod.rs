//! Tests of the list of features, and conversations with the state machines while all
//! features are present.

mod accounts;
mod clocks;
mod export;
mod golden;
mod groups;
mod growth;
mod host;
mod journal;
mod list;
mod retention;
mod room;
mod session;
