//! Invitations that another site stores. That site also creates the invited account, because it has
//! reserved the name.
//!
//! An invitation moves with its owner, but a reserved name stays. Then the home of the name
//! creates the account.

use std::sync::Arc;

use futures_util::future::join_all;
use jid::BareJid;
use muster_actors::now;
use muster_actors::requests::{Request, SiteSenders};
use muster_proto::accounts::{self, AccountError, Operation};
use muster_proto::invitations::{GRACE, Invitation, RESERVATIONS, Token};
use muster_proto::sasl::Credentials;
use muster_proto::site::SiteId;
use muster_proto::site::trust::Senders;
use muster_proto::stanza::{Condition, StanzaError};
use serde::{Deserialize, Serialize};

use super::Homes;

/// Asks for an invitation that is open, or has expired a moment ago. The text is [`Token::path`].
#[derive(Serialize, Deserialize)]
pub(crate) struct ReadInvitation(String);

impl Request for ReadInvitation {
    const NAME: &'static str = "read-invitation";
    const SENDERS: SiteSenders<Self> = Some(|_| Senders::All);
    const IS_READ: bool = true;
    type State = Homes;
    type Response = Option<Invitation>;

    async fn answer(self, homes: Arc<Homes>, _: SiteId) -> Result<Self::Response, String> {
        let Some(token) = Token::from_path(&self.0) else {
            return Ok(None);
        };

        let valid_at = now().before(GRACE);
        match accounts::invitation(&homes.accounts.service(), &token, valid_at).await {
            Ok(invitation) => Ok(Some(invitation)),
            Err(AccountError::NoInvitation) => Ok(None),
            Err(error) => Err(error.to_string()),
        }
    }
}

/// Creates an account with an invitation of the asked site. The response is the error for the new
/// user, if there is one.
#[derive(Serialize, Deserialize)]
pub(crate) struct RegisterInvited {
    pub(crate) account: BareJid,
    pub(crate) credentials: Credentials,
    /// The token as the new user has presented it.
    pub(crate) token: String,
}

impl Request for RegisterInvited {
    const NAME: &'static str = "register-invited";
    const SENDERS: SiteSenders<Self> = Some(|_| Senders::Checked);
    type State = Homes;
    type Response = Option<StanzaError>;

    async fn answer(self, homes: Arc<Homes>, from: SiteId) -> Result<Self::Response, String> {
        let token = Token::parse(&self.token, self.account.domain().as_str())
            .ok_or("The invitation cannot be read.")?;

        if !homes.options.load().trusts(from) && homes.options.load().is_reserved(&self.account) {
            return Err(homes.refuse_site(from, Self::NAME));
        }

        if let Err(error) = homes
            .accounts
            .check_reservation(&self.account, Some(&token))
            .await
        {
            return Ok(Some(error));
        }

        let created = homes
            .register_invited(&self.account, self.credentials, &token)
            .await;
        let finish = |is_contact| {
            homes
                .accounts
                .finish_registration(from, &self.account, Some((is_contact, token)))
        };
        Ok(created.map(finish).err())
    }
}

/// Creates the account whose name the asked site has reserved for an open invitation of the asking
/// site. The response says whether the owner becomes a contact, or is the error for the new user.
#[derive(Serialize, Deserialize)]
pub(crate) struct RegisterReserved {
    registration: RegisterInvited,
    invitation: Invitation,
}

impl Request for RegisterReserved {
    const NAME: &'static str = "register-reserved";
    const SENDERS: SiteSenders<Self> = Some(|_| Senders::Checked);
    type State = Homes;
    type Response = Result<bool, StanzaError>;

    async fn answer(mut self, homes: Arc<Homes>, from: SiteId) -> Result<Self::Response, String> {
        let RegisterInvited {
            account,
            credentials,
            token,
        } = self.registration;
        let token = Token::parse(&token, account.domain().as_str())
            .ok_or("The invitation cannot be read.")?;

        if let Err(error) = homes
            .accounts
            .check_reservation(&account, Some(&token))
            .await
        {
            return Ok(Err(error));
        }

        // Only the reservation shows that the invitation exists. It names no groups.
        let reserved = homes.accounts.check_reservation(&account, None).await;
        if !homes.options.load().trusts(from) {
            if !reserved.is_err_and(|error| error.condition == Condition::Conflict)
                || homes.options.load().is_reserved(&account)
            {
                return Err(homes.refuse_site(from, Self::NAME));
            }
            self.invitation.groups.clear();
        }

        let end = RESERVATIONS.remove(account.domain().as_str(), account.as_str());
        let host = homes.accounts.service();
        let created = accounts::create_invited(
            &host,
            &account,
            &credentials,
            &token,
            &self.invitation,
            vec![end],
        )
        .await;
        Ok(created.map_err(Into::into))
    }
}

impl Homes {
    /// Creates an account with an invitation of this site. Returns whether the owner of the
    /// invitation becomes a contact.
    pub(crate) async fn register_invited(
        self: &Arc<Self>,
        account: &BareJid,
        credentials: Credentials,
        token: &Token,
    ) -> Result<bool, StanzaError> {
        let host = self.accounts.service();
        let me = self.options.sites.me();
        // If another site has reserved the name for this invitation, that site creates the account.
        if let Some(record) = self
            .record_in_use(account)
            .filter(|record| record.home != me)
        {
            let invitation = accounts::invitation(&host, token, now().before(GRACE)).await?;
            if invitation.name.as_deref() == Some(account.as_str()) {
                let registration = RegisterInvited {
                    account: account.clone(),
                    credentials,
                    token: token.to_string(),
                };
                let request = RegisterReserved {
                    registration,
                    invitation,
                };
                let is_contact = self.sites.ask(record.home, request).await??;

                // The invitation can create no second account, because its only name is taken.
                if let Err(error) =
                    muster_proto::accounts::run(&host, account, Operation::Redeem(token.clone()))
                        .await
                {
                    tracing::warn!(%error, "an invitation was not marked as used");
                }
                return Ok(is_contact);
            }
        }

        Ok(accounts::register(&host, account, &credentials, token).await?)
    }

    /// An invitation and the site that stores it. The owner's home has the invitations of an
    /// account; any site has those of a domain.
    ///
    /// # Errors
    /// There is no such invitation, or a site that may have it cannot be reached.
    pub(crate) async fn find_invitation(
        self: &Arc<Self>,
        token: &Token,
    ) -> Result<(SiteId, Invitation), StanzaError> {
        let home = self.options.load().home(&token.owner);
        let read = || ReadInvitation(token.path());
        if let Some(invitation) = self.sites.ask(home, read()).await? {
            return Ok((home, invitation));
        }

        let sites = if token.owner.node().is_none() {
            self.other_sites()
        } else {
            vec![]
        };
        let answers = join_all(sites.iter().map(|site| self.sites.ask(*site, read()))).await;

        let mut error = AccountError::NoInvitation.into();
        for (site, answer) in sites.into_iter().zip(answers) {
            match answer {
                Ok(Some(invitation)) => return Ok((site, invitation)),
                Ok(None) => {}
                Err(unanswered) => error = unanswered.into(),
            }
        }
        Err(error)
    }
}
