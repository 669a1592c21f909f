//! The table in which features store their state.

crate::store::table! {
    /// The JSON of each stored [`State`](crate::hooks::State), by its name.
    pub FEATURES: Map<str, String> = "features", Codec::TEXT,
    owner: Address, removal: Retire, moved: Yes, readers: None, damaged: Fail
}
