//! Passes an operation on an account to the site that has its data.
//!
//! `Operation::location` names that site. It is the account's home site for its password, state and
//! removal, and the primary site for settings and rights. `RevokeRights` removes a closed account
//! of another site from its groups and from the administrators, so only the account's home may
//! request it.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use jid::BareJid;
use muster_proto::accounts::{self, AccountError, Operation, Outcome};
use muster_proto::audit;
use muster_proto::site::trust::Senders;
use muster_proto::site::{Location, SiteId};
use serde::{Deserialize, Serialize};

use crate::context::NodeContext;
use crate::other_sites::is_moving;
use crate::requests::{Request, SiteSenders};

/// Runs an operation at the site that has its data.
#[derive(Serialize, Deserialize)]
pub(crate) struct Operate {
    account: BareJid,
    operation: Operation,
}

/// The results that the asking site tells apart.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum OperationResult {
    Done,
    Unknown,
    Unconfirmed,
}

impl Request for Operate {
    const NAME: &'static str = "operate";
    const TIME_MAX: Duration = Duration::from_secs(25);
    const SENDERS: SiteSenders<Self> = Some(|request| match request.operation {
        Operation::RevokeRights => Senders::HomeOf(&request.account),
        _ => Senders::Primary,
    });
    type State = NodeContext;
    type Response = OperationResult;

    async fn answer(
        self,
        context: Arc<NodeContext>,
        from: SiteId,
    ) -> Result<OperationResult, String> {
        // The asking site has taken this one for the right site. If it is not, the account is
        // moving or has just moved.
        if self
            .operation
            .location(&self.account, &context.options.load())
            != Location::Here
        {
            return Err(is_moving(&self.account));
        }

        let change = self
            .operation
            .audited_change()
            .unwrap_or("roles and groups");
        let outcome = context
            .clone()
            .operate_here(self.account.clone(), self.operation)
            .await;

        let account = context.redacted(&self.account);
        let confirmed = outcome.is_ok();
        audit!(context.options, from, audit::SITE_CERTIFICATE, %account, change, confirmed, "change of an account");

        match outcome {
            Ok(()) => Ok(OperationResult::Done),
            Err(AccountError::Unknown) => Ok(OperationResult::Unknown),
            Err(AccountError::Unconfirmed) => Ok(OperationResult::Unconfirmed),
            Err(error) => Err(error.to_string()),
        }
    }
}

impl NodeContext {
    /// Operations run further operations at other sites, so the type of this future must
    /// not contain itself.
    fn operate_here(
        self: Arc<Self>,
        account: BareJid,
        operation: Operation,
    ) -> LocalBoxFuture<'static, Outcome> {
        async move { accounts::run(&self.accounts(), &account, operation).await }.boxed_local()
    }

    /// Runs an operation at the site that has its data.
    pub(crate) async fn operate(
        self: &Arc<Self>,
        account: BareJid,
        operation: Operation,
    ) -> Outcome {
        match operation.location(&account, &self.options.load()) {
            Location::Here => self.clone().operate_here(account, operation).await,
            Location::Moving => Err(AccountError::Site(is_moving(&account))),
            Location::At(site) => {
                match self.sites.ask(site, Operate { account, operation }).await {
                    Ok(OperationResult::Done) => Ok(()),
                    Ok(OperationResult::Unknown) => Err(AccountError::Unknown),
                    Ok(OperationResult::Unconfirmed) => Err(AccountError::Unconfirmed),
                    Err(error) => Err(AccountError::Site(error.to_string())),
                }
            }
        }
    }
}
