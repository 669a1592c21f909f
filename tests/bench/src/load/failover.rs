//! Kills a node while sessions are held and exchange messages. Measures the time until all clients
//! have their sessions again, and counts losses.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use muster_testbed::client::Engine;
use muster_testbed::client::Targets;
use rustix::process::{Pid, Signal, kill_process};

use super::hold::{HeldSessions, Phase, Status};
use super::{LoadParameters, Report};

/// How long the logins may take without any progress.
const STALL_MAX: Duration = Duration::from_secs(60);
/// A message that has not arrived this long after the last one counts as lost.
const QUIET_MAX: Duration = Duration::from_secs(10);

/// The plan of the failover.
pub struct Failover {
    /// Sessions.
    pub clients: usize,
    /// Messages in a second, of all together.
    pub rate: f64,
    /// Bytes of a message.
    pub bytes: usize,
    /// The process that is killed with SIGKILL, none to only hold the sessions.
    pub victim: Option<u32>,
}

/// The phase of a run.
#[derive(Default)]
struct FailoverPhase {
    progress: (usize, Duration),
    talk_at: Option<Duration>,
    killed: bool,
    quiet: Option<(u64, Duration)>,
}

impl Failover {
    /// Logs all clients in, warms up, kills the node, continues for the configured time, and waits
    /// for missing messages.
    ///
    /// # Errors The engine cannot be created.
    pub fn run(&self, parameters: &LoadParameters, targets: &Targets) -> anyhow::Result<Report> {
        let course = Rc::new(RefCell::new(FailoverPhase::default()));
        let warm_up = Duration::from_secs_f64(parameters.warm_up_seconds);
        let seconds = Duration::from_secs_f64(parameters.seconds);
        let victim = self
            .victim
            .and_then(|pid| Pid::from_raw(i32::try_from(pid).ok()?));
        let controller = move |now: Duration, status: &Status| {
            course
                .borrow_mut()
                .next(now, status, warm_up, seconds, victim)
        };
        let mut engine = Engine::new(targets, parameters.settings.clone(), self.clients)?;
        let mut hold = HeldSessions::new(
            parameters,
            self.clients,
            self.rate,
            self.bytes,
            Box::new(controller),
        );
        engine.run(&mut hold)?;
        engine.close();
        let status = hold.status();
        let faults = hold.faults();
        Ok(Report {
            load: "failover".into(),
            clients: status.came,
            units: status.delivered,
            seconds: parameters.seconds,
            per_second: status.delivered as f64
                / (parameters.seconds + parameters.warm_up_seconds).max(1e-9),
            latency_ms: Some(hold.latency().percentiles()),
            resume_ms: Some(hold.resume_latency().percentiles()),
            broken: Some(status.broken),
            resumed: Some(status.resumed),
            ended: Some(status.ended),
            faults: Some(faults),
            failed: status.gone + (status.clients - status.came) as u64,
            why: status
                .why
                .clone()
                .filter(|_| status.came < status.clients || status.gone > 0),
            memory: parameters.server.memory(),
            ..Report::default()
        })
    }
}

impl FailoverPhase {
    fn next(
        &mut self,
        now: Duration,
        status: &Status,
        warm_up: Duration,
        seconds: Duration,
        victim: Option<Pid>,
    ) -> Phase {
        let Some(talk_at) = self.talk_at else {
            if status.came > self.progress.0 || now.is_zero() {
                self.progress = (status.came, now);
            }
            if now > self.progress.1 + STALL_MAX {
                return Phase::End;
            }
            if status.came < status.clients {
                return Phase::Hold;
            }
            self.talk_at = Some(now);
            return Phase::Talk;
        };
        if !self.killed && now >= talk_at + warm_up {
            self.killed = true;
            if let Some(victim) = victim {
                // A process that has ended needs no signal.
                let _ = kill_process(victim, Signal::KILL);
            }
        }
        if now < talk_at + warm_up + seconds {
            return Phase::Talk;
        }
        let (delivered, since) = self.quiet.get_or_insert((status.delivered, now));
        if status.delivered > *delivered {
            (*delivered, *since) = (status.delivered, now);
        }
        let all_back =
            status.connected + usize::try_from(status.gone).unwrap_or_default() >= status.clients;
        let over = (all_back && status.delivered >= status.sent) || now > *since + QUIET_MAX;
        if over { Phase::End } else { Phase::Hold }
    }
}
