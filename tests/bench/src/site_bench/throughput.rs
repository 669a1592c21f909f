//! The messages that one direction of a link carries in a second, and their CPU time.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::time::{Duration, Instant};

use muster_testbed::Wan;

use super::clusters::{self, TwoSites, chat};
use super::{Options, ROUND_TRIPS, Row};
use crate::load::Pace;

/// The senders have so many accounts that their rate limits do not matter.
const CLIENTS: usize = 400;
/// Messages in progress for each sender. With a delay of 75 ms, the load can offer 32,000
/// messages a second.
const WINDOW: u32 = 12;
const MESSAGES_PER_SECOND_MIN: f64 = 5000.0;

pub(super) fn measure(options: &Options) -> anyhow::Result<Vec<Row>> {
    let mut rows = Vec::new();
    let mut bytes_per_second_max = 0.0_f64;
    let config = || clusters::config(options, "throughput");
    for archives in ["with", "without"] {
        let config = if archives == "with" {
            config()?
        } else {
            clusters::without_archives(config()?)
        };
        let two = TwoSites::start(&config, 0..CLIENTS)?;
        let mut cpu_us = Vec::new();
        for round_trip in [Duration::ZERO].into_iter().chain(ROUND_TRIPS) {
            two.wan.set_round_trip(0, 1, round_trip);
            let before = two.wan.bytes(0, 1);
            let seconds = options.seconds * 2.0;
            let report = chat(&two.sites, 0..CLIENTS, Pace::Closed(WINDOW), seconds)?;
            // The bytes include those of the warm-up, so this rate is an upper bound.
            bytes_per_second_max =
                bytes_per_second_max.max((two.wan.bytes(0, 1) - before) as f64 / seconds);
            let figure = format!(
                "messages a second on one link, {archives} archives, round trip {} ms",
                round_trip.as_millis()
            );
            let row = Row::new(figure, format!("{:.0}", report.per_second));
            rows.push(row.with_aim(
                "at least 5,000",
                report.per_second >= MESSAGES_PER_SECOND_MIN,
            ));
            cpu_us.push(report.server_cpu_us);
        }
        let figure = format!("CPU time of both sites for a remote message, {archives} archives");
        rows.push(Row::new(figure, format!("{:.0} µs", super::median(cpu_us))));
    }
    let capacity = proxy_capacity()? / 1e6;
    let used = bytes_per_second_max / 1e6;
    let row = Row::new(
        "the proxy: capacity of one connection / highest use",
        format!("{capacity:.0} / {used:.1} MB/s"),
    );
    rows.push(row.with_aim("the proxy is not the limit", capacity > 2.0 * used));
    Ok(rows)
}

/// The bytes that one connection through the proxy carries in a second, with the
/// longest round trip.
fn proxy_capacity() -> anyhow::Result<f64> {
    const BYTES: usize = 128 * 1024 * 1024;
    let wan = Wan::open(2)?;
    let sink = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    wan.set_nodes(1, vec![sink.local_addr()?]);
    wan.set_round_trip(0, 1, ROUND_TRIPS[1]);
    let mut source = TcpStream::connect(wan.proxy(0, 1))?;
    let began = Instant::now();
    let chunk = [0; 16 * 1024];
    std::thread::spawn(move || (0..BYTES / chunk.len()).try_for_each(|_| source.write_all(&chunk)));
    let mut sink = sink.accept()?.0;
    let mut buffer = vec![0; 256 * 1024];
    let mut received = 0;
    while let length @ 1.. = sink.read(&mut buffer)? {
        received += length;
    }
    Ok(received as f64 / began.elapsed().as_secs_f64())
}
