//! The steps of a login while the source of the account is unavailable.

use super::{Exchange, State, Step};
use crate::model::sasl::verifier::{Verifier, WantedVerifier};
use crate::model::sasl::{Credentials, Failure, Hash, Refusal};

impl Exchange {
    /// Handles the source's refusal. During an outage, the sessions of the account can
    /// still have a verifier.
    pub(super) fn source_refused(
        &mut self,
        state: State,
        refusal: Refusal,
    ) -> Result<Step, Refusal> {
        let wanted = match &state {
            State::SourceKeys { hash, .. } => Some(WantedVerifier::Scram(*hash)),
            _ => self.verifier.take().map(WantedVerifier::Password),
        };
        let can_resume = refusal.failure == Failure::TemporaryAuthFailure
            && self.is_external
            && self.explanation.is_none();
        match (self.account.clone(), wanted) {
            (Some(account), Some(wanted)) if can_resume => {
                (self.state, self.outage) = (state, Some(refusal));
                Ok(Step::FindVerifier(account, wanted))
            }
            _ => self.without_verifier(state, refusal),
        }
    }

    /// Handles the verifier that a session of the account has for this login.
    pub fn handle_verifier(&mut self, found: Option<Verifier>) -> Step {
        let step = match (
            std::mem::replace(&mut self.state, State::Finished),
            found,
            self.outage.clone(),
        ) {
            (State::Comparison { .. }, Some(Verifier::Password(_)), Some(_)) => self.success(None),
            (
                State::SourceKeys {
                    first,
                    hash,
                    binding,
                    devices,
                },
                Some(Verifier::Scram(_, keys)),
                Some(_),
            ) => {
                let mut found = Credentials {
                    devices,
                    ..Credentials::default()
                };
                *match hash {
                    Hash::Sha1 => &mut found.sha1,
                    Hash::Sha256 => &mut found.sha256,
                    Hash::Sha512 => &mut found.sha512,
                } = Some(keys);
                Ok(self.challenge(first, hash, &binding, Some(found), None))
            }
            (state, _, outage) => self.without_verifier(
                state,
                outage.unwrap_or_else(|| Failure::TemporaryAuthFailure.into()),
            ),
        };
        self.or_failure(step)
    }

    /// Only device passwords work without the source and without a verifier.
    fn without_verifier(&mut self, state: State, refusal: Refusal) -> Result<Step, Refusal> {
        match state {
            State::SourceKeys {
                first,
                hash,
                binding,
                devices,
            } if !devices.is_empty() => {
                let found = Credentials {
                    devices,
                    ..Credentials::default()
                };
                Ok(self.challenge(first, hash, &binding, Some(found), Some(refusal)))
            }
            _ => Err(refusal),
        }
    }

    /// Whether the successful login has only matched a verifier. The client may resume a
    /// session, and nothing else.
    pub fn is_resumption_only(&self) -> bool {
        self.outage.is_some()
    }

    /// The verifier for the session of a successful login, if a source has confirmed the password.
    pub fn take_verifier(&mut self) -> Option<Verifier> {
        self.verifier.take().filter(|_| self.is_external)
    }
}
