//! Measures the highest rate of messages that the sessions carry without a fault.

use std::time::{Duration, Instant};

use anyhow::ensure;

use super::fleet::Fleet;
use super::{Options, wait};
use crate::load::{Phase, Status};

/// The duration of a trial of one rate.
const TRIAL: Duration = Duration::from_secs(15);
/// The search tries between 1/1024 and 1024 times the first rate.
const FACTOR_MAX: f64 = 1024.0;
/// The search ends when a rate that is not carried exceeds a carried one by at most this factor.
const PRECISION: f64 = 1.1;

/// Measures the capacity, and sets the rate of the generators to a percentage of it. Returns both,
/// in messages a second.
pub(super) fn calibrate(
    options: &Options,
    percent: u8,
    fleet: &mut Fleet,
) -> anyhow::Result<(f64, f64)> {
    let capacity = search(|factor| trial(fleet, options.rate, factor))?;
    let factor = capacity * f64::from(percent) / 100.0;
    ensure!(
        trial(fleet, options.rate, factor)?,
        "{percent} % of the measured capacity is not carried"
    );
    Ok((capacity * options.rate, factor * options.rate))
}

/// The messages that have not arrived, as seconds of the rate. By Little's law this is
/// their mean latency.
pub(super) fn backlog_seconds(status: &Status, rate: f64) -> f64 {
    status.sent.saturating_sub(status.delivered) as f64 / rate
}

/// Whether a multiple of a rate is carried: the generators send it, and the backlog ends
/// within one second.
fn trial(fleet: &mut Fleet, rate: f64, factor: f64) -> anyhow::Result<bool> {
    let rate = rate * factor;
    let began = Instant::now();
    let before = fleet.status()?.sent;
    fleet.set_phase(Phase::Calibrate(factor))?;
    // A trial ends early when the backlog grows, so that it leaves no long overload behind.
    let status = wait(fleet, "measure", |status| {
        began.elapsed() >= TRIAL || backlog_seconds(status, rate) > 2.0
    })?;
    // The reports of the generators are up to a second old.
    let is_sent = (status.sent - before) as f64 >= rate * (began.elapsed().as_secs_f64() - 2.0);
    let is_carried = is_sent && backlog_seconds(&status, rate) <= 1.0;
    eprintln!(
        "{rate:.0} messages a second are {}",
        if is_carried { "carried" } else { "too many" }
    );
    fleet.set_phase(Phase::Hold)?;
    wait(fleet, "empty the backlog", |status| {
        !status.is_talking && status.delivered >= status.sent
    })?;
    Ok(is_carried)
}

/// The highest factor that is carried. The search doubles or halves the factor, and then bisects.
fn search(mut is_carried: impl FnMut(f64) -> anyhow::Result<bool>) -> anyhow::Result<f64> {
    let mut carried = None;
    let mut refused = None;
    let mut factor = 1.0;
    loop {
        *if is_carried(factor)? {
            &mut carried
        } else {
            &mut refused
        } = Some(factor);
        factor = match (carried, refused) {
            (Some(low), Some(high)) if high <= low * PRECISION => return Ok(low),
            (Some(low), Some(high)) => f64::sqrt(low * high),
            (Some(_), None) => factor * 2.0,
            (None, _) => factor / 2.0,
        };
        ensure!(
            (1.0 / FACTOR_MAX..=FACTOR_MAX).contains(&factor),
            "the capacity is too far from --rate"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_search_finds_a_carried_rate_close_to_the_capacity() {
        for capacity in [0.01, 0.7, 1.0, 37.0] {
            let found = search(|factor| Ok(factor <= capacity)).unwrap();
            assert!(
                found <= capacity && capacity < found * PRECISION,
                "{found} for {capacity}"
            );
        }
        assert!(search(|_| Ok(false)).is_err() && search(|_| Ok(true)).is_err());
    }
}
