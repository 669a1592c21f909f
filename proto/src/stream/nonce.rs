//! Unpredictable ids and nonces from one secret.

use data_encoding::HEXLOWER;

use crate::entities::machine::Env;
use crate::model::sasl::Hash;

/// A source of ids and nonces.
#[derive(Debug)]
pub(super) struct NonceSource {
    seed: [u8; 16],
    count: u32,
}

impl NonceSource {
    /// A source with a secret seed.
    pub(super) fn new(seed: [u8; 16]) -> Self {
        Self { seed, count: 0 }
    }

    /// 16 bytes as hexadecimal digits.
    pub(super) fn generate(&mut self, env: &Env<'_>) -> String {
        self.count += 1;
        let what = [u64::from(self.count), env.date.0, env.random]
            .map(u64::to_be_bytes)
            .concat();
        let bytes = Hash::Sha256.hmac(&self.seed, &what);
        HEXLOWER.encode(&bytes[..16])
    }
}
