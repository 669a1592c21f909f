//! The names of guests, which log in by SASL ANONYMOUS.

/// The name of a guest ends with this text and [`GUEST_DIGITS`] hexadecimal digits.
pub(crate) const GUEST_MARK: &str = "guest-";
/// See [`GUEST_MARK`].
const GUEST_DIGITS: usize = 32;

/// Whether the localpart of an address is the name of a guest.
pub(crate) fn is_guest(name: &str) -> bool {
    name.rsplit_once(GUEST_MARK).is_some_and(|(_, digits)| {
        digits.len() == GUEST_DIGITS && digits.bytes().all(|it| it.is_ascii_hexdigit())
    })
}
