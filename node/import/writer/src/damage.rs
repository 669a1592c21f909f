//! Tells which data a reader may have missed. Missing data counts as deleted on the old server only
//! if nothing of it is damaged.

use muster_import::{Address, SkipCause, Skipped};

/// Records that no run removes, and notes about data that is left out on purpose.
const HARMLESS: [&str; 9] = [
    "archived message",
    "table archive ",
    "table archive_msg",
    "uploaded file",
    "privacy ",
    "deleted account",
    "subscription ",
    "CAPTCHA",
    "nickname",
];
/// The beginnings of notes about a part of the source that could hold anything.
const UNREADABLE: [&str; 6] = [
    "row of ",
    "record of ",
    "statement",
    "rest of ",
    "include of ",
    "element <?>",
];

/// The data that a skipped record may belong to.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Damage {
    /// None that a run would remove.
    None,
    /// That of this account or room, or of this name in any domain.
    Of(String),
    /// Any.
    Unknown,
}

impl Damage {
    pub fn of(
        Skipped {
            what, place, cause, ..
        }: &Skipped,
    ) -> Self {
        let subject = format!("{what} ");
        if HARMLESS.iter().any(|words| subject.contains(words)) || *cause == SkipCause::Unsupported
        {
            return Self::None;
        }
        // The owner is the place, or the last word of the subject.
        let last = what.rsplit(' ').next().unwrap_or_default();
        match [place, last]
            .into_iter()
            .find(|text| text.contains('@') && !text.contains([' ', '/', ':']))
        {
            Some(owner) => Self::Of(Address::of(owner).to_string()),
            None if what.ends_with(&format!(" for {last}")) => Self::Of(last.to_owned()),
            None if UNREADABLE.iter().any(|start| what.starts_with(start))
                || *cause == SkipCause::System =>
            {
                Self::Unknown
            }
            None => Self::Of(
                if place.contains(['/', ' ']) {
                    last
                } else {
                    place
                }
                .to_owned(),
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_skipped_record_protects_its_owner_or_everybody() {
        let of = |what: &str, place: &str| {
            Damage::of(&Skipped {
                what: what.into(),
                place: place.into(),
                reason: String::new(),
                cause: SkipCause::Other,
            })
        };
        assert_eq!(
            of("roster of ada@a.lit", "/data/a%2elit/roster/ada.dat"),
            Damage::Of("ada@a.lit".into())
        );
        assert_eq!(
            of("contact bob@b.lit", "ada@a.lit"),
            Damage::Of("ada@a.lit".into())
        );
        assert_eq!(
            of("row of table rosterusers for ada", "a.sql:7"),
            Damage::Of("ada".into())
        );
        assert_eq!(of("rest of the export", "all.xml:9"), Damage::Unknown);
        assert_eq!(
            of("privacy rule 2 for bob@b.lit", "ada@a.lit"),
            Damage::None
        );
        assert_eq!(of("row of table archive", "a.sql:7"), Damage::None);
    }
}
