//! Shows on standard error how far a long command is. A terminal gets one line that changes. A log
//! gets a few plain lines, at growing intervals. A short command shows nothing.
//!
//! A command holds a [`Progress`] while it works, and any thread reports with [`set`].

use std::fmt::{self, Display};
use std::io::{self, IsTerminal, Read, Write};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use indicatif::{HumanBytes, ProgressBar, ProgressStyle};
use parking_lot::Mutex;

/// The pause before the first drawing on a terminal, and between two drawings.
const TERMINAL_INTERVAL: Duration = Duration::from_millis(500);
/// The pauses before the lines of a log, in seconds. The last one repeats.
const LOG_PAUSES: [u64; 7] = [5, 10, 20, 40, 80, 160, 300];

static STATE: Mutex<State> = Mutex::new(State {
    status: None,
    line: None,
});

struct State {
    /// `None`: no [`Progress`] exists.
    status: Option<Status>,
    /// The line on the terminal, once it is drawn.
    line: Option<ProgressBar>,
}

/// The finished part of a step. Each `total` is 0 if it is unknown.
#[derive(Clone, Copy)]
pub(super) enum Amount {
    /// Only the time is shown.
    Unknown,
    /// A share of some work.
    Share { done: u64, total: u64 },
    /// Bytes of a file.
    Bytes { done: u64, total: u64 },
    /// Things, with their name in the plural.
    Count {
        done: u64,
        total: u64,
        unit: &'static str,
    },
}

impl Amount {
    /// A [`Amount::Count`] without a total.
    pub(super) fn count(done: u64, unit: &'static str) -> Self {
        let total = 0;
        Self::Count { done, total, unit }
    }
}

#[derive(Clone, Copy)]
struct Status {
    step: &'static str,
    amount: Amount,
}

impl Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.step)?;
        match self.amount {
            Amount::Unknown | Amount::Share { total: 0, .. } => Ok(()),
            Amount::Share { done, total } => {
                let percent = u128::from(done) * 100 / u128::from(total);
                write!(f, ": {} %", percent.min(100))
            }
            Amount::Bytes { done, total: 0 } => write!(f, ": {}", HumanBytes(done)),
            Amount::Bytes { done, total } => {
                write!(f, ": {} of {}", HumanBytes(done), HumanBytes(total))
            }
            Amount::Count {
                done,
                total: 0,
                unit,
            } => write!(f, ": {done} {unit}"),
            Amount::Count { done, total, unit } => write!(f, ": {done} of {total} {unit}"),
        }
    }
}

/// Shows the progress until it is dropped. While one exists, a further one has no effect.
#[must_use]
pub(super) struct Progress(Option<(mpsc::Sender<()>, JoinHandle<()>)>);

impl Progress {
    /// Begins with this step.
    pub(super) fn start(step: &'static str) -> Self {
        Self::polling(step, || None)
    }

    /// As [`Progress::start`], for work of a node. `poll` asks for the amount before each report.
    pub(super) fn polling(
        step: &'static str,
        poll: impl FnMut() -> Option<Amount> + Send + 'static,
    ) -> Self {
        let mut state = STATE.lock();
        // The output of a command that a node runs becomes the report of its request.
        if state.status.is_some() || super::import_request::run().is_some() {
            return Self(None);
        }

        let (stop, stopped) = mpsc::channel();
        let thread = thread::Builder::new().name("progress".into());
        let thread = thread.spawn(move || report(&stopped, poll)).ok();
        state.status = thread.as_ref().map(|_| Status {
            step,
            amount: Amount::Unknown,
        });
        Self(thread.map(|thread| (stop, thread)))
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        let Some((stop, thread)) = self.0.take() else {
            return;
        };
        drop(stop);
        _ = thread.join();

        let mut state = STATE.lock();
        state.status = None;
        if let Some(line) = state.line.take() {
            line.finish_and_clear();
        }
    }
}

/// Sets the present step and its amount.
pub(super) fn set(step: &'static str, amount: Amount) {
    if let Some(status) = &mut STATE.lock().status {
        *status = Status { step, amount };
    }
}

/// Hides the line on the terminal while `print` writes other text.
pub(super) fn suspend<T>(print: impl FnOnce() -> T) -> T {
    let line = STATE.lock().line.clone();
    match line {
        Some(line) => line.suspend(print),
        None => print(),
    }
}

/// The pauses before the reports.
fn pauses(is_terminal: bool) -> impl Iterator<Item = Duration> {
    (0..).map(move |index: usize| {
        if is_terminal {
            TERMINAL_INTERVAL
        } else {
            Duration::from_secs(LOG_PAUSES[index.min(LOG_PAUSES.len() - 1)])
        }
    })
}

/// Reports until the sender of `stopped` is dropped.
fn report(stopped: &mpsc::Receiver<()>, mut poll: impl FnMut() -> Option<Amount>) {
    let began = Instant::now();
    let is_capable = std::env::var_os("TERM").is_some_and(|name| name != "dumb");
    let is_terminal = io::stderr().is_terminal() && is_capable;

    for pause in pauses(is_terminal) {
        if stopped.recv_timeout(pause) != Err(RecvTimeoutError::Timeout) {
            return;
        }
        let polled = poll();

        let mut state = STATE.lock();
        let Some(status) = &mut state.status else {
            return;
        };
        status.amount = polled.unwrap_or(status.amount);
        let text = format!("{status}, {} s so far", began.elapsed().as_secs());
        let line = is_terminal.then(|| state.line.get_or_insert_with(new_line).clone());
        // A full pipe must not stop the work.
        drop(state);

        match line {
            Some(line) => line.set_message(text),
            None => _ = writeln!(io::stderr(), "{text}"),
        }
    }
}

fn new_line() -> ProgressBar {
    let style = ProgressStyle::with_template("{wide_msg}");
    ProgressBar::no_length().with_style(style.unwrap_or_else(|_| ProgressStyle::default_spinner()))
}

/// A file whose bytes are the amount of a step.
pub(super) struct CountedFile<F> {
    file: F,
    step: &'static str,
    done: u64,
    total: u64,
}

impl<F> CountedFile<F> {
    /// `total` is the size of the file, or 0 if it is unknown.
    pub(super) fn new(file: F, step: &'static str, total: u64) -> Self {
        Self {
            file,
            step,
            done: 0,
            total,
        }
    }

    fn count(&mut self, bytes: usize) {
        self.done += bytes as u64;
        let Self { done, total, .. } = *self;
        set(self.step, Amount::Bytes { done, total });
    }
}

impl<F: Read> Read for CountedFile<F> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.file.read(buffer).inspect(|bytes| self.count(*bytes))
    }
}

impl<F: Write> Write for CountedFile<F> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write(bytes).inspect(|bytes| self.count(*bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_gets_few_lines_in_an_hour() {
        let times = pauses(false).scan(Duration::ZERO, |time, pause| {
            *time += pause;
            Some(time.as_secs())
        });
        let times = Vec::from_iter(times.take_while(|seconds| *seconds <= 3_600));

        assert_eq!(times[..4], [5, 15, 35, 75]);
        assert_eq!(times.len(), 16);
    }

    #[test]
    fn each_amount_is_plain_text() {
        let text = |amount| Status { step: "x", amount }.to_string();
        let (done, unit) = (3, "accounts");

        assert_eq!(text(Amount::Unknown), "x");
        assert_eq!(text(Amount::Share { done, total: 0 }), "x");
        assert_eq!(text(Amount::Share { done, total: 4 }), "x: 75 %");
        assert_eq!(text(Amount::Share { done, total: 2 }), "x: 100 %");
        assert_eq!(text(Amount::Bytes { done, total: 0 }), "x: 3 B");
        assert_eq!(text(Amount::Bytes { done, total: 4 }), "x: 3 B of 4 B");
        let count = |total| text(Amount::Count { done, total, unit });
        assert_eq!(count(0), "x: 3 accounts");
        assert_eq!(count(4), "x: 3 of 4 accounts");
    }
}
