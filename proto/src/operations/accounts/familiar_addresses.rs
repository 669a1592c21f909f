//! The IP addresses from which an account has logged in. The limits for failed logins spare
//! them, at each node.
//!
//! The store has only a keyed hash of each address, so it does not reveal where a user was.

use std::time::Duration;

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use jid::BareJid;

use crate::entities::machine::Timestamp;
use crate::model::sasl::Hash;
use crate::store::{Write, table};

table! {
    /// The date of a recent login from each address, by its [`field`].
    pub FAMILIAR_ADDRESSES: Map<str, Timestamp> = "familiar-addresses", Codec::JSON,
    owner: Account, removal: Erase, moved: Last, readers: None, damaged: Skip;
}

/// The number of addresses of one account. A further one replaces the oldest.
const ADDRESSES_MAX: usize = 16;
/// An address is familiar for this time after its stored login.
const FAMILIAR_TIME: Duration = Duration::from_secs(90 * 24 * 60 * 60);
/// A login replaces a stored one that is older than this. So most logins write nothing.
const RENEW_AFTER: Duration = Duration::from_secs(7 * 24 * 60 * 60);

/// The name under which an account stores an address. `secret` is the login key.
pub fn field(account: &BareJid, address: impl std::fmt::Display, secret: &[u8; 32]) -> String {
    let hash = Hash::Sha256.hmac(
        secret,
        format!("familiar address {account} {address}").as_bytes(),
    );
    URL_SAFE_NO_PAD.encode(&hash[..12])
}

/// Whether a stored login at the date `at` still makes its address familiar.
pub fn is_valid(at: Timestamp, now: Timestamp) -> bool {
    now.since(at) < FAMILIAR_TIME
}

/// The writes for a login from the address with this field. `stored` has all fields of the account.
pub fn writes(
    account: &BareJid,
    field: &str,
    mut stored: Vec<(String, Timestamp)>,
    now: Timestamp,
) -> Vec<Write> {
    if stored
        .iter()
        .any(|(name, at)| name == field && now.since(*at) < RENEW_AFTER)
    {
        return Vec::new();
    }

    stored.retain(|(name, _)| name != field);
    stored.sort_by_key(|(_, at)| std::cmp::Reverse(at.0));
    let kept = stored
        .iter()
        .take(ADDRESSES_MAX - 1)
        .filter(|(_, at)| is_valid(*at, now))
        .count();

    let removals = stored[kept..]
        .iter()
        .map(|(name, _)| FAMILIAR_ADDRESSES.remove(account, name));
    removals
        .chain([FAMILIAR_ADDRESSES.set(account, field, &now)])
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_login_writes_only_a_new_or_old_address_and_removes_the_oldest() {
        let juliet = BareJid::new("juliet@capulet.lit").unwrap();
        let day = |number: u64| Timestamp(number * 86_400_000);
        let stored = Vec::from_iter((0..16).map(|number| (format!("a{number}"), day(number))));
        let login = |field, today| writes(&juliet, field, stored.clone(), day(today));

        assert_eq!(login("a15", 20), []);
        assert_eq!(
            login("a0", 20),
            [FAMILIAR_ADDRESSES.set(&juliet, "a0", &day(20))]
        );
        assert_eq!(
            login("new", 20)[0],
            FAMILIAR_ADDRESSES.remove(&juliet, "a0")
        );
        assert_eq!(
            login("new", 200).len(),
            17,
            "all earlier addresses have expired"
        );
    }
}
