//! Typed tables. They build queries and writes, and decode the replies. An `owner` is that
//! of [`Key::owner`].

use std::fmt::Display;
use std::marker::PhantomData;
use std::ops::Deref;
use std::sync::Arc;

use jid::BareJid;
use serde::{Serialize, de::DeserializeOwned};

use crate::catalogue::{Damaged, Table};
use crate::{FieldRange, Key, Page, Query, Reply, Search, Size, StoreError, Write};

type Result<T, E = StoreError> = std::result::Result<T, E>;

/// The attempts of [`Document::update`].
const UPDATES_MAX: usize = 16;

/// A store for code outside of state machines.
pub trait Store {
    /// Answers a query.
    fn query(&self, query: Query) -> impl Future<Output = Result<Reply>>;

    /// Writes a batch, which is atomic for each owner.
    fn write(&self, writes: Vec<Write>) -> impl Future<Output = Result<()>>;
}

/// A query with the function that decodes its reply.
pub struct Select<T, Q = Query> {
    /// The query.
    pub query: Q,
    /// Fails with [`StoreError::Damaged`], or if the reply has another shape.
    pub decode: Box<dyn FnOnce(Reply) -> Result<T> + Send + Sync>,
}

impl<T: 'static, Q> Select<T, Q> {
    /// Joins a query and its decoder.
    pub fn new(query: Q, decode: impl FnOnce(Reply) -> Result<T> + Send + Sync + 'static) -> Self {
        Self {
            query,
            decode: Box::new(decode),
        }
    }

    /// Converts the result.
    pub fn map<U: 'static>(
        self,
        convert: impl FnOnce(T) -> U + Send + Sync + 'static,
    ) -> Select<U, Q> {
        let decode = self.decode;
        Select::new(self.query, |reply| decode(reply).map(convert))
    }
}

impl<T> Select<T> {
    /// Runs the query.
    ///
    /// # Errors
    /// The store has failed, or the reply cannot be decoded.
    pub async fn read(self, store: &(impl Store + ?Sized)) -> Result<T> {
        (self.decode)(match self.query {
            Query::Fields(_, names) if names.is_empty() => Reply::Map(vec![]),
            query => store.query(query).await?,
        })
    }
}

macro_rules! shapes {
    ($($name:ident: $variant:ident($content:ty)),+) => {
        impl Reply {$(
            #[doc = concat!("The content of [`Reply::", stringify!($variant), "`].")]
            ///
            /// # Errors
            /// The reply is of another kind.
            pub fn $name(self) -> Result<$content> {
                match self {
                    Self::$variant(content) => Ok(content),
                    _ => Err(StoreError::Failed("the reply does not fit the query".into())),
                }
            }
        )+}
    };
}

shapes! {
    into_document: Document(Option<Vec<u8>>), into_map: Map(Vec<(String, Vec<u8>)>), into_page: Page(Vec<(u64, Vec<u8>)>),
    into_count: Count(u64), into_size: Size(Size)
}

/// The stored form of values.
pub struct Codec<V> {
    /// Returns the bytes of a value.
    pub encode: fn(&V) -> Vec<u8>,
    /// Returns `None` for damaged bytes.
    pub decode: fn(Vec<u8>) -> Option<V>,
}

impl<V: Serialize + DeserializeOwned> Codec<V> {
    /// JSON. Maps within the value need keys that are strings or numbers.
    pub const JSON: Self = Self {
        encode: |value| {
            serde_json::to_vec(value).expect("the keys of stored maps are strings or numbers")
        },
        decode: |bytes| serde_json::from_slice(&bytes).ok(),
    };
}

impl Codec<String> {
    /// UTF-8.
    pub const TEXT: Self = Self {
        encode: |text| text.clone().into(),
        decode: |bytes| bytes.try_into().ok(),
    };
}

impl Codec<Vec<u8>> {
    /// The bytes themselves.
    pub const BYTES: Self = Self {
        encode: Vec::clone,
        decode: Some,
    };
}

impl Codec<()> {
    /// No bytes, for a map that is a set.
    pub const EMPTY: Self = Self {
        encode: |()| vec![],
        decode: |_| Some(()),
    };
}

/// The name of a field of a map. `Display` gives its stored form.
pub trait Field: Display + ToOwned + 'static {
    /// Reads the stored form, or returns it if it is damaged.
    fn decode(name: String) -> Result<Self::Owned, String>;
}

impl Field for str {
    fn decode(name: String) -> Result<String, String> {
        Ok(name)
    }
}

impl Field for BareJid {
    fn decode(name: String) -> Result<Self, String> {
        Self::stored(&name).map_err(|_| name)
    }
}

/// The shape of a [`Typed`] table.
pub trait TypedShape {
    /// Whether this name can be a field. Only a map has fields.
    fn accepts(_field: &str) -> bool {
        true
    }
}

impl TypedShape for () {}

impl TypedShape for u64 {}

impl<K: Field + ?Sized> TypedShape for Box<K> {
    fn accepts(field: &str) -> bool {
        K::decode(field.to_owned()).is_ok()
    }
}

/// A table with values of type `V`. `S` tells the three shapes apart.
pub struct Typed<S, V> {
    /// The entry in the catalogue.
    pub table: &'static Table,
    encode: fn(&V) -> Vec<u8>,
    decode: fn(Vec<u8>) -> Option<V>,
    shape: PhantomData<fn() -> S>,
}

/// A table with one value for each owner.
pub type Document<V> = Typed<(), V>;
/// A table with fields for each owner, in the order of their names.
pub type Map<K, V> = Typed<Box<K>, V>;
/// A table with entries for each owner. See [`Write::Append`] for their ids.
pub type Log<V> = Typed<u64, V>;

impl Table {
    /// The table as a document of bytes, for code that loops over the catalogue.
    pub const fn document(&'static self) -> Document<Vec<u8>> {
        Typed::new(self, Codec::BYTES)
    }

    /// The table as a map of bytes.
    pub const fn map(&'static self) -> Map<str, Vec<u8>> {
        Typed::new(self, Codec::BYTES)
    }

    /// The table as a log of bytes.
    pub const fn log(&'static self) -> Log<Vec<u8>> {
        Typed::new(self, Codec::BYTES)
    }

    /// The table as a set of names.
    pub const fn name_set(&'static self) -> Map<str, ()> {
        Typed::new(self, Codec::EMPTY)
    }
}

impl<S, V> Copy for Typed<S, V> {}

impl<S, V> Clone for Typed<S, V> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<S, V> Deref for Typed<S, V> {
    type Target = Table;

    fn deref(&self) -> &Table {
        self.table
    }
}

impl<S: 'static, V: 'static> Typed<S, V> {
    /// Gives types to a table. A table whose fields have different types has one such
    /// value for each type.
    pub const fn new(table: &'static Table, codec: Codec<V>) -> Self {
        Self {
            table,
            encode: codec.encode,
            decode: codec.decode,
            shape: PhantomData,
        }
    }

    /// The same table with other values.
    pub const fn with<U: 'static>(self, codec: Codec<U>) -> Typed<S, U> {
        Typed::new(self.table, codec)
    }

    /// The same table with its stored bytes, for a reader that decodes on demand.
    pub const fn raw(self) -> Typed<S, Vec<u8>> {
        self.with(Codec::BYTES)
    }

    /// See [`Table::decodes`].
    pub fn decodes(self, field: &str, value: &[u8]) -> bool
    where
        S: TypedShape,
    {
        S::accepts(field) && (self.decode)(value.to_vec()).is_some()
    }

    /// Removes the whole record of an owner.
    pub fn clear(self, owner: impl AsRef<str>) -> Write {
        Write::Remove(self.key(owner))
    }

    /// The number of fields or entries.
    pub fn count(self, owner: impl AsRef<str>) -> Select<u64> {
        Select::new(Query::Count(self.key(owner)), Reply::into_count)
    }

    /// The stored bytes of a value.
    pub fn encode(self, value: &V) -> Vec<u8> {
        (self.encode)(value)
    }

    /// Decodes one value. `None`: it is damaged, and the table skips such values.
    ///
    /// # Errors
    /// The value is damaged, and the table does not skip such values.
    pub fn decode_value(
        self,
        owner: &str,
        field: &dyn Display,
        bytes: Vec<u8>,
    ) -> Result<Option<V>> {
        (self.decode)(bytes).map_or_else(|| self.on_damage(owner, field), |value| Ok(Some(value)))
    }

    fn on_damage<T>(self, owner: &str, field: &dyn Display) -> Result<Option<T>> {
        let error = self.report_damage(owner, &field.to_string());
        if self.damaged == Damaged::Skip {
            Ok(None)
        } else {
            Err(error)
        }
    }

    fn decode_one(self, owner: &str, field: &str, reply: Reply) -> Result<Option<V>> {
        reply
            .into_document()?
            .map_or(Ok(None), |bytes| self.decode_value(owner, &field, bytes))
    }

    fn select<T: 'static>(
        self,
        query: Query,
        decode: fn(Self, &str, Reply) -> Result<T>,
    ) -> Select<T> {
        let owner = query.key().owner.clone();
        Select::new(query, move |reply| decode(self, &owner, reply))
    }
}

impl<V: 'static> Document<V> {
    /// The value, if it exists.
    pub fn get(self, owner: impl AsRef<str>) -> Select<Option<V>> {
        self.select(Query::Document(self.key(owner)), Self::decode)
    }

    /// Decodes the reply to [`Query::Document`].
    ///
    /// # Errors
    /// The reply does not fit the query. Or a record is damaged, and the table does not
    /// skip such records.
    pub fn decode(self, owner: &str, reply: Reply) -> Result<Option<V>> {
        self.decode_one(owner, "", reply)
    }

    /// Sets the value.
    pub fn put(self, owner: impl AsRef<str>, value: &V) -> Write {
        Write::Put(self.key(owner), (self.encode)(value))
    }

    /// The condition that the document has this value: see [`Write::Require`].
    pub fn require(self, owner: impl AsRef<str>, value: &V) -> Write {
        Write::Require(self.key(owner), (self.encode)(value))
    }

    /// Changes the value by compare-and-set, and returns the stored value. `change` returns
    /// `None` to write nothing.
    ///
    /// `change` runs again if the store has another value afterwards, which can already include the
    /// change. Two writers of equal values both succeed.
    ///
    /// # Errors
    /// The error of `change` or the store, or [`StoreError::Unavailable`] after 16 conflicts.
    pub async fn update<E: From<StoreError>>(
        self,
        store: &(impl Store + ?Sized),
        owner: &str,
        mut change: impl FnMut(Option<&V>) -> Result<Option<V>, E>,
    ) -> Result<Option<V>, E> {
        let raw = self.raw();
        let mut stored = raw.get(owner).read(store).await?;
        for _ in 0..UPDATES_MAX {
            let old = self.decode(owner, Reply::Document(stored.clone()))?;
            let Some(new) = change(old.as_ref())? else {
                return Ok(old);
            };
            let bytes = (self.encode)(&new);
            store
                .write(vec![Write::swap(self.key(owner), stored, bytes.clone())])
                .await?;
            stored = raw.get(owner).read(store).await?;
            if stored == Some(bytes) {
                return Ok(Some(new));
            }
        }
        Err(StoreError::Unavailable(format!(
            "other writers keep changing the table {}",
            self.name
        ))
        .into())
    }
}

impl<K: Field + ?Sized, V: 'static> Map<K, V> {
    /// The value of a field, if it exists.
    pub fn get(self, owner: impl AsRef<str>, field: &K) -> Select<Option<V>> {
        let key = self.key(owner);
        let field = field.to_string();
        let query = Query::Field(key.clone(), field.clone());
        Select::new(query, move |reply| {
            self.decode_one(&key.owner, &field, reply)
        })
    }

    /// Those of these fields that exist.
    pub fn get_many(
        self,
        owner: impl AsRef<str>,
        fields: impl IntoIterator<Item = impl Display>,
    ) -> Select<Vec<(K::Owned, V)>> {
        let names = fields.into_iter().map(|field| field.to_string());
        self.select(
            Query::Fields(self.key(owner), names.collect()),
            Self::decode,
        )
    }

    /// All fields.
    pub fn all(self, owner: impl AsRef<str>) -> Select<Vec<(K::Owned, V)>> {
        self.select(Query::Map(self.key(owner)), Self::decode)
    }

    /// The names of all fields, also of those with a damaged value.
    pub fn all_names(self, owner: impl AsRef<str>) -> Select<Vec<K::Owned>> {
        self.select(Query::Map(self.key(owner)), Self::decode_names)
    }

    /// Whether a field exists.
    pub fn contains(self, owner: impl AsRef<str>, field: &K) -> Select<bool> {
        Select::new(Query::Field(self.key(owner), field.to_string()), |reply| {
            Ok(reply.into_document()?.is_some())
        })
    }

    /// The names in a range.
    pub fn names(self, owner: impl AsRef<str>, range: FieldRange) -> Select<Vec<K::Owned>> {
        self.select(Query::Names(self.key(owner), range), Self::decode_names)
    }

    /// Reads a long map in pages of `limit` fields.
    pub fn pages(self, owner: impl AsRef<str>, limit: usize) -> Pages<K, V> {
        Pages {
            map: self,
            key: self.key(owner),
            range: FieldRange {
                limit,
                ..FieldRange::default()
            },
        }
    }

    /// Decodes the reply to [`Query::Map`] or [`Query::Fields`].
    ///
    /// # Errors
    /// The reply does not fit the query. Or a record is damaged, and the table does not
    /// skip such records.
    pub fn decode(self, owner: &str, reply: Reply) -> Result<Vec<(K::Owned, V)>> {
        let stored = reply.into_map()?;
        let mut fields = Vec::with_capacity(stored.len());
        for (name, bytes) in stored {
            let value = self.decode_value(owner, &name, bytes)?;
            let name = match self.damaged {
                Damaged::Fail => jid::untrusted(|| K::decode(name)),
                Damaged::Skip => K::decode(name),
            };
            let name = name
                .map(Some)
                .or_else(|name| self.on_damage(owner, &name))?;
            fields.extend(name.zip(value));
        }
        Ok(fields)
    }

    /// Decodes the reply to [`Query::Names`] or [`Query::NamesBackwards`].
    ///
    /// # Errors
    /// The reply does not fit the query. Or a name is damaged, and the table does not
    /// skip such records.
    pub fn decode_names(self, owner: &str, reply: Reply) -> Result<Vec<K::Owned>> {
        Ok(self
            .with(Codec::EMPTY)
            .decode(owner, reply)?
            .into_iter()
            .map(|(name, ())| name)
            .collect())
    }

    /// Sets a field.
    pub fn set(self, owner: impl AsRef<str>, field: &K, value: &V) -> Write {
        Write::SetField(self.key(owner), field.to_string(), (self.encode)(value))
    }

    /// Removes a field.
    pub fn remove(self, owner: impl AsRef<str>, field: &K) -> Write {
        Write::RemoveField(self.key(owner), field.to_string())
    }

    /// Sets a field, or removes it if there is no value.
    pub fn set_or_remove(self, owner: impl AsRef<str>, field: &K, value: Option<&V>) -> Write {
        value.map_or_else(
            || self.remove(&owner, field),
            |value| self.set(&owner, field, value),
        )
    }
}

/// A position in a long map. Each method returns `None` at the end. A page can be
/// empty before the end.
pub struct Pages<K: ?Sized, V> {
    map: Map<K, V>,
    key: Key,
    /// The names of the next page. A caller can set the prefix and the start.
    pub range: FieldRange,
}

impl<K: Field + ?Sized, V: 'static> Pages<K, V> {
    /// Begins after this name.
    pub fn after(mut self, name: &str) -> Self {
        self.range.after = name.into();
        self
    }

    /// The name after which the next page begins. `None`: the last page was read.
    pub fn position(self) -> Option<String> {
        (self.range.limit > 0).then_some(self.range.after)
    }

    /// The fields of the next page.
    ///
    /// # Errors
    /// The store has failed. Or a record is damaged, and the table does not skip such records.
    pub async fn next(
        &mut self,
        store: &(impl Store + ?Sized),
    ) -> Result<Option<Vec<(K::Owned, V)>>> {
        let Some(page) = self.advance(store).await? else {
            return Ok(None);
        };
        let fields = self
            .map
            .get_many(&self.key.owner, page.into_iter().map(|(name, _)| name));
        fields.read(store).await.map(Some)
    }

    /// The names of the next page.
    ///
    /// # Errors
    /// The store has failed. Or a record is damaged, and the table does not skip such records.
    pub async fn next_names(
        &mut self,
        store: &(impl Store + ?Sized),
    ) -> Result<Option<Vec<K::Owned>>> {
        let page = self.advance(store).await?;
        page.map(|page| self.map.decode_names(&self.key.owner, Reply::Map(page)))
            .transpose()
    }

    async fn advance(
        &mut self,
        store: &(impl Store + ?Sized),
    ) -> Result<Option<Vec<(String, Vec<u8>)>>> {
        if self.range.limit == 0 {
            return Ok(None);
        }
        let page = store
            .query(Query::Names(self.key.clone(), self.range.clone()))
            .await?
            .into_map()?;
        if page.len() < self.range.limit {
            self.range.limit = 0;
        }
        let Some((last, _)) = page.last() else {
            return Ok(None);
        };
        self.range.after.clone_from(last);
        Ok(Some(page))
    }
}

impl<V: 'static> Log<V> {
    /// Some entries with their ids. Skipped entries shorten the result, so a reader of many pages
    /// uses [`Typed::decode_value`].
    pub fn page(self, owner: impl AsRef<str>, page: Page) -> Select<Vec<(u64, V)>> {
        self.select(Query::Page(self.key(owner), page), Self::decode)
    }

    /// Some entries with a tag: see [`Query::Tagged`].
    pub fn tagged(self, owner: impl AsRef<str>, page: Page, tag: u32) -> Select<Vec<(u64, V)>> {
        self.select(Query::Tagged(self.key(owner), page, tag), Self::decode)
    }

    /// Some entries that can match a search: see [`Query::Search`].
    pub fn search(
        self,
        owner: impl AsRef<str>,
        page: Page,
        search: Arc<Search>,
    ) -> Select<Vec<(u64, V)>> {
        self.select(Query::Search(self.key(owner), page, search), Self::decode)
    }

    /// The size of some entries: see [`Query::Size`].
    pub fn size(self, owner: impl AsRef<str>, page: Page) -> Select<Size> {
        Select::new(Query::Size(self.key(owner), page), Reply::into_size)
    }

    /// Decodes the reply to [`Query::Page`], [`Query::Tagged`] or [`Query::Search`].
    ///
    /// # Errors
    /// The reply does not fit the query. Or a record is damaged, and the table does not
    /// skip such records.
    pub fn decode(self, owner: &str, reply: Reply) -> Result<Vec<(u64, V)>> {
        let decode = |(id, bytes)| {
            Ok(self
                .decode_value(owner, &id, bytes)?
                .map(|value| (id, value)))
        };
        reply
            .into_page()?
            .into_iter()
            .map(decode)
            .filter_map(Result::transpose)
            .collect()
    }

    /// Adds an entry.
    pub fn append(self, owner: impl AsRef<str>, id: u64, value: &V) -> Write {
        Write::Append(self.key(owner), id, (self.encode)(value))
    }

    /// Removes an entry.
    pub fn remove(self, owner: impl AsRef<str>, id: u64) -> Write {
        Write::RemoveEntry(self.key(owner), id)
    }

    /// Removes the entries up to and including this id.
    pub fn trim(self, owner: impl AsRef<str>, id: u64) -> Write {
        Write::Trim(self.key(owner), id)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering;

    use super::*;

    crate::table! {
        BANS: Map<BareJid, u8> = "bans", Codec::JSON,
        owner: Room, removal: Erase, moved: Yes, readers: None, damaged: Fail;
        NOTES: Log<u8> = "notes", Codec::JSON,
        owner: Account, removal: Erase, moved: Yes, readers: None, damaged: Skip
    }

    #[test]
    fn a_damaged_name_or_value_is_counted_and_fails_unless_the_table_skips_it() {
        let ban = |name: &str, value: &str| {
            BANS.decode("room", Reply::Map(vec![(name.into(), value.into())]))
        };
        assert_eq!(ban("a@b", "1").unwrap()[0].1, 1);
        assert_eq!(ban("a@b", "{"), Err(StoreError::Damaged("bans")));
        assert_eq!(ban("a@@b", "1"), Err(StoreError::Damaged("bans")));
        assert_eq!(
            NOTES.decode("a@b", Reply::Page(vec![(1, "{".into()), (2, "7".into())])),
            Ok(vec![(2, 7)])
        );
        let counts =
            crate::catalogue::all().map(|table| table.damaged_reads.load(Ordering::Relaxed));
        assert_eq!(counts.collect::<Vec<_>>(), [2, 1]);
    }
}
