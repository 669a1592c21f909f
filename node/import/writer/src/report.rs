//! The counts of an import, and the list of everything that it left out.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{Display, Write as _};
use std::io::{self, Write};

use serde::{Deserialize, Serialize};

/// The number of reasons in the summary, and of examples for each.
const REASONS_MAX: usize = 50;
const EXAMPLES_MAX: usize = 3;

/// A kind of data. Ledgers store these names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Kind {
    Account,
    Contact,
    Request,
    BlockList,
    Preferences,
    Private,
    Profile,
    LastSeen,
    Push,
    Bookmarks,
    PepNode,
    Archived,
    Offline,
    Group,
    Room,
    RoomPart,
    Affiliation,
    Subscription,
    Hat,
    RoomMessage,
    Node,
    File,
    DeletedName,
}

/// The outcome for one unit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    New,
    Changed,
    Unchanged,
    Removed,
    LeftOut,
}

impl Kind {
    /// The kind that a ledger stores. Version 0.1.0 cannot read a ledger with a later kind.
    pub fn stored(self) -> Self {
        match self {
            Self::LastSeen => Self::Profile,
            Self::Subscription => Self::RoomPart,
            other => other,
        }
    }

    /// The name of one unit. Ledgers store it, so it never changes.
    pub fn singular(self) -> &'static str {
        match self {
            Self::Account => "account",
            Self::Contact => "contact",
            Self::Request => "subscription request",
            Self::BlockList => "block list",
            Self::Preferences => "archive preference",
            Self::Private => "private XML element",
            Self::Profile => "profile",
            Self::LastSeen => "last-seen time",
            Self::Push => "push registration",
            Self::Bookmarks => "older bookmark list",
            Self::PepNode => "PEP node",
            Self::Archived => "archived message",
            Self::Offline => "offline message",
            Self::Group => "shared group",
            Self::Room => "room",
            Self::RoomPart => "room setting",
            Self::Affiliation => "room affiliation",
            Self::Subscription => "room subscription",
            Self::Hat => "hat",
            Self::RoomMessage => "room message",
            Self::Node => "pubsub node",
            Self::File => "uploaded file",
            Self::DeletedName => "deleted name",
        }
    }
}

/// The report of one run.
pub struct Report(RefCell<State>);

struct State {
    /// The numbers for each [`Outcome`].
    counts: BTreeMap<Kind, [u64; 5]>,
    /// The number of lines and the first lines, by reason.
    reasons: BTreeMap<String, (u64, Vec<String>)>,
    lines: u64,
    /// The number of lines that no [`Kind`] counts: unreadable records, and parts of units.
    details: u64,
    /// The number of lines about data that users would miss.
    losses: u64,
    warnings: BTreeSet<String>,
    has_unknown_host: bool,
    /// The run has not read the messages of earlier runs.
    has_excerpts: bool,
    /// The output of the complete list, or its first error.
    list: io::Result<Box<dyn Write>>,
}

impl Report {
    /// A report that writes a line for everything that is left out to `list`.
    pub fn new(list: Box<dyn Write>) -> Self {
        let (counts, reasons, lines, details, warnings, has_unknown_host) = Default::default();
        Self(RefCell::new(State {
            counts,
            reasons,
            lines,
            details,
            losses: 0,
            warnings,
            has_unknown_host,
            has_excerpts: false,
            list: Ok(list),
        }))
    }

    pub(super) fn count(&self, kind: Kind, outcome: Outcome, number: usize) {
        self.0.borrow_mut().counts.entry(kind).or_default()[outcome as usize] += number as u64;
    }

    /// Reports units that are left out.
    pub(super) fn left_out(&self, kind: Kind, number: usize, place: impl Display, reason: &str) {
        self.count(kind, Outcome::LeftOut, number);
        match number {
            1 => self.line(format!("{}: {place}", kind.singular()), reason),
            _ => self.line(format!("{number} {}s: {place}", kind.singular()), reason),
        }
    }

    /// Reports a part of a unit that is imported without that part.
    pub(super) fn detail(&self, what: impl Display, place: impl Display, reason: &str) {
        self.0.borrow_mut().details += 1;
        self.line(format!("{what}: {place}"), reason);
    }

    /// Reports a unit that an imported account or room loses.
    pub(super) fn lost(&self, kind: Kind, place: impl Display, reason: &str) {
        self.count(kind, Outcome::LeftOut, 1);
        self.0.borrow_mut().losses += 1;
        self.line(format!("lost {}: {place}", kind.singular()), reason);
    }

    /// Reports a part of a unit, or a record of the source, that users lose.
    pub(super) fn lost_detail(&self, what: impl Display, place: impl Display, reason: &str) {
        self.0.borrow_mut().losses += 1;
        self.detail(format_args!("lost {what}"), place, reason);
    }

    fn line(&self, subject: String, reason: &str) {
        // Names from the source must not control the terminal.
        let [subject, reason] =
            [&*subject, reason].map(|text| text.replace(char::is_control, "\u{fffd}"));
        let state = &mut *self.0.borrow_mut();
        if let Ok(list) = &mut state.list
            && let Err(error) = writeln!(list, "{subject}: {reason}")
        {
            state.list = Err(error);
        }
        state.lines += 1;
        if state.reasons.len() < REASONS_MAX || state.reasons.contains_key(&reason) {
            let (count, examples) = state.reasons.entry(reason).or_default();
            *count += 1;
            examples.extend((examples.len() < EXAMPLES_MAX).then_some(subject));
        }
    }

    /// Adds something that the operator must know or do.
    pub(super) fn warn(&self, text: String) {
        self.0.borrow_mut().warnings.insert(text);
    }

    pub(super) fn note_unknown_host(&self) {
        self.0.borrow_mut().has_unknown_host = true;
    }

    pub(super) fn note_excerpts(&self) {
        self.0.borrow_mut().has_excerpts = true;
    }

    /// Whether all data of the source belongs to domains that are not configured.
    pub fn has_only_unknown_hosts(&self) -> bool {
        let state = self.0.borrow();
        state.has_unknown_host && state.counts.values().all(|counts| counts[..4] == [0; 4])
    }

    /// The number of lines in the list of what was left out.
    pub fn lines(&self) -> u64 {
        self.0.borrow().lines
    }

    /// The number of these lines that name a loss of users' data. Each begins with `lost`.
    pub fn losses(&self) -> u64 {
        self.0.borrow().losses
    }

    /// The counts and the warnings.
    pub fn counts(&self) -> String {
        let state = self.0.borrow();
        let row = |name: &str, cells: [&dyn Display; 5]| {
            cells.iter().fold(format!("{name:<22}"), |row, cell| {
                format!("{row}{cell:>11}")
            }) + "\n"
        };
        let mut text = row(
            "",
            [&"new", &"changed", &"unchanged", &"removed", &"left out"],
        );
        for (kind, [a, b, c, d, e]) in &state.counts {
            text += &row(&format!("{}s", kind.singular()), [a, b, c, d, e]);
        }
        if state.details > 0 {
            text += &row(
                "other records or parts",
                [&"", &"", &"", &"", &state.details],
            );
        }
        if state.has_excerpts {
            text +=
                "\nThe messages of earlier runs were not read again. --read-all reads them too.\n";
        }
        state.warnings.iter().fold(text, |text, warning| {
            format!("{text}\nwarning: {warning}\n")
        })
    }

    /// The counts, the warnings and the reasons, for programs.
    pub fn to_json(&self) -> serde_json::Value {
        let state = self.0.borrow();
        let named = |counts: [u64; 5]| {
            BTreeMap::from_iter(
                ["new", "changed", "unchanged", "removed", "left_out"]
                    .into_iter()
                    .zip(counts),
            )
        };
        let counts = BTreeMap::from_iter(
            state
                .counts
                .iter()
                .map(|(kind, counts)| (kind, named(*counts))),
        );
        let reasons = BTreeMap::from_iter(
            state
                .reasons
                .iter()
                .map(|(reason, (count, _))| (reason, count)),
        );
        serde_json::json!({ "counts": counts, "warnings": state.warnings, "left_out": state.lines, "lost": state.losses, "reasons": reasons, "only_new_messages": state.has_excerpts })
    }

    /// The reasons for which something was left out, with examples.
    pub fn summary(&self) -> String {
        let state = self.0.borrow();
        let mut text = String::new();
        for (reason, (count, examples)) in &state.reasons {
            let _ = writeln!(text, "  {reason}\n    {}", examples.join("\n    "));
            if let more @ 1.. = count - examples.len() as u64 {
                let _ = writeln!(text, "    and {more} more");
            }
        }
        if let others @ 1.. =
            state.lines - state.reasons.values().map(|(count, _)| count).sum::<u64>()
        {
            let _ = writeln!(text, "  and {others} with other reasons");
        }
        text
    }

    /// Ends the complete list with this text.
    ///
    /// # Errors
    /// A line could not be written.
    pub fn close(self, end: &str) -> io::Result<()> {
        let mut list = self.0.into_inner().list?;
        list.write_all(end.as_bytes())?;
        list.flush()
    }
}
