//! A calendar month in UTC.

use std::fmt;
use std::str::FromStr;

use muster_proto::datetime;
use muster_proto::machine::Timestamp;

/// A calendar month in UTC. Its text has the form `2027-01`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Month {
    /// The months since January of the year 0.
    number: u32,
}

/// A text is not a month.
#[derive(Debug, thiserror::Error)]
#[error("a month has the form 2027-01")]
pub struct InvalidMonth;

impl Month {
    /// The month of a date.
    pub fn of(date: Timestamp) -> Self {
        let stamp = datetime::stamp(date);
        stamp[.."2027-01".len()]
            .parse()
            .expect("each stamp begins with a month")
    }

    /// The present month.
    pub fn now() -> Self {
        Self::of(muster_actors::now())
    }

    /// The number of months from an earlier month to this one. It is 0 for a later month.
    pub(super) fn since(self, earlier: Self) -> u32 {
        self.number.saturating_sub(earlier.number)
    }
}

impl FromStr for Month {
    type Err = InvalidMonth;

    fn from_str(text: &str) -> Result<Self, InvalidMonth> {
        let digits = |part: &str, length: usize| {
            let is_valid = part.len() == length && part.bytes().all(|byte| byte.is_ascii_digit());
            part.parse::<u32>()
                .ok()
                .filter(|_| is_valid)
                .ok_or(InvalidMonth)
        };
        let (year, month) = text.split_once('-').ok_or(InvalidMonth)?;

        match (digits(year, 4)?, digits(month, 2)?) {
            (year, month @ 1..=12) => Ok(Self {
                number: year * 12 + month - 1,
            }),
            _ => Err(InvalidMonth),
        }
    }
}

impl fmt::Display for Month {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            formatter,
            "{:04}-{:02}",
            self.number / 12,
            self.number % 12 + 1
        )
    }
}
