//! A group of the directory: the attributes to request, and their meaning.

use crate::entry::Entry;
use crate::{Dn, Malformed, Preset, Settings};

/// A group with its direct members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Group {
    /// The distinguished name as the server spells it. Compare it as a [`Dn`].
    pub dn: String,
    /// The id, which survives renames.
    pub id: String,
    /// The name for users.
    pub name: String,
    /// The description.
    pub description: Option<String>,
    /// All direct members, including the users whose primary group this is. A member can occur
    /// twice, or not exist.
    pub members: Vec<Member>,
    /// The last change of the entry, in seconds since 1970. Zero: unknown.
    pub modified: u64,
}

/// A reference to a member.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Member {
    /// A user or a nested group.
    Dn(Dn),
    /// A user by [`crate::User::name`] (`memberUid`, RFC 2307).
    Name(String),
}

impl Group {
    /// The attributes that [`Self::read`] and [`primary_number`] need.
    pub(crate) fn attributes(settings: &Settings) -> Vec<&str> {
        let mut names = vec![
            settings.id_attribute.as_str(),
            &settings.group_name_attribute,
            "description",
            "member",
        ];
        names.extend(match settings.preset {
            Preset::Openldap => &["uniqueMember", "memberUid", "gidNumber", "modifyTimestamp"][..],
            Preset::ActiveDirectory => &["objectSid", "whenChanged"],
        });
        names
    }

    /// Reads a group without the members that come in ranges or through their primary group.
    pub(crate) fn read(entry: &Entry, settings: &Settings) -> Result<Self, Malformed> {
        let id = entry.id(settings)?;
        let attribute = &settings.group_name_attribute;
        let name = entry
            .name(entry.texts(attribute))
            .ok_or_else(|| entry.lacks(&id, attribute))?;
        // A unique member can end with a bit string (RFC 4517 §3.3.21).
        let unique = entry
            .texts("uniqueMember")
            .map(|dn| dn.rsplit_once("#'").map_or(dn, |(dn, _)| dn));
        let by_dn = entry
            .texts("member")
            .chain(unique)
            .map(|dn| Member::Dn(Dn::new(dn)));
        Ok(Self {
            dn: entry.dn.clone(),
            id,
            name: name.to_owned(),
            modified: entry
                .time("modifyTimestamp")
                .or_else(|| entry.time("whenChanged"))
                .unwrap_or(0),
            description: entry.text("description").map(str::to_owned),
            members: by_dn
                .chain(
                    entry
                        .texts("memberUid")
                        .map(|name| Member::Name(name.into())),
                )
                .collect(),
        })
    }
}

/// The number by which users name this group as their primary one: `gidNumber`, or the last part of
/// the security identifier.
pub(crate) fn primary_number(entry: &Entry) -> Option<i64> {
    let relative_id = entry
        .values("objectSid")
        .first()
        .and_then(|sid| sid.last_chunk());
    relative_id
        .map(|bytes| u32::from_le_bytes(*bytes).into())
        .or_else(|| entry.number("gidNumber"))
}

/// A part of the members of a large group. Active Directory sends `member;range=0-1499`, and `*` as
/// the end of the last part.
pub(crate) struct Range {
    pub(crate) members: Vec<Member>,
    /// The index at which the next part begins.
    pub(crate) next: Option<u64>,
}

impl Range {
    /// The part that begins at `start`. `None`: the entry has no such part.
    pub(crate) fn read(entry: &Entry, start: u64) -> Option<Self> {
        let prefix = format!("member;range={start}-");
        let (name, _) = entry
            .attributes
            .iter()
            .find(|(name, _)| name.to_ascii_lowercase().starts_with(&prefix))?;
        let next = match &name[prefix.len()..] {
            "*" => None,
            end => Some(
                end.parse::<u64>()
                    .ok()
                    .filter(|end| *end >= start)?
                    .checked_add(1)?,
            ),
        };
        Some(Self {
            members: entry
                .texts(name)
                .map(|dn| Member::Dn(Dn::new(dn)))
                .collect(),
            next,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_names_the_start_of_the_next_one() {
        let next = |name, start| {
            Range::read(&Entry::of("cn=g", &[(name, &[b"cn=a"])]), start).map(|part| part.next)
        };
        assert_eq!(next("member;range=0-1499", 0), Some(Some(1500)));
        assert_eq!(next("Member;Range=1500-*", 1500), Some(None));
        assert_eq!(next("member;range=0-1499", 1500), None);
        assert_eq!(next("member;range=1500-3", 1500), None);
    }
}
