//! An API token with an owner, and the links that it has created, work only while that owner could
//! use the dashboard.

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use jid::BareJid;
use muster_actors::{System, TokenLookup};
use muster_config::tokens::{self, StoredToken};
use muster_proto::store::StoreError;
use muster_tenant_state::settings::StoredSettings;
use parking_lot::Mutex;
use tokio::time::timeout;

use crate::site_calls::Call;

/// How long a request waits for the owner's home at another site.
const HOME_TIME_MAX: Duration = Duration::from_secs(2);

/// The reason why the state of a token's owner is unknown.
#[derive(Debug, thiserror::Error)]
pub enum OwnerError {
    /// The owner's home is this site, and the store has failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The owner's home is another site, which has never answered this node.
    #[error("the home site of the token's owner {0} does not answer")]
    Unanswered(BareJid),
}

/// Checks the owners of tokens.
#[derive(Default)]
pub struct TokenOwners {
    /// Whether the owners at other sites were enabled at the last answer of their homes.
    last_answers: Mutex<HashMap<BareJid, bool>>,
}

impl TokenOwners {
    /// Why a token is suspended.
    pub async fn suspension(
        &self,
        system: &System,
        token: &StoredToken,
    ) -> Result<Option<String>, OwnerError> {
        let Some(owner) = &token.owner else {
            return Ok(None);
        };
        if token.lacks_role(&system.options()) {
            return Ok(Some(format!("its owner {owner} is no administrator")));
        }

        let domain = owner.domain().as_str();
        if system.options().unavailability(domain).is_some() {
            return Ok(Some(format!(
                "the domain of its owner {owner} is not active"
            )));
        }

        let is_enabled = self.is_enabled(system, owner).await?;
        Ok((!is_enabled).then(|| format!("its owner {owner} is disabled")))
    }

    async fn is_enabled(&self, system: &System, owner: &BareJid) -> Result<bool, OwnerError> {
        let Some(home) = system.options().foreign_home(owner) else {
            self.last_answers.lock().remove(owner);
            return Ok(system.providers().is_enabled(owner).await?);
        };

        let call = Call::CheckTokenOwner(owner.clone());
        let answer = timeout(HOME_TIME_MAX, call.send(&system.accounts(), home)).await;
        let mut last_answers = self.last_answers.lock();
        if let Ok(Ok(is_enabled)) = answer {
            last_answers.insert(owner.clone(), is_enabled);
        }
        // The programs of a site must work during a cut.
        let last = last_answers.get(owner).copied();
        last.ok_or_else(|| OwnerError::Unanswered(owner.clone()))
    }

    /// Finds the working tokens of the settings and of a file by their ids.
    pub(crate) fn lookup(
        self: Arc<Self>,
        system: System,
        settings: Arc<StoredSettings>,
        file: Option<PathBuf>,
    ) -> TokenLookup {
        Box::new(move |id| {
            let has_id = |digest: &str| tokens::id(digest) == id;
            let status = settings.status();
            let stored = status
                .tokens
                .values()
                .find(|it| has_id(&it.digest))
                .cloned();
            let mut digests = file.iter().flat_map(|it| tokens::digests(it));
            let is_in_file = stored.is_none() && digests.any(|it| has_id(&it));

            let (owners, system) = (self.clone(), system.clone());
            Box::pin(async move {
                match stored {
                    Some(token) => owners
                        .suspension(&system, &token)
                        .await
                        .map(|why| why.is_none())
                        .map_err(|error| error.to_string()),
                    None => Ok(is_in_file),
                }
            })
        })
    }
}
