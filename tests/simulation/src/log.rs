//! Adds the log output of nodes to the history, with the node and the virtual time.

use std::cell::Cell;
use std::fmt;

use tokio::time::Instant;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::FormatTime;

use crate::network::OUTSIDE;
use crate::nodes;

thread_local! {
    static SINCE: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Starts the history of this thread.
pub fn begin() {
    SINCE.set(Some(Instant::now()));
}

struct Time;

impl FormatTime for Time {
    fn format_time(&self, w: &mut Writer<'_>) -> fmt::Result {
        let since = SINCE
            .get()
            .map_or(0.0, |since| since.elapsed().as_secs_f64());
        match nodes::current().filter(|node| node.place != OUTSIDE) {
            Some(node) => {
                let site = node.uplink.as_ref().map_or("", |uplink| uplink.name());
                write!(w, "{since:>9.3} {site:>3} n{}", node.place)
            }
            None => write!(w, "{since:>9.3}     --"),
        }
    }
}

/// Prints the log output of nodes. `LOG` contains the filter (default: `debug`).
pub fn aloud() {
    let wanted = std::env::var("LOG").unwrap_or_else(|_| "debug".into());
    let lines = tracing_subscriber::fmt()
        .with_timer(Time)
        .with_ansi(false)
        .with_env_filter(EnvFilter::new(wanted));
    // A subscriber that was set before remains.
    let _ = lines.with_writer(std::io::stdout).try_init();
}
