//! Controls all load generator processes together.

use std::io::{BufRead, BufReader, Write as _};
use std::path::Path;
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use muster_testbed::measure::{Latency, SequenceErrors};

use super::generator::{Generator, GeneratorReport};
use crate::load::{FinalFigures, Phase, Status};

const END_TIME_MAX: Duration = Duration::from_secs(120);

/// All load generator processes. Dropping it ends them.
pub(super) struct Fleet {
    generators: Vec<Running>,
}

struct Running {
    child: Child,
    stdin: Option<ChildStdin>,
    report: Arc<Mutex<GeneratorReport>>,
    reader: Option<JoinHandle<()>>,
}

/// The results of all load generators.
#[derive(Default)]
pub(super) struct FleetResults {
    pub(super) faults: SequenceErrors,
    pub(super) latency: Latency,
    pub(super) resume_latency: Latency,
    /// Generators that sent no final report.
    pub(super) silent: usize,
}

impl Fleet {
    /// Starts a process for each generator. The commands in `via` are used in turn; without any,
    /// this program starts itself.
    pub(super) fn start(parts: &[Generator], via: &[String]) -> anyhow::Result<Self> {
        let program = std::env::current_exe()?;
        let mut fleet = Self {
            generators: Vec::new(),
        };
        let mut via = via.iter().cycle();
        for _ in parts {
            let mut words = via
                .next()
                .into_iter()
                .flat_map(|command| command.split_whitespace());
            let mut child = Command::new(words.next().map_or(program.as_path(), Path::new))
                .args(words)
                .arg("part")
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .spawn()
                .context("a generator cannot be started")?;
            let report = Arc::new(Mutex::new(GeneratorReport::default()));
            let reader = child.stdout.take().map(|out| {
                let report = report.clone();
                std::thread::spawn(move || {
                    for line in BufReader::new(out).lines().map_while(Result::ok) {
                        if let (Ok(new), Ok(mut report)) =
                            (serde_json::from_str(&line), report.lock())
                        {
                            *report = new;
                        }
                    }
                })
            });
            let stdin = child.stdin.take();
            fleet.generators.push(Running {
                child,
                stdin,
                report,
                reader,
            });
        }
        for (running, part) in fleet.generators.iter_mut().zip(parts) {
            let stdin = running.stdin.as_mut().context("a generator has no input")?;
            writeln!(stdin, "{}", serde_json::to_string(part)?)
                .context("a generator does not listen")?;
        }
        Ok(fleet)
    }

    /// Sends the next phase to all generators.
    pub(super) fn set_phase(&mut self, phase: Phase) -> anyhow::Result<()> {
        let line = format!("{}\n", serde_json::to_string(&phase)?);
        for part in &mut self.generators {
            if let Some(say) = &mut part.stdin {
                say.write_all(line.as_bytes())
                    .context("a generator does not listen")?;
            }
        }
        Ok(())
    }

    /// The sum of the counts of all generators.
    pub(super) fn status(&mut self) -> anyhow::Result<Status> {
        let mut all = Status::default();
        for part in &mut self.generators {
            if let Some(ended) = part.child.try_wait()? {
                bail!("a generator ended: {ended}");
            }
            let Ok(report) = part.report.lock() else {
                continue;
            };
            let one = &report.status;
            all.clients += one.clients;
            all.came += one.came;
            all.connected += one.connected;
            all.broken += one.broken;
            all.resumed += one.resumed;
            all.ended += one.ended;
            all.gone += one.gone;
            all.refused += one.refused;
            all.sent += one.sent;
            all.delivered += one.delivered;
            all.stanzas += one.stanzas;
            all.failed += one.failed;
            all.is_talking |= one.is_talking;
            all.why = all.why.or_else(|| one.why.clone());
        }
        Ok(all)
    }

    /// Their processes.
    pub(super) fn pids(&self) -> Vec<u32> {
        self.generators.iter().map(|part| part.child.id()).collect()
    }

    /// Ends all generators and collects their results.
    pub(super) fn end(mut self) -> anyhow::Result<FleetResults> {
        self.set_phase(Phase::End)?;
        let mut found = FleetResults::default();
        let deadline = Instant::now() + END_TIME_MAX;
        for part in &mut self.generators {
            while part.child.try_wait()?.is_none() && Instant::now() < deadline {
                std::thread::sleep(Duration::from_millis(20));
            }
            if part.child.try_wait()?.is_some()
                && let Some(reader) = part.reader.take()
            {
                // A reader that panicked has reported nothing, which is detected below.
                let _ = reader.join();
            }
            match part
                .report
                .lock()
                .ok()
                .and_then(|mut report| report.last.take())
            {
                Some(FinalFigures {
                    faults,
                    latency,
                    away,
                }) => {
                    found.faults += faults;
                    found.latency.add_recorded(&latency);
                    found.resume_latency.add_recorded(&away);
                }
                None => found.silent += 1,
            }
        }
        Ok(found)
    }
}

impl Drop for Fleet {
    fn drop(&mut self) {
        for part in &mut self.generators {
            // A generator ends when its standard input is closed. One that still runs is killed.
            part.stdin = None;
            if matches!(part.child.try_wait(), Ok(None)) {
                let _ = part.child.kill();
            }
            let _ = part.child.wait();
        }
    }
}
