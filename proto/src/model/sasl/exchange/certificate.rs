//! Login with a client certificate: EXTERNAL.

use jid::BareJid;

use super::{Exchange, State, Step};
use crate::model::sasl::{Failure, Refusal};

impl Exchange {
    /// The certificate names the accounts (XEP-0178 §3). If there are several, the
    /// client chooses one.
    pub(super) fn external(&mut self, authzid: &str) -> Result<Step, Refusal> {
        let tls = self
            .context
            .tls
            .as_ref()
            .ok_or(Failure::EncryptionRequired)?;
        let names = tls.identities_at(&self.context.domain);
        let account = match (authzid, names.as_slice()) {
            (_, []) => {
                let why = "the client's certificate names no account of this domain";
                return Err(Failure::NotAuthorized.because(why));
            }
            ("", [only]) => (*only).clone(),
            ("", _) => {
                let why =
                    "the client's certificate names several accounts, and the client chose none";
                return Err(Failure::InvalidAuthzid.because(why));
            }
            (authzid, names) => {
                let wanted = BareJid::new(authzid).map_err(|_| Failure::InvalidAuthzid)?;
                if !names.contains(&&wanted) {
                    let why = "the client's certificate does not name the account that it chose";
                    return Err(Failure::InvalidAuthzid.because(why));
                }
                wanted
            }
        };
        self.account = Some(account.clone());
        self.state = State::Existence;
        Ok(Step::Lookup(account))
    }
}
