//! Compares nicknames (RFC 8266 §2.4). Letter case, width and spaces make no difference.

/// A nickname in the form in which it is compared. It equals those that people
/// would confuse with it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Nickname(String);

impl Nickname {
    /// Folds a nickname.
    pub fn new(nick: &str) -> Self {
        Self(fold(nick))
    }

    /// Whether the nickname has no visible characters.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

fn fold(nick: &str) -> String {
    use crate::unicode::{NFKC, is_ignorable};
    let mut folded: String = nick.chars().filter(|c| !is_ignorable(*c)).collect();
    // The rules are applied until nothing changes, at most three times (RFC 8266 §2.1).
    for _ in 0..3 {
        // Converting to upper case first merges letters that share a capital, such as
        // the two small sigmas.
        let lower: String = folded
            .chars()
            .flat_map(char::to_uppercase)
            .flat_map(char::to_lowercase)
            .collect();
        let words = NFKC
            .normalize(&lower)
            .split_whitespace()
            .collect::<Vec<_>>()
            .join(" ");
        if words == folded {
            break;
        }
        folded = words;
    }
    folded
}
