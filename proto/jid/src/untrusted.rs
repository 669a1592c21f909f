//! Marks the decoding of data that another site has written. Serde passes no context, so the
//! thread holds the mark.

use std::cell::Cell;

thread_local! {
    static IS_UNTRUSTED: Cell<bool> = const { Cell::new(false) };
}

/// Runs a decoder for data of another site, or for stored bans.
/// Meanwhile [`crate::Jid::stored`] and serde accept only prepared addresses.
pub fn untrusted<T>(decode: impl FnOnce() -> T) -> T {
    struct Restore(bool);

    impl Drop for Restore {
        fn drop(&mut self) {
            IS_UNTRUSTED.set(self.0);
        }
    }

    let _restore = Restore(IS_UNTRUSTED.replace(true));
    decode()
}

/// Whether this thread is inside [`untrusted`]. The decoder of stanzas then checks their XML.
pub fn is_untrusted() -> bool {
    IS_UNTRUSTED.get()
}
