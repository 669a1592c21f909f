//! The known parts of a message that cannot be decoded, so that its sender can be informed.

use serde::de::DeserializeOwned;

use super::codec::{self, CodecError};
use super::variants;

/// A message that cannot be decoded.
#[derive(Debug)]
pub struct Unreadable<'a> {
    /// The name of the message's variant, or of the expected type.
    pub kind: &'static str,
    payload: &'a [u8],
    error: CodecError,
}

impl<'a> Unreadable<'a> {
    pub(crate) fn new<M: DeserializeOwned>(payload: &'a [u8], error: CodecError) -> Unreadable<'a> {
        let index = codec::head::<u32>(payload).and_then(|index| usize::try_from(index).ok());
        let kind = index
            .and_then(|index| variants::<M>().get(index).copied())
            .unwrap_or("unknown");
        Unreadable {
            kind,
            payload,
            error,
        }
    }

    /// The first fields of the variant, as a tuple, if at least those can be decoded.
    pub fn head<T: DeserializeOwned>(&self) -> Option<T> {
        codec::head::<(u32, T)>(self.payload).map(|(_, head)| head)
    }
}

impl std::fmt::Display for Unreadable<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.error.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use serde::{Deserialize, Serialize};

    use super::*;

    #[derive(Debug, Serialize, Deserialize)]
    enum Message {
        Short(u8),
        Long { slot: u16, name: String, flag: bool },
    }

    #[test]
    fn an_unreadable_message_is_named_by_its_kind() {
        let mut payload = codec::bytes(&Message::Long {
            slot: 700,
            name: "x".into(),
            flag: true,
        });
        *payload.last_mut().unwrap() = 9;
        let error = codec::decode::<Message>(&payload).unwrap_err();
        let unreadable = Unreadable::new::<Message>(&payload, error);
        assert_eq!(unreadable.kind, "Long");
        assert_eq!(unreadable.head::<(u16, String)>(), Some((700, "x".into())));
        assert_eq!(unreadable.head::<(u16, String, bool)>(), None);
        for payload in [&[][..], &[7], &[255; 20]] {
            let error = codec::decode::<Message>(payload).unwrap_err();
            assert_eq!(Unreadable::new::<Message>(payload, error).kind, "unknown");
        }
        assert!(codec::decode::<Message>(&codec::bytes(&Message::Short(3))).is_ok());
    }
}
