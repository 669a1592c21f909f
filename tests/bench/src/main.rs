//! `muster-bench`: measures any XMPP server.

mod cli;

fn main() -> anyhow::Result<()> {
    cli::run()
}
