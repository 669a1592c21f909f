//! An index of nicknames that people would confuse. The rules of RFC 8266 are costly to apply, so a
//! room must not compare a nickname with each of thousands.

use std::collections::HashMap;
use std::sync::OnceLock;

use jid::BareJid;
use jid::nickname::Nickname;

/// Cyrillic and Greek letters that look like Latin ones in either case, and the blank of Braille.
/// Then their replacements.
const LOOK_ALIKES: [&str; 2] = [
    "авекмнорстухіјѕһԁԛԝαβεζηικμνορτυχ\u{2800}",
    "abekmhopctyxijshdqwabezhikmnoptyx ",
];

/// The form in which a room compares a nickname.
pub(super) fn comparable(nick: &str) -> Nickname {
    if nick.is_ascii() {
        return Nickname::new(nick);
    }

    let [from, to] = LOOK_ALIKES;
    let latin = |letter| {
        from.chars()
            .zip(to.chars())
            .find(|(look_alike, _)| *look_alike == letter)
            .map_or(letter, |(_, replacement)| replacement)
    };

    Nickname::new(&jid::fold_text(nick).chars().map(latin).collect::<String>())
}

/// Nicknames and their users. The index follows from other state of the room, so it is not
/// replicated. The first look-up builds it.
#[derive(Debug, Default)]
pub(super) struct NickIndex(OnceLock<HashMap<Nickname, Vec<BareJid>>>);

impl NickIndex {
    /// The users of a nickname. `all` yields all nicknames with their users.
    pub(super) fn users<'a, I>(&self, nick: &Nickname, all: impl FnOnce() -> I) -> &[BareJid]
    where
        I: Iterator<Item = (&'a str, &'a BareJid)>,
    {
        let index = self.0.get_or_init(|| {
            let mut index: HashMap<_, Vec<_>> = HashMap::new();
            for (nick, user) in all() {
                index
                    .entry(comparable(nick))
                    .or_default()
                    .push(user.clone())
            }
            index
        });

        index.get(nick).map(Vec::as_slice).unwrap_or_default()
    }

    /// A user has a nickname from now on. Before the first look-up this does nothing, and neither
    /// does `remove`: that look-up reads the current state.
    pub(super) fn add(&mut self, nick: &str, user: &BareJid) {
        if let Some(index) = self.0.get_mut() {
            index
                .entry(comparable(nick))
                .or_insert_with(|| Vec::with_capacity(1))
                .push(user.clone());
        }
    }

    /// A user no longer has a nickname.
    pub(super) fn remove(&mut self, nick: &str, user: &BareJid) {
        let Some(index) = self.0.get_mut() else {
            return;
        };
        let nick = comparable(nick);
        let Some(users) = index.get_mut(&nick) else {
            return;
        };

        if let Some(place) = users.iter().position(|other| other == user) {
            users.swap_remove(place);
        }
        if users.is_empty() {
            index.remove(&nick);
        }
    }
}

/// A copy builds its own index.
impl Clone for NickIndex {
    fn clone(&self) -> Self {
        Self::default()
    }
}

impl PartialEq for NickIndex {
    /// All values are equal, because the index is derived from other state.
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for NickIndex {}
