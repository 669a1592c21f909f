//! Replicated state that features own. The core does not interpret it.
//!
//! State and changes are JSON, on links and in the store. [`crate::wire`] says how a version adds a
//! field. Only a change that is a stanza has the encoding of links. A node that does not know a
//! feature keeps its state unchanged.

use std::any::Any;
use std::collections::{BTreeMap, HashMap};
use std::fmt::Debug;
use std::sync::LazyLock;

use jid::BareJid;
use parking_lot::RwLock;
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::entities::machine::ClusterTime;
use crate::model::feature_table::FEATURES;
use crate::model::sasl::Hash;
use crate::stanza::Stanza;
use crate::store::catalogue::Damaged;
use crate::store::{Query, Select, StoreError, Write};

/// The state of a feature for an account, a client or a room. It does not exist before its first
/// change, and costs nothing until then.
pub trait State:
    Clone + Debug + Default + PartialEq + Serialize + DeserializeOwned + Send + Sync + 'static
{
    /// A change of the state.
    type Change: Serialize + DeserializeOwned + Send + Sync + 'static;

    /// The name of the state, on links and in the store. It never changes.
    const NAME: &'static str;

    /// The effect of a damaged value of this state on the load of its owner. `Skip` suits a state
    /// whose loss grants nothing.
    const DAMAGED: Damaged = Damaged::Fail;

    /// Whether a load ignores a stored value. A room that becomes persistent stores all its states,
    /// so each state of a room with a [`ClusterTime`] needs this.
    const IS_TRANSIENT: bool = false;

    /// Whether the state returns with a single account or room from a backup. A state that
    /// describes sessions or devices must not.
    const IS_RESTORED: bool = false;

    /// Applies a change. No other code changes the state.
    fn apply(&mut self, change: Self::Change);

    /// The time of the next [`HookPoint::Timer`](super::HookPoint::Timer), or of the same event of
    /// a room. An account with such a time stays in memory.
    fn next_timer(&self) -> Option<ClusterTime> {
        None
    }

    /// The accounts to which the state gives a right, each with its reason in
    /// [`crate::accounts::references`]. The new home of a moved address builds
    /// that index from them.
    fn references(&self) -> Vec<(BareJid, String)> {
        Vec::new()
    }

    /// The changes that end the rights of an account in [`State::references`]. A restore applies
    /// them for accounts that are gone.
    fn revocations(&self, _account: &BareJid) -> Vec<Self::Change> {
        Vec::new()
    }

    /// The rights that a restore must confirm by the [record of the removal](crate::ended_rights).
    /// Each has its holder, its description, and the change that ends it. Stored digests depend on
    /// the description.
    fn grants(&self) -> Vec<(BareJid, String, Self::Change)> {
        Vec::new()
    }

    /// Builds the state from fields that the feature itself writes to [`FEATURES`]. With such
    /// fields, a change of a large state writes little. The stored name is [`State::NAME`], a line
    /// feed and the name given here. `None`: a field is damaged.
    fn from_fields(_fields: &[(&str, &str)]) -> Option<Self> {
        Some(Self::default())
    }
}

/// Reads the [fields](State::from_fields) of a state that has one JSON value for each address.
pub(crate) fn by_address<T: DeserializeOwned>(
    fields: &[(&str, &str)],
) -> Option<BTreeMap<BareJid, T>> {
    let read = |(name, json): &(&str, &str)| {
        Some((
            BareJid::stored(name).ok()?,
            serde_json::from_str(json).ok()?,
        ))
    };
    fields.iter().map(read).collect()
}

/// The states of all features for one account, client or room.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct States(Vec<Entry>);

#[derive(Clone, Debug, PartialEq)]
enum Entry {
    Known(Box<dyn AnyState>),
    /// The name and JSON of a state that this version does not know.
    Unknown(Box<str>, Box<str>),
}

/// A change to the state of one feature.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct FeatureChange {
    name: Box<str>,
    what: StateUpdate,
    #[serde(skip)]
    decoded: Decoded,
}

/// The [`State::Change`] that the JSON of a change encodes, if that value is at hand. Then applying
/// the change parses nothing.
///
/// It is only a cache: a clone is empty, and all values are equal.
#[derive(Debug, Default)]
struct Decoded(Option<Box<dyn Any + Send + Sync>>);

impl Clone for Decoded {
    fn clone(&self) -> Self {
        Self(None)
    }
}

impl PartialEq for Decoded {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Decoded {}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum StateUpdate {
    /// [`State::Change`] as JSON.
    Change(Box<str>),
    /// The whole state as JSON; `None`: the default state.
    Replace(Option<Box<str>>),
    /// The change `Some(stanza)`.
    Stanza(Stanza),
}

impl FeatureChange {
    /// Encodes a change.
    pub fn new<S: State>(change: &S::Change) -> Self {
        let json = serde_json::to_string(change).expect("a change is plain data");
        Self {
            name: S::NAME.into(),
            what: StateUpdate::Change(json.into()),
            decoded: Decoded::default(),
        }
    }

    /// As [`FeatureChange::new`], for the change `Some(stanza)`. No node writes or
    /// parses JSON for it.
    pub fn stanza<S: State<Change = Option<Stanza>>>(stanza: Stanza) -> Self {
        Self {
            name: S::NAME.into(),
            what: StateUpdate::Stanza(stanza),
            decoded: Decoded::default(),
        }
    }

    /// The change that [`FeatureChange::new`] has encoded.
    pub(crate) fn decode<S: State>(&self) -> Option<S::Change> {
        let StateUpdate::Change(json) = &self.what else {
            return None;
        };
        serde_json::from_str(json).ok()
    }

    /// The name of the state.
    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// Replaces the state as a whole.
    pub(crate) fn replace<S: State>(json: Option<String>) -> Self {
        Self {
            name: S::NAME.into(),
            what: StateUpdate::Replace(json.map(Into::into)),
            decoded: Decoded::default(),
        }
    }
}

impl<'de> Deserialize<'de> for FeatureChange {
    /// Fails if this version does not know the change. The replica then needs a snapshot.
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        struct RawChange {
            name: Box<str>,
            what: StateUpdate,
        }
        let RawChange { name, what } = RawChange::deserialize(deserializer)?;
        let decoded = match &what {
            StateUpdate::Change(change) => kind(&name).and_then(|kind| (kind.decode)(change)),
            StateUpdate::Stanza(_) => kind(&name).map(|_| Decoded::default()),
            StateUpdate::Replace(_) => Some(Decoded::default()),
        };
        let decoded = decoded.ok_or_else(|| D::Error::custom("an unknown change of a feature"))?;
        Ok(Self {
            name,
            what,
            decoded,
        })
    }
}

impl States {
    /// The state of a feature.
    pub fn get<S: State>(&self) -> Option<&S> {
        self.0.iter().find_map(|entry| match entry {
            Entry::Known(state) => state.as_any().downcast_ref(),
            Entry::Unknown(..) => None,
        })
    }

    /// The earliest timer of all states.
    pub(crate) fn next_timer(&self) -> Option<ClusterTime> {
        let known = self.0.iter().filter_map(|entry| match entry {
            Entry::Known(state) => state.next_timer(),
            Entry::Unknown(..) => None,
        });
        known.min()
    }

    /// See [`State::references`].
    pub fn references(&self) -> impl Iterator<Item = (BareJid, String)> {
        self.0.iter().flat_map(|entry| match entry {
            Entry::Known(state) => state.references(),
            Entry::Unknown(..) => Vec::new(),
        })
    }

    /// The holders and descriptions of the [`State::grants`].
    pub fn grants(&self) -> impl Iterator<Item = (BareJid, String)> {
        self.0.iter().flat_map(|entry| match entry {
            Entry::Known(state) => state.grants(),
            Entry::Unknown(..) => Vec::new(),
        })
    }

    /// Ends the other grants, in states that no machine holds. Returns the name and the JSON of
    /// each changed state.
    pub fn retain_grants(
        &mut self,
        keep: impl Fn(&BareJid, &str) -> bool,
    ) -> Vec<(String, String)> {
        let mut changed = vec![];
        for entry in &mut self.0 {
            if let Entry::Known(state) = entry
                && state.retain_grants(&keep)
            {
                changed.push((entry.name().to_owned(), entry.json()));
            }
        }
        changed
    }

    /// Whether applying this change would modify the state.
    pub(crate) fn would_change(&self, change: &FeatureChange) -> bool {
        let before = Self(
            self.0
                .iter()
                .filter(|entry| *entry.name() == *change.name)
                .cloned()
                .collect(),
        );
        let mut changed = before.clone();
        changed.apply(change.clone());
        changed != before
    }

    /// Applies a change. A state that equals its default is removed.
    pub(crate) fn apply(
        &mut self,
        FeatureChange {
            name,
            what,
            decoded,
        }: FeatureChange,
    ) {
        let index = self.0.iter().position(|entry| *entry.name() == *name);
        let old = index.map(|index| self.0.remove(index));
        let new = match what {
            StateUpdate::Change(change) => Entry::changed(old, &name, &change, decoded),
            StateUpdate::Replace(json) => json.map(|json| Entry::read(&name, &json)),
            StateUpdate::Stanza(stanza) => {
                Entry::changed(old, &name, "", Decoded(Some(Box::new(Some(stanza)))))
            }
        };
        if let Some(new) = new {
            self.0.insert(index.unwrap_or(self.0.len()), new);
        }
    }

    /// The JSON of the state with this name; `None` for the default state.
    pub fn json(&self, name: &str) -> Option<String> {
        Some(self.0.iter().find(|entry| entry.name() == name)?.json())
    }

    /// A hash of the state with this name.
    pub(crate) fn digest(&self, name: &str) -> Vec<u8> {
        Hash::Sha256
            .digest(self.json(name).unwrap_or_default().as_bytes())
            .to_vec()
    }

    /// All states as they are stored: names and JSON.
    pub(crate) fn to_json(&self) -> impl Iterator<Item = (&str, String)> {
        self.0.iter().map(|entry| (entry.name(), entry.json()))
    }

    /// The JSON that the state would have after this change.
    pub(crate) fn json_after(&self, change: &FeatureChange) -> Option<String> {
        let mut changed = self.clone();
        changed.apply(change.clone());
        changed.json(&change.name)
    }

    /// The stored states of an owner.
    pub(crate) fn select(owner: &BareJid) -> Select<Self> {
        let owner = owner.clone();
        Select::new(Query::Map(FEATURES.key(&owner)), move |reply| {
            let mut states = Self::default();
            states
                .restore(owner.as_str(), reply.into_map()?)
                .map(|()| states)
        })
    }

    /// Reads the fields of [`FEATURES`]. After an error, the states that are not damaged
    /// are still present.
    ///
    /// # Errors
    /// A field is damaged, and its kind of state is unknown or does not permit skipping it.
    pub fn restore(
        &mut self,
        owner: &str,
        fields: Vec<(String, Vec<u8>)>,
    ) -> Result<(), StoreError> {
        let mut result = Ok(());
        let mut report = |name: &str| {
            let error = FEATURES.report_damage(owner, name);
            if kind_of_field(name).is_none_or(|kind| kind.damaged == Damaged::Fail) {
                result = Err(error);
            }
        };
        let text = |(name, json): (String, Vec<u8>)| {
            let json = String::from_utf8(json).map_err(|_| report(&name)).ok()?;
            Some((name, json))
        };
        *self = Self::collect(&fields.into_iter().filter_map(text).collect::<Vec<_>>());
        self.0
            .retain(|entry| kind(entry.name()).is_none_or(|kind| !kind.is_transient));
        for entry in self.0.extract_if(.., |entry| entry.is_damaged()) {
            report(entry.name());
        }
        result
    }

    /// Whether a field of [`FEATURES`] has the type of its state. An unknown state has no type.
    pub fn decodes(field: &str, json: &[u8]) -> bool {
        let states =
            Self::collect(&[(field.to_owned(), String::from_utf8_lossy(json).into_owned())]);
        !states.0.iter().any(Entry::is_damaged)
    }

    /// Whether a field of [`FEATURES`] belongs to a state with [`State::IS_RESTORED`].
    pub fn is_restored(field: &str) -> bool {
        kind_of_field(field).is_some_and(|kind| kind.is_restored)
    }

    /// Applies the [`State::revocations`] of an account to states that no machine holds.
    pub fn revoke(&mut self, account: &BareJid) {
        for entry in &mut self.0 {
            if let Entry::Known(state) = entry {
                state.revoke(account);
            }
        }
        self.0
            .retain(|entry| !matches!(entry, Entry::Known(state) if state.is_default()));
    }

    /// The write of the state with this name.
    pub(crate) fn write(&self, owner: &BareJid, name: &str) -> Write {
        FEATURES.set_or_remove(owner, name, self.json(name).as_ref())
    }

    /// Builds states from names and JSON. The fields of a known state are merged; those of an
    /// unknown state stay unchanged.
    fn collect(all: &[(String, String)]) -> Self {
        let mut entries = vec![];
        let mut parts: BTreeMap<&str, Vec<(&str, &str)>> = BTreeMap::new();
        for (name, json) in all {
            match name
                .split_once('\n')
                .filter(|(state, _)| kind(state).is_some())
            {
                Some((state, field)) => parts.entry(state).or_default().push((field, json)),
                None => entries.push(Entry::read(name, json)),
            }
        }
        for (state, mut fields) in parts {
            let Some(StateKind { from_fields, .. }) = kind(state) else {
                continue;
            };
            let whole = from_fields(&fields).or_else(|| {
                for (field, json) in fields.extract_if(.., |field| from_fields(&[*field]).is_none())
                {
                    entries.push(Entry::Unknown(
                        format!("{state}\n{field}").into(),
                        json.into(),
                    ));
                }
                from_fields(&fields)
            });
            entries.extend(whole.map(Entry::Known));
        }
        Self(entries)
    }
}

impl Entry {
    /// JSON that this version cannot read is kept as it is.
    fn read(name: &str, json: &str) -> Self {
        let known = kind(name).and_then(|kind| (kind.read)(json));
        known.map_or_else(|| Self::Unknown(name.into(), json.into()), Self::Known)
    }

    /// Applies a change, which was validated when it was decoded. `None`: the result is
    /// the default state.
    fn changed(old: Option<Self>, name: &str, json: &str, decoded: Decoded) -> Option<Self> {
        let old = old.or_else(|| Some(Self::Known((kind(name)?.default)())))?;
        match old {
            Self::Known(mut state) => {
                state.apply_change(json, decoded);
                (!state.is_default()).then_some(Self::Known(state))
            }
            unknown @ Self::Unknown(..) => Some(unknown),
        }
    }

    fn is_damaged(&self) -> bool {
        matches!(self, Self::Unknown(name, _) if kind_of_field(name).is_some())
    }

    fn name(&self) -> &str {
        match self {
            Self::Known(state) => state.name(),
            Self::Unknown(name, _) => name,
        }
    }

    fn json(&self) -> String {
        match self {
            Self::Known(state) => state.to_json(),
            Self::Unknown(_, json) => json.to_string(),
        }
    }
}

impl Serialize for States {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.0.iter().map(|entry| (entry.name(), entry.json())))
    }
}

impl<'de> Deserialize<'de> for States {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let all = Vec::<(String, String)>::deserialize(deserializer)?;
        let states = Self::collect(&all);
        // The backup node would decode the kept JSON without the checks for other sites.
        if jid::is_untrusted() && states.0.iter().any(Entry::is_damaged) {
            Err(D::Error::custom("the state of a feature is malformed"))
        } else {
            Ok(states)
        }
    }
}

/// [`State`] of any feature.
trait AnyState: Debug + Send + Sync {
    fn name(&self) -> &'static str;
    fn as_any(&self) -> &dyn Any;
    fn to_json(&self) -> String;
    fn references(&self) -> Vec<(BareJid, String)>;
    fn revoke(&mut self, account: &BareJid);
    fn grants(&self) -> Vec<(BareJid, String)>;
    /// Returns whether a grant has ended.
    fn retain_grants(&mut self, keep: &dyn Fn(&BareJid, &str) -> bool) -> bool;
    /// Applies the decoded change if there is one, and otherwise its JSON.
    fn apply_change(&mut self, json: &str, decoded: Decoded);
    fn is_default(&self) -> bool;
    fn boxed(&self) -> Box<dyn AnyState>;
    fn equals(&self, other: &dyn AnyState) -> bool;
    fn next_timer(&self) -> Option<ClusterTime>;
}

impl<S: State> AnyState for S {
    fn name(&self) -> &'static str {
        S::NAME
    }

    fn as_any(&self) -> &dyn Any {
        self
    }

    fn references(&self) -> Vec<(BareJid, String)> {
        State::references(self)
    }

    fn grants(&self) -> Vec<(BareJid, String)> {
        let all = State::grants(self).into_iter();
        all.map(|(holder, text, _)| (holder, text)).collect()
    }

    fn retain_grants(&mut self, keep: &dyn Fn(&BareJid, &str) -> bool) -> bool {
        let mut ending = State::grants(self);
        ending.retain(|(holder, text, _)| !keep(holder, text));

        let has_changes = !ending.is_empty();
        for (_, _, change) in ending {
            State::apply(self, change);
        }
        has_changes
    }

    fn revoke(&mut self, account: &BareJid) {
        for change in self.revocations(account) {
            self.apply(change);
        }
    }

    fn to_json(&self) -> String {
        serde_json::to_string(self).expect("a feature's state is plain data")
    }

    fn apply_change(&mut self, json: &str, decoded: Decoded) {
        let decoded = decoded
            .0
            .and_then(|change| change.downcast::<S::Change>().ok());
        if let Some(change) = decoded
            .map(|change| *change)
            .or_else(|| serde_json::from_str(json).ok())
        {
            self.apply(change);
        }
    }

    fn is_default(&self) -> bool {
        *self == S::default()
    }

    fn boxed(&self) -> Box<dyn AnyState> {
        Box::new(self.clone())
    }

    fn equals(&self, other: &dyn AnyState) -> bool {
        other.as_any().downcast_ref() == Some(self)
    }

    fn next_timer(&self) -> Option<ClusterTime> {
        State::next_timer(self)
    }
}

impl Clone for Box<dyn AnyState> {
    fn clone(&self) -> Self {
        (**self).boxed()
    }
}

impl PartialEq for Box<dyn AnyState> {
    fn eq(&self, other: &Self) -> bool {
        (**self).equals(&**other)
    }
}

/// [`State::from_fields`] of any feature.
type FromFields = fn(&[(&str, &str)]) -> Option<Box<dyn AnyState>>;

/// The constructors of a state type.
#[derive(Clone, Copy)]
pub(crate) struct StateKind {
    name: &'static str,
    default: fn() -> Box<dyn AnyState>,
    read: fn(&str) -> Option<Box<dyn AnyState>>,
    decode: fn(&str) -> Option<Decoded>,
    from_fields: FromFields,
    damaged: Damaged,
    is_transient: bool,
    is_restored: bool,
}

impl StateKind {
    pub(crate) fn of<S: State>() -> Self {
        Self {
            name: S::NAME,
            default: || Box::new(S::default()),
            read: |json| Some(Box::new(serde_json::from_str::<S>(json).ok()?)),
            decode: |json| {
                Some(Decoded(Some(Box::new(
                    serde_json::from_str::<S::Change>(json).ok()?,
                ))))
            },
            from_fields: |fields| Some(Box::new(S::from_fields(fields)?)),
            damaged: S::DAMAGED,
            is_transient: S::IS_TRANSIENT,
            is_restored: S::IS_RESTORED,
        }
    }
}

/// The state types that this process knows, by name. The table is global because serde gives a
/// decoder no context.
static KINDS: LazyLock<RwLock<HashMap<&'static str, StateKind>>> = LazyLock::new(|| {
    let core = crate::entities::session::state_kinds()
        .into_iter()
        .chain(crate::entities::room::state_kinds());
    RwLock::new(core.map(|kind| (kind.name, kind)).collect())
});

/// Adds a state type to the table. A node does this for all its features before it
/// decodes any state.
pub(super) fn register<S: State>() {
    KINDS.write().insert(S::NAME, StateKind::of::<S>());
}

fn kind_of_field(field: &str) -> Option<StateKind> {
    kind(field.split('\n').next()?)
}

fn kind(name: &str) -> Option<StateKind> {
    KINDS.read().get(name).copied()
}
