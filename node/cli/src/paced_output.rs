//! Slows down a command that works beside a running cluster, while the users of that cluster wait.
//!
//! A backup has two sources for the delay of users, because neither reaches a node everywhere.
//! `/status` needs the token of a local node, which a job in Kubernetes lacks. The metrics need no
//! token, but an operator can turn them off.
//!
//! An import asks through the store. A backup does not, because it also runs on a store that takes
//! no writes. The store also has only one field for the answer, which a concurrent import needs.

use std::io::{self, Write};
use std::net::{SocketAddr, TcpStream, ToSocketAddrs};
use std::time::{Duration, Instant};

use muster_actors::pause_after;
use muster_base::http_client::{HttpClient, Limits};
use muster_config::{Config, Kind, ListenerTls, Service};
use serde::Deserialize;

use super::remote::Remote;

/// The time of work between two requests to the node.
const STEP: Duration = Duration::from_secs(1);
const METRICS_BYTES_MAX: usize = 16 * 1024 * 1024;

/// An output that pauses between steps of work.
pub(super) struct PacedOutput<W, F> {
    output: W,
    /// Returns the delay of users' work, as a node reports it.
    delay: F,
    step_began: Instant,
}

/// An output whose pace follows the node of this configuration, or else a seed node. Without a
/// running node, it never pauses.
pub(super) fn paced<W>(output: W, config: &Config) -> PacedOutput<W, impl FnMut() -> Duration> {
    PacedOutput {
        output,
        delay: users_delay(config),
        step_began: Instant::now(),
    }
}

/// A function that asks the node of this configuration, or else a seed node, for the delay of
/// users' work. It blocks for up to a second.
fn users_delay(config: &Config) -> impl FnMut() -> Duration {
    let node = Remote::find(config)
        .ok()
        .flatten()
        .map(|node| node.with_timeout(STEP));
    let mut seed = node.is_none().then(|| find_seed(config)).flatten();
    if node.is_none() && seed.is_none() && !config.cluster.seeds.is_empty() {
        eprintln!("warning: no node answers, so this command does not slow down while users wait");
    }
    move || {
        let began = Instant::now();
        let delay = node
            .as_ref()
            .map_or_else(|| delay_in_metrics(seed?), delay_in_status);
        // An overloaded node does not answer in time. One that has ended refuses at once.
        let delay_of_answer = began.elapsed();
        if delay.is_none() && seed.is_some() {
            seed = find_seed(config).or(seed);
        }
        delay.unwrap_or(delay_of_answer)
    }
}

fn delay_in_status(node: &Remote) -> Option<Duration> {
    #[derive(Deserialize)]
    struct Status {
        users_delay_millis: u64,
    }

    let status: Status = node.get("/status").ok()?.read().ok()?;
    Some(Duration::from_millis(status.users_delay_millis))
}

/// The listener for metrics of a running seed node, which has the same port as in this
/// configuration. It needs no token.
fn find_seed(config: &Config) -> Option<SocketAddr> {
    let listener = config.listeners(Kind::Http).find(|it| {
        it.services().contains(&Service::Metrics)
            && it.encryption() == ListenerTls::None
            && !it.is_local()
    })?;
    let seeds = config
        .cluster
        .seeds
        .iter()
        .filter_map(|seed| seed.to_socket_addrs().ok())
        .flatten();
    let mut addresses = seeds.map(|seed| SocketAddr::new(seed.ip(), listener.address.port()));
    addresses.find(|address| TcpStream::connect_timeout(address, STEP).is_ok())
}

fn delay_in_metrics(node: SocketAddr) -> Option<Duration> {
    let url = format!("http://{node}/metrics");
    let limits = Limits {
        time_max: STEP,
        body_bytes_max: METRICS_BYTES_MAX,
        requests_max: 1,
    };
    let response = HttpClient::local(&url, None, limits)
        .fetch(http1::Request::get(&url), &[])
        .ok()?;
    let mut lines = std::str::from_utf8(response.body()).ok()?.lines();
    let seconds = lines.find_map(|line| line.strip_prefix("muster_users_delay_seconds "))?;
    Duration::try_from_secs_f64(seconds.parse().ok()?).ok()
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
        let began = Instant::now();
        let delay = Duration::from_millis(130);
        let mut output = PacedOutput {
            output: Vec::new(),
            delay: || delay,
            step_began: began - STEP,
        };
        output.write_all(b"record").unwrap();
        assert!(output.step_began >= began + pause_after(STEP, delay));
        assert_eq!(output.output, b"record");
    }

    #[test]
    fn without_a_local_node_the_delay_comes_from_the_metrics_of_a_seed() {
        let seed = std::net::TcpListener::bind("127.0.0.2:0").unwrap();
        let text = format!(
            "[[domain]]\nname = 'a.test'\n[[listener]]\nkind = 'http'\naddress = '0.0.0.0:{}'\nserves = ['metrics']",
            seed.local_addr().unwrap().port()
        );
        let mut config = Config::parse("muster.toml".as_ref(), &text, &[]).unwrap();
        config.cluster.seeds = vec!["127.0.0.3:5271".into(), "127.0.0.2:5271".into()];
        let mut output = paced((), &config);
        std::thread::spawn(move || {
            let mut tcp = seed.incoming().nth(1).unwrap().unwrap();
            io::BufRead::lines(io::BufReader::new(&tcp))
                .map(Result::unwrap)
                .find(String::is_empty);
            tcp.write_all(b"HTTP/1.1 200 OK\r\n\r\nmuster_load 9\nmuster_users_delay_seconds 2.5\n")
        });
        assert_eq!((output.delay)(), Duration::from_millis(2_500));
    }
}
