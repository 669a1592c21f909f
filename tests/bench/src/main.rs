//! `muster-bench`: measures any XMPP server.
//!
//! The module `cli` has the commands. The library of this package has the loads, and its first page
//! says where to read on.

mod cli;

fn main() -> anyhow::Result<()> {
    cli::run()
}
