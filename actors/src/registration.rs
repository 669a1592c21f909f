//! Registration of accounts by users: open (XEP-0077), or with an invitation (XEP-0401, XEP-0445).

use std::net::IpAddr;
use std::sync::Arc;

use jid::BareJid;
use muster_cluster::simulation;
use muster_proto::Element;
use muster_proto::features::account::{creation, exists, look_up};
use muster_proto::features::{register, store_error};
use muster_proto::invitations::{self, GRACE, Invitation, Reservation, Token};
use muster_proto::machine::Timestamp;
use muster_proto::session::Item;
use muster_proto::stanza::{Condition, PresenceType, Stanza, StanzaError};
use muster_proto::store::{Key, Query, Reply, Write, collection};
use muster_proto::stream::Newcomer;
use muster_proto::{ns, xml::Build};

use crate::context::{NodeContext, now};
use crate::key_derivation;
use crate::replication::completion::DeliveryContext;
use crate::storage::Batch;

/// The time for which an attempt to use an invitation blocks others, in milliseconds.
const CLAIM_TIME: u64 = 60_000;

/// An attempt to use an invitation.
struct Claim {
    token: Token,
    invitation: Invitation,
    /// The name under which the claim is stored.
    name: String,
}

impl NodeContext {
    /// The invitation of this token, if it can create an account now.
    ///
    /// # Errors There is no such invitation, or the store does not answer.
    pub async fn invitation(&self, token: &Token) -> Result<Invitation, StanzaError> {
        let query = Query::Field(token.key(), token.id.clone());
        let found = match self.storage.query(query).await.map_err(|error| store_error(&error))? {
            Reply::Document(Some(json)) => Invitation::read(&json),
            _ => None,
        };
        found.filter(|invitation| invitation.is_open(now())).ok_or_else(register::no_invitation)
    }

    /// Creates an account, and makes the inviting user a contact. `from` is the address of the newcomer if it has a limit.
    ///
    /// # Errors The error for the newcomer.
    pub async fn register(
        self: &Arc<Self>,
        newcomer: Newcomer,
        from: Option<IpAddr>,
    ) -> Result<(), StanzaError> {
        // An administrator may invite a whole school, which has one address.
        let from =
            from.filter(|_| !newcomer.invitation.as_ref().is_some_and(|token| self.is_official(token)));
        if let Some(peer) = from.filter(|peer| !self.rate_limits.register(*peer)) {
            metrics::counter!("muster_registrations_refused_total").increment(1);
            tracing::info!(%peer, "too many accounts were registered from one address");
            let text = "Too many accounts were made from your address. Please try again tomorrow.";
            return Err(Condition::ResourceConstraint.text(text));
        }
        let made = self.make(newcomer).await;
        if let (Err(_), Some(peer)) = (&made, from) {
            self.rate_limits.refund_registration(peer);
        }
        made
    }

    /// Whether the server itself or an administrator has made the invitation.
    fn is_official(&self, token: &Token) -> bool {
        token.owner.node().is_none() || self.options.administers(&token.owner, token.owner.domain().as_str())
    }

    async fn make(self: &Arc<Self>, newcomer: Newcomer) -> Result<(), StanzaError> {
        let Newcomer { account, password, invitation } = newcomer;
        self.check_reservation(&account, invitation.as_ref()).await?;
        let Some(token) = invitation else { return self.create(&account, password, vec![]).await };
        let claim = self.claim(token).await?;
        let made = self.create_invited(&account, password, &claim).await;
        let release = Write::RemoveField(claim.token.key(), claim.name);
        if let Err(error) = self.storage.write(Batch::unfenced(vec![release])).await {
            tracing::debug!(%error, "the claim of an invitation expires by itself");
        }
        made
    }

    async fn check_reservation(&self, account: &BareJid, token: Option<&Token>) -> Result<(), StanzaError> {
        let query = Query::Field(invitations::reservations(account.domain().as_str()), account.to_string());
        let reply = self.storage.query(query).await.map_err(|error| store_error(&error))?;
        let Reply::Document(Some(json)) = reply else { return Ok(()) };
        let reserved = serde_json::from_slice::<Reservation>(&json).ok();
        let is_for_another =
            |it: &Reservation| it.expires > now() && token.is_none_or(|token| token.id != it.id);
        match reserved.is_some_and(|it| is_for_another(&it)) {
            true => Err(Condition::Conflict.text("This user name is reserved for somebody.")),
            false => Ok(()),
        }
    }

    /// An invitation can be used once. Each attempt first writes a claim and then looks for other claims. So at most
    /// one of two simultaneous attempts succeeds.
    async fn claim(&self, token: Token) -> Result<Claim, StanzaError> {
        let away = |error| store_error(&error);
        let name = format!("{}/{:016x}", token.id, simulation::random());
        let until = Invitation { expires: Timestamp(now().0 + CLAIM_TIME), ..Invitation::default() };
        let claim = Write::SetField(token.key(), name.clone(), until.to_json());
        // A guessed token must not cause a write.
        let query = Query::Field(token.key(), token.id.clone());
        if !matches!(self.storage.query(query).await.map_err(away)?, Reply::Document(Some(_))) {
            return Err(register::no_invitation());
        }
        self.storage.write(Batch::unfenced(vec![claim])).await.map_err(away)?;
        let Reply::Map(fields) = self.storage.query(Query::Map(token.key())).await.map_err(away)? else {
            return Err(register::no_invitation());
        };
        let earlier = Timestamp(now().0.saturating_sub(GRACE));
        let read = |json: &[u8]| Invitation::read(json).filter(|found| found.is_open(earlier));
        let found = fields.iter().find(|(id, _)| *id == token.id).and_then(|(_, json)| read(json));
        let is_rival = |(id, json): &(String, Vec<u8>)| {
            let is_claim = id.strip_prefix(&token.id).is_some_and(|rest| rest.starts_with('/'));
            is_claim && *id != name && Invitation::read(json).is_some_and(|claim| claim.is_open(now()))
        };
        let error = match found {
            Some(invitation) if !fields.iter().any(is_rival) => return Ok(Claim { token, invitation, name }),
            Some(_) => {
                let text = "Somebody is using this invitation at this moment. Please try again in a minute.";
                Condition::ResourceConstraint.text(text)
            }
            None => register::no_invitation(),
        };
        let release = Write::RemoveField(token.key(), name);
        self.storage.write(Batch::unfenced(vec![release])).await.map_err(away)?;
        Err(error)
    }

    async fn create_invited(
        self: &Arc<Self>,
        account: &BareJid,
        password: String,
        claim: &Claim,
    ) -> Result<(), StanzaError> {
        let Claim { token, invitation, .. } = claim;
        if !invitation.account {
            return Err(register::no_invitation());
        }
        if let Some(name) = invitation.name.as_ref().filter(|name| *name != account.as_str()) {
            return Err(Condition::NotAllowed.text(format!("This invitation is for {name}.")));
        }
        let inviter = Some(&token.owner).filter(|owner| invitation.contact && owner.node().is_some());
        let mut writes = invitation.usage(token, account);
        // The newcomer requests the presence of the inviting user, and approves the opposite request.
        let item = Item { ask: true, approved: true, ..Item::default() };
        let item = serde_json::to_vec(&item).map_err(|_| Condition::InternalServerError)?;
        let roster = || Key::new(collection::ROSTER, account.as_str());
        writes.extend(inviter.map(|inviter| Write::SetField(roster(), inviter.to_string(), item)));
        self.create(account, password, writes).await?;
        if let Some(inviter) = inviter {
            let preauth = Element::bare("preauth", ns::PARS).with("token", token.to_string());
            let request = Stanza::presence(PresenceType::Subscribe).with_from(account.clone());
            self.route(request.with_to(inviter.clone()).with(&preauth), DeliveryContext::default());
        }
        Ok(())
    }

    /// Creates an account unless it exists, together with further writes.
    async fn create(&self, account: &BareJid, password: String, more: Vec<Write>) -> Result<(), StanzaError> {
        let away = |error| store_error(&error);
        if exists(&self.storage.query(look_up(account)).await.map_err(away)?) {
            return Err(Condition::Conflict.text("This user name is taken."));
        }
        let rounds = self.options.sasl_iterations;
        let derived = key_derivation::apart(move || key_derivation::derive(&password, rounds)).await;
        let credentials =
            derived.map_err(|_| Condition::InternalServerError)?.map_err(|_| Condition::NotAcceptable)?;
        let writes = creation(account, &credentials).into_iter().chain(more).collect();
        self.storage.write(Batch::unfenced(writes)).await.map_err(away)?;
        tracing::info!(jid = %self.redacted(account), "an account was registered");
        metrics::counter!("muster_registrations_total").increment(1);
        Ok(())
    }
}
