//! Slows down a command that works beside a running cluster, while the users of that cluster wait.

use std::io::{self, Write};
use std::time::{Duration, Instant};

use muster_actors::pause_after;

use super::output::elements;
use super::remote::{Remote, Response};
use muster_config::Config;

/// The time of work between two requests to the node.
const STEP: Duration = Duration::from_secs(1);

/// An output that pauses between steps of work.
pub(super) struct PacedOutput<W, F> {
    output: W,
    /// Returns the longest delay of users' work in the cluster.
    delay: F,
    step_began: Instant,
}

/// An output whose pace follows the node of this configuration. Without a running node, it never pauses.
pub(super) fn paced<W>(output: W, config: &Config) -> PacedOutput<W, impl FnMut() -> Duration + use<W>> {
    let node = Remote::find(config).ok().flatten().map(|node| node.with_timeout(STEP));
    let delay = move || {
        let began = Instant::now();
        let Some(Ok(Response::Success(status))) = node.as_ref().map(|node| node.get("/status")) else {
            // An overloaded node does not answer in time. One that has ended refuses at once.
            return began.elapsed();
        };
        let peers = elements(&status["nodes"]).iter().filter(|node| node["member"]["state"] == "up");
        let loads = peers.map(|node| &node["gossip"]["load"]).chain([&status["load"]]);
        let delays = loads.flat_map(|load| [&load["delay_millis"], &load["write_delay_millis"]]);
        Duration::from_millis(delays.filter_map(|delay| delay.as_u64()).max().unwrap_or(0))
    };
    PacedOutput { output, delay, step_began: Instant::now() }
}

impl<W: Write, F: FnMut() -> Duration> Write for PacedOutput<W, F> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.step_began.elapsed() >= STEP {
            std::thread::sleep(pause_after(STEP, (self.delay)()));
            self.step_began = Instant::now();
        }
        self.output.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.output.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_after_a_step_pauses_while_users_wait() {
        let (began, delay) = (Instant::now(), Duration::from_millis(105));
        let mut output = PacedOutput { output: Vec::new(), delay: || delay, step_began: began - STEP };
        output.write_all(b"record").unwrap();
        assert!(output.step_began >= began + pause_after(STEP, delay));
        assert_eq!(output.output, b"record");
    }
}
