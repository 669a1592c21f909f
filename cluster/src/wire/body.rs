//! The bytes that follow a message in its frames. The message tells the application their type.

use serde::de::DeserializeOwned;

use super::codec::{self, CodecError};

/// The encoded body of a received message. It is empty unless the sender used
/// [`Cluster::send_with`](crate::Cluster::send_with).
pub struct Body<'a>(pub(crate) &'a [u8]);

/// A body cannot be decoded.
#[derive(Debug)]
pub struct BodyError(pub(crate) CodecError);

impl BodyError {
    /// The receiver does not know the type of the body.
    pub const UNKNOWN_TYPE: Self = Self(CodecError::UnknownBody);
}

impl Body<'_> {
    /// Decodes the body directly from the frame.
    ///
    /// # Errors
    /// The bytes are no value of that type.
    pub fn decode<T: DeserializeOwned>(self) -> Result<T, BodyError> {
        codec::decode_message(self.0).map_err(BodyError)
    }
}
