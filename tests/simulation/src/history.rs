//! The events of a history with their virtual times. They are printed when a seed fails, and their
//! hash compares two runs.

use std::cell::RefCell;
use std::fmt::Write;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::rc::Rc;

use tokio::time::Instant;

/// The events of one history.
#[derive(Clone)]
pub struct History {
    lines: Rc<RefCell<Lines>>,
    /// The beginning of each event of this handle.
    prefix: Rc<str>,
}

struct Lines {
    since: Instant,
    text: String,
    sum: DefaultHasher,
    loud: bool,
}

impl History {
    /// An empty history that starts now. A verbose one is printed as it happens.
    pub fn new(loud: bool) -> Self {
        let lines = Lines {
            since: Instant::now(),
            text: String::new(),
            sum: DefaultHasher::new(),
            loud,
        };
        Self {
            lines: Rc::new(RefCell::new(lines)),
            prefix: "".into(),
        }
    }

    /// A handle whose events begin with the name of a site.
    pub fn of_site(&self, name: &str) -> Self {
        Self {
            lines: self.lines.clone(),
            prefix: format!("{name}: ").into(),
        }
    }

    /// Appends an event.
    pub fn note(&self, what: std::fmt::Arguments<'_>) {
        let mut lines = self.lines.borrow_mut();
        let at = lines.since.elapsed();
        let start = lines.text.len();
        // Writing to a string does not fail.
        let _ = writeln!(
            lines.text,
            "{:>9.3} {}{what}",
            at.as_secs_f64(),
            self.prefix
        );
        let Lines {
            text, sum, loud, ..
        } = &mut *lines;
        text[start..].hash(sum);
        if *loud {
            print!("{}", &text[start..]);
        }
    }

    /// Frees the text of the events so far.
    pub(crate) fn clear(&self) {
        self.lines.borrow_mut().text = String::new();
    }

    /// All events as text.
    pub fn text(&self) -> String {
        self.lines.borrow().text.clone()
    }

    /// A hash of all events.
    pub fn sum(&self) -> u64 {
        self.lines.borrow().sum.finish()
    }
}

/// Appends an event.
#[macro_export]
macro_rules! note {
    ($history:expr, $($what:tt)*) => { $history.note(format_args!($($what)*)) };
}
