//! Records that nodes of different versions exchange, and the rules for changing them.
//!
//! During a rolling upgrade a cluster has nodes of two versions. Each node reads and writes its own
//! [`VERSION`] of the records and the one before. Two nodes use the lower of their versions.
//!
//! This crate lies below `muster_proto` and `muster_actors`, whose types carry its marks. Read the
//! rules on this page first, and then `Since` and `VariantSince`.
//!
//! These rules apply since 0.1.0. `tests/released.sha256` freezes the golden files of that version
//! and of each later release, so a record cannot change in place.
//!
//! # What crosses links
//! Messages, snapshots of machines, their changes, and the delivery tracker are positional: the
//! bytes carry no field names. To change such a type, raise [`NEXT`] once per release and mark each
//! addition with the number of [`VERSION`]:
//!
//! - **A new field** gets `#[serde(default, with = "Since::<N>")]`. An older node is not sent the
//!   field. Read from an older node, the field has its default.
//! - **A new variant** has one field, with `#[serde(with = "VariantSince::<N>")]`. It cannot be
//!   written for an older node: the sender gets an error at once. An owner then sends a snapshot in
//!   place of the change; a request is refused.
//! - **A list in a snapshot whose elements may be new variants** is written by [`known`], which
//!   leaves those out. A snapshot must always be writable, or the older node can neither keep the
//!   replica nor take the machine over.
//! - Nothing else changes: no field or variant is removed, reordered, or gets another type. Once no
//!   supported version lacks an addition (two versions later), its mark can go.
//!
//! A node refuses messages for a kind of entity that it does not know, and keeps no replica
//! of such an entity.
//!
//! State of features needs none of this: `hooks/state.rs` sends it as JSON, and carries state along
//! that it does not know. But an older node does not enforce such state. If that can leak or lose
//! data, the feature waits for the end of the upgrade: see `muster_proto::versions`.
//!
//! # What is stored
//! Documents are JSON and stanzas are XML, so they name their fields. A new field has
//! `#[serde(default)]`, and no field is required that an older version did not write. Older
//! versions ignore unknown fields. When an older version replaces a document, the new fields in it
//! are lost: data of a new feature belongs into a collection of its own.
//!
//! A field that restricts access has no default, so its loss is damage. An `Option` needs
//! `deserialize_with` for that. If stored values can lack such a field, the type has
//! `deny_unknown_fields` instead, as credentials do. A new field of such a type takes two versions:
//! the first only reads and keeps it, and the second sets it.
//!
//! `proto/features/src/tests/golden/` has the stored data of all versions, and
//! `actors/src/testing/golden/` the bytes of every record. Tests compare them.

use std::cell::Cell;

use serde::{Deserialize, Deserializer, Serialize, Serializer, ser::Error};

/// The next version. The build feature `next-version` uses it and adds a field and a variant to
/// each kind of record. So tests can run clusters of two versions.
pub const NEXT: u8 = 13;

/// The oldest version that any node of this code supports.
pub const OLDEST: u8 = 11;

/// The version of the records that this build writes. It also reads and writes the one before,
/// from [`OLDEST`] on.
pub const VERSION: u8 = if cfg!(feature = "next-version") {
    NEXT
} else {
    NEXT - 1
};

thread_local! {
    static CURRENT_VERSION: Cell<u8> = const { Cell::new(VERSION) };
}

/// Sets the version in which this thread writes and reads records.
pub struct VersionGuard(u8);

impl VersionGuard {
    /// Sets the version for this thread until the guard is dropped.
    pub fn new(version: u8) -> Self {
        Self(CURRENT_VERSION.replace(version))
    }
}

impl Drop for VersionGuard {
    fn drop(&mut self) {
        CURRENT_VERSION.set(self.0);
    }
}

/// The version in which this thread writes and reads records: this node's own, unless
/// they cross a link.
#[inline]
pub fn version() -> u8 {
    CURRENT_VERSION.get()
}

/// Serde adapter for a field that was added in version `N`.
pub struct Since<const N: u8>;

impl<const N: u8> Since<N> {
    /// Writes the field unless the reader is older. Formats that name their fields always have it.
    ///
    /// # Errors
    /// The value cannot be written.
    pub fn serialize<T: Serialize, S: Serializer>(
        value: &T,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        if serializer.is_human_readable() || version() >= N {
            value.serialize(serializer)
        } else {
            serializer.serialize_unit()
        }
    }

    /// Reads the field unless the writer is older.
    ///
    /// # Errors
    /// The value cannot be read.
    pub fn deserialize<'de, T, D>(deserializer: D) -> Result<T, D::Error>
    where
        T: Deserialize<'de> + Default,
        D: Deserializer<'de>,
    {
        if deserializer.is_human_readable() || version() >= N {
            T::deserialize(deserializer)
        } else {
            Ok(T::default())
        }
    }
}

/// Serde adapter for the only field of a variant that was added in version `N`.
pub struct VariantSince<const N: u8>;

impl<const N: u8> VariantSince<N> {
    /// Writes the variant's content.
    ///
    /// # Errors
    /// The reader is older and does not know the variant.
    pub fn serialize<T: Serialize, S: Serializer>(
        value: &T,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        if version() >= N {
            value.serialize(serializer)
        } else {
            Err(S::Error::custom("the reader is older than this variant"))
        }
    }

    /// Reads the variant's content.
    ///
    /// # Errors
    /// It cannot be read.
    pub fn deserialize<'de, T: Deserialize<'de>, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<T, D::Error> {
        T::deserialize(deserializer)
    }
}

/// Serde adapter for a list of bytes. The record has the same form without it, but then each byte
/// is written and read by itself, which takes a hundred times as long.
pub mod byte_list {
    use serde::de::{Error, SeqAccess, Visitor};
    use serde::{Deserializer, Serializer};

    struct Bytes;

    impl<'de> Visitor<'de> for Bytes {
        type Value = Vec<u8>;

        fn expecting(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            formatter.write_str("bytes")
        }

        fn visit_bytes<E: Error>(self, bytes: &[u8]) -> Result<Vec<u8>, E> {
            Ok(bytes.to_vec())
        }

        fn visit_byte_buf<E: Error>(self, bytes: Vec<u8>) -> Result<Vec<u8>, E> {
            Ok(bytes)
        }

        fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Vec<u8>, A::Error> {
            let mut bytes = Vec::new();
            while let Some(byte) = list.next_element()? {
                bytes.push(byte);
            }
            Ok(bytes)
        }
    }

    /// Writes all bytes at once.
    ///
    /// # Errors
    /// They cannot be written.
    pub fn serialize<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(bytes)
    }

    /// Reads all bytes at once.
    ///
    /// # Errors
    /// They cannot be read.
    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<u8>, D::Error> {
        deserializer.deserialize_byte_buf(Bytes)
    }
}

/// Serde adapter for writing a list: leaves out elements that an older reader does not know.
///
/// # Errors
/// An element cannot be written for another reason.
pub fn known<'a, L, T, S>(list: &'a L, serializer: S) -> Result<S::Ok, S::Error>
where
    &'a L: IntoIterator<Item = &'a T>,
    T: Serialize + 'a,
    S: Serializer,
{
    if version() == VERSION {
        return serializer.collect_seq(list);
    }
    let is_known = |element: &&T| serde_json::to_writer(std::io::sink(), element).is_ok();
    let known: Vec<&T> = list.into_iter().filter(is_known).collect();
    known.serialize(serializer)
}
