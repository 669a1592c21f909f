//! The steps of a login with SCRAM (RFC 5802).

use super::{Exchange, State, Step};
use crate::model::sasl::scram::{AwaitingProof, Binding, ClientFirst};
use crate::model::sasl::{Credentials, Failure, Hash, Keys, Refusal};

/// The number of characters of a client's text that are logged.
const LOGGED_CHARS_MAX: usize = 32;

impl Exchange {
    pub(super) fn scram(
        &mut self,
        hash: Hash,
        bound: bool,
        message: &str,
    ) -> Result<Step, Refusal> {
        let first = ClientFirst::parse(message)?;
        self.account = self.account_of(&first.user);
        let binding = match (&first.binding, bound) {
            (Binding::Unsupported, false) => Vec::new(),
            // An attacker has removed `-PLUS` from the offered mechanisms (RFC 5802 §6).
            (Binding::NotOffered, false) if self.context.binding_offered => {
                let why = "the client did not see that channel binding is offered: possible downgrade attack";
                return Err(Refusal {
                    is_guess: false,
                    ..Failure::NotAuthorized.because(why)
                });
            }
            (Binding::NotOffered, false) => Vec::new(),
            (Binding::Used(name), true) => self.binding(name).ok_or_else(|| {
                let name: String = name.chars().take(LOGGED_CHARS_MAX).collect();
                Failure::MalformedRequest.because(format!("channel binding {name} is not offered"))
            })?,
            (Binding::Used(_), false) | (Binding::Unsupported | Binding::NotOffered, true) => {
                let why =
                    "the client uses channel binding with one of the mechanism's two names only";
                return Err(Failure::MalformedRequest.because(why));
            }
        };
        self.check_authzid(first.authzid.as_deref())?;
        Ok(match self.account.clone() {
            Some(account) => {
                self.state = State::Keys {
                    first,
                    hash,
                    binding,
                };
                Step::Lookup(account)
            }
            // An account of this name cannot exist. The client is not told before its proof.
            None => self.challenge(first, hash, &binding, None, None),
        })
    }

    pub(super) fn binding(&self, name: &str) -> Option<Vec<u8>> {
        self.context.tls.as_ref()?.binding(name).map(<[u8]>::to_vec)
    }

    pub(super) fn challenge(
        &mut self,
        first: ClientFirst,
        hash: Hash,
        binding: &[u8],
        found: Option<Credentials>,
        outage: Option<Refusal>,
    ) -> Step {
        let found = found.unwrap_or_default();
        let refusal = if self.exists {
            Failure::NotAuthorized.because("the account has no keys for this mechanism")
        } else {
            Refusal::unknown_account()
        };
        let no_keys = outage.or_else(|| found.keys(hash).is_none().then_some(refusal));
        let keys = found
            .challenge_keys(hash)
            .cloned()
            .unwrap_or_else(|| self.fake_keys(hash, &first.user));
        let (message, challenged) =
            AwaitingProof::new(first, hash, keys, found.devices, &self.context, binding);
        self.state = State::Proof {
            challenged,
            no_keys,
        };
        Step::Challenge(message.into_bytes())
    }

    /// Forgets the keys of a challenge. The client's proof then gets
    /// `temporary-auth-failure` without a test.
    pub fn withdraw_keys(&mut self) {
        if matches!(self.state, State::Proof { .. }) {
            self.state = State::Rejected(Failure::TemporaryAuthFailure.into());
        }
    }

    pub(super) fn proof(
        &mut self,
        challenged: AwaitingProof,
        no_keys: Option<Refusal>,
        message: &str,
    ) -> Result<Step, Refusal> {
        match (challenged.finish(message), no_keys) {
            (Err(Failure::MalformedRequest), _) => Err(Failure::MalformedRequest.into()),
            (Ok((proof, None)), None) if self.is_unclaimed => {
                self.state = State::Claim(proof.into_bytes());
                self.account
                    .clone()
                    .map(Step::Claim)
                    .ok_or(Failure::NotAuthorized.into())
            }
            (Ok((proof, id @ Some(_))), _) | (Ok((proof, id)), None) => {
                self.note_device_password(id);
                self.success(Some(proof.into_bytes()))
            }
            (_, Some(refusal)) => Err(refusal),
            // The keys of a verifier can be outdated, so only the source can call a password wrong.
            (Err(failure), None) => Err(self.outage.take().unwrap_or_else(|| {
                failure.because("the password or the channel binding is wrong")
            })),
        }
    }

    /// Keys for an unknown user. They are the same for each attempt, so unknown users cannot be
    /// distinguished from known ones (RFC 5802 §9).
    pub(super) fn fake_keys(&self, hash: Hash, user: &str) -> Keys {
        // All spellings of a name mean the same account, so they have the same salt.
        let owner = match &self.account {
            Some(account) => account.to_string(),
            None => format!("{user}@{}", self.context.domain),
        };
        let keys = Keys::fake(hash, &owner, &self.context.secret, self.context.iterations);
        match self.context.imported.keys {
            Some(like) => Keys {
                salt: like.salt(&keys.salt),
                iterations: like.iterations,
                ..keys
            },
            None => keys,
        }
    }
}
