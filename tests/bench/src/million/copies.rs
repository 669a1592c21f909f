//! Multiplies the accounts and rooms of a backup. Restoring the result is much cheaper than
//! creating each account through XMPP.
//!
//! A copy differs from its original only in the numbers of names such as `user000017` and `room3`.
//! `node/transfer/src/backup/format.rs` describes the format.

use std::io::{BufWriter, Write};
use std::ops::Range;

use anyhow::Context;
use openssl::sha::sha256;

const FIRST_LINE: &[u8] = b"muster backup 1\n";
const CHECKSUM_BYTES: usize = 32;

/// Accounts and rooms that refer only to each other.
pub(super) struct Group {
    /// The numbers in their names. Each further copy has the next numbers.
    pub(super) numbers: Range<usize>,
    /// The number of such groups in the result.
    pub(super) copies: usize,
}

/// The kind of an item, and its collection, owner, position and value.
type Item<'a> = (u8, [&'a [u8]; 4]);

/// A backup with only the copies of these groups. Fails if `backup` has another format.
pub(super) fn multiply(backup: &[u8], groups: &[Group]) -> anyhow::Result<Vec<u8>> {
    let content = content(backup).context("the backup has an unknown format")?;
    let mut items = items(&content).context("the backup is damaged")?;
    let mut out = BufWriter::new(zstd::Encoder::new(FIRST_LINE.to_vec(), 1)?);
    write(
        &mut out,
        *items.first().context("the backup has no header")?,
        0,
    )?;
    // The names in this index have a hash of the address. Nodes build it from the plain
    // list of older backups.
    for (_, parts) in items
        .iter_mut()
        .filter(|(_, parts)| parts[0] == b"sleeping-by-slot")
    {
        let field = parts[2];
        let after = |separator: u8| {
            field
                .rsplit(|byte| *byte == separator)
                .next()
                .unwrap_or_default()
        };
        *parts = [b"sleeping", after(b'@'), after(b' '), b""];
    }
    // A store writes the records of one owner together.
    items.sort_by_key(|(_, parts)| parts[1]);
    for Group { numbers, copies } in groups {
        let is_member = |(_, [_, owner, position, _]): &&Item<'_>| {
            find_number(owner)
                .or_else(|| find_number(position))
                .is_some_and(|it| numbers.contains(&it.0))
        };
        let members: Vec<_> = items.iter().filter(is_member).collect();
        for copy in 0..*copies {
            members
                .iter()
                .try_for_each(|item| write(&mut out, **item, copy * numbers.len()))?;
        }
    }
    write(&mut out, (b'Z', [b""; 4]), 0)?;
    let mut result = out.into_inner().map_err(std::io::Error::from)?.finish()?;
    result.extend(sha256(&result));
    Ok(result)
}

fn content(backup: &[u8]) -> Option<Vec<u8>> {
    zstd::decode_all(
        backup
            .strip_prefix(FIRST_LINE)?
            .split_last_chunk::<CHECKSUM_BYTES>()?
            .0,
    )
    .ok()
}

fn items(mut content: &[u8]) -> Option<Vec<Item<'_>>> {
    let mut items = Vec::new();
    while let Some(kind) = content.split_off_first() {
        let mut parts: [&[u8]; 4] = [b""; 4];
        for part in &mut parts {
            let (length, rest) = content.split_first_chunk()?;
            (*part, content) = rest.split_at_checked(u32::from_be_bytes(*length) as usize)?;
        }
        items.push((*kind, parts));
    }
    Some(items)
}

/// Writes an item, and adds `offset` to the number of each name.
fn write(out: &mut impl Write, (kind, parts): Item<'_>, offset: usize) -> anyhow::Result<()> {
    out.write_all(&[kind])?;
    for mut rest in parts {
        let mut part = Vec::with_capacity(rest.len());
        while let Some((number, digits)) = find_number(rest) {
            part.extend_from_slice(&rest[..digits.start]);
            write!(part, "{:01$}", number + offset, digits.len())?;
            rest = &rest[digits.end..];
        }
        part.extend_from_slice(rest);
        out.write_all(&u32::try_from(part.len())?.to_be_bytes())?;
        out.write_all(&part)?;
    }
    Ok(())
}

/// The number of the first name, and the place of its digits. Random text in base64 has no names.
fn find_number(text: &[u8]) -> Option<(usize, Range<usize>)> {
    memchr::memchr2_iter(b'u', b'r', text).find_map(|at| {
        let rest = text[at..]
            .strip_prefix(b"user")
            .or_else(|| text[at..].strip_prefix(b"room"))?;
        let count = rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
        let number = str::from_utf8(&rest[..count]).ok()?.parse().ok()?;
        (count >= 6 || rest.get(count) == Some(&b'@')).then_some((number, at + 4..at + 4 + count))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_copy_has_its_own_names_and_other_records_are_left_out() {
        let item = |kind: u8, parts: [&'static str; 4]| (kind, parts.map(str::as_bytes));
        let header = item(b'H', ["", "", "", "{}"]);
        let end = item(b'Z', [""; 4]);
        let room = item(
            b'F',
            [
                "features",
                "room9@c",
                "user000010@d",
                "room9@c/user000010 Auser7x",
            ],
        );
        let index = item(
            b'F',
            ["sleeping-by-slot", "slots-0", "00007 user000009@d", ""],
        );
        let mut original = Vec::new();
        for item in [
            header,
            room,
            index,
            item(b'D', ["credentials", "admin@d", "", ""]),
            end,
        ] {
            write(&mut original, item, 0).unwrap();
        }
        let frame = zstd::encode_all(&original[..], 1).unwrap();
        let backup = [FIRST_LINE, &frame[..], &[0; CHECKSUM_BYTES][..]].concat();
        let result = content(
            &multiply(
                &backup,
                &[Group {
                    numbers: 9..11,
                    copies: 2,
                }],
            )
            .unwrap(),
        )
        .unwrap();
        let listed = |account| item(b'F', ["sleeping", "d", account, ""]);
        let copy = item(
            b'F',
            [
                "features",
                "room11@c",
                "user000012@d",
                "room11@c/user000012 Auser7x",
            ],
        );
        let expected = [
            header,
            listed("user000009@d"),
            room,
            listed("user000011@d"),
            copy,
            end,
        ];
        assert_eq!(items(&result).unwrap(), expected);
    }
}
