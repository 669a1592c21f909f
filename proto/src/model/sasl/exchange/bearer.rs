//! Login with a bearer token: OAUTHBEARER, or a JWT as the password of PLAIN.

use jid::BareJid;

use super::{Exchange, State, Step};
use crate::model::sasl::bearer::{self, BearerCheck, BearerError, BearerVerdict};
use crate::model::sasl::{Failure, Mechanism, Refusal};

impl Exchange {
    /// Handles the first message of OAUTHBEARER.
    pub(super) fn oauth_bearer(&mut self, message: &str) -> Result<Step, Refusal> {
        let (authzid, token) = bearer::parse(message)?;
        if let Some(name) = authzid {
            let account = if name.contains('@') {
                BareJid::strict(&name).ok()
            } else {
                self.account_of(&name)
            };
            let is_ours = |account: &BareJid| account.domain().as_str() == self.context.domain;
            self.account = Some(account.filter(is_ours).ok_or(Failure::InvalidAuthzid)?);
        }
        Ok(self.verify_bearer(token))
    }

    pub(super) fn verify_bearer(&mut self, token: &str) -> Step {
        self.state = State::Bearer;
        let domain = self.context.domain.clone();
        let account = self.account.clone();
        Step::VerifyBearer(BearerCheck {
            domain,
            token: token.to_owned(),
            account,
        })
    }

    /// Handles the provider's verdict on a bearer token.
    pub fn handle_bearer(&mut self, verdict: BearerVerdict) -> Step {
        let step = match (
            std::mem::replace(&mut self.state, State::Finished),
            verdict.outcome,
        ) {
            (State::Bearer, Ok((account, found))) => {
                self.account = Some(account);
                self.note_account(&found);
                self.success(None)
            }
            (_, Ok(_)) => Err(Failure::NotAuthorized.into()),
            (_, Err(error @ (BearerError::Unavailable(_) | BearerError::OtherHome(_)))) => {
                Err(Failure::TemporaryAuthFailure.because(error.to_string()))
            }
            // The client answers the error, and then gets the failure (RFC 7628 §3.2.3).
            (_, Err(error)) if self.mechanism == Mechanism::OAuthBearer => {
                self.state = State::Rejected(Failure::NotAuthorized.because(error.to_string()));
                Ok(Step::Challenge(bearer::error_challenge(
                    &error,
                    verdict.discovery_url,
                )))
            }
            (_, Err(error)) => Err(Failure::NotAuthorized.because(error.to_string())),
        };
        self.or_failure(step)
    }
}
