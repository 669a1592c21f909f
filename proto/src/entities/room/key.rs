//! The secret key of a room. It is state of the room: it moves with the room and is stored
//! with a persistent one.

use std::fmt::{self, Debug, Formatter};

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use serde::{Deserialize, Serialize};

use super::Room;
use crate::entities::hooks::State;
use crate::entities::machine::Step;
use crate::model::sasl::Hash;

/// The length of a digest, in bytes.
const DIGEST_BYTES: usize = 16;

/// The secret of one room.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct RoomKey(pub(super) String);

impl Debug for RoomKey {
    fn fmt(&self, formatter: &mut Formatter<'_>) -> fmt::Result {
        formatter.write_str("RoomKey")
    }
}

impl State for RoomKey {
    type Change = Self;
    const NAME: &'static str = super::stored_names::KEY_STATE;
    const IS_RESTORED: bool = true;

    fn apply(&mut self, key: Self) {
        *self = key;
    }
}

impl Room {
    /// Gives the room its key, if it has none.
    pub(super) fn create_key(&mut self, step: &mut Step<'_, Self>) {
        if self.features.get::<RoomKey>().is_none() {
            let what = format!(
                "key of a room {} {} {}",
                self.address, step.date.0, step.random
            );
            let key = Hash::Sha256.hmac(&step.options.sasl_secret.current(), what.as_bytes());
            self.persist_state::<RoomKey>(&RoomKey(URL_SAFE_NO_PAD.encode(key)), step);
        }
    }

    /// A hash in base64url that only this room can compute. Receivers cannot check it against
    /// guessed addresses.
    pub fn digest(&self, data: &[u8]) -> String {
        let key = self.features.get::<RoomKey>().map_or("", |key| &key.0);
        URL_SAFE_NO_PAD.encode(&Hash::Sha256.hmac(key.as_bytes(), data)[..DIGEST_BYTES])
    }
}
