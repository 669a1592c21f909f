//! Requests of the administration to nodes, accounts and rooms, and the limits
//! for logins over HTTP.

use std::net::IpAddr;
use std::time::Duration;

use jid::BareJid;
use muster_cluster::{clock, hash64};
use muster_proto::machine::Order;
use muster_proto::stanza::{Stanza, Trace};

use super::System;
use crate::delivery::completion::{DeliveryContext, IdempotencyKey};
use crate::overload::address_limits::{AddressLimit, LimitedAddress};
use crate::overload::failed_logins::{Attempt, LoginSource, Secret};
use crate::requests::{RequestError, Requests};
use crate::router::entity_requests::{parse_response, until_safe};
use crate::runtime::metrics::muster_logins_throttled_total;
use crate::services::login_limits;

impl System {
    /// The requests between nodes and between sites.
    pub fn requests(&self) -> &Requests {
        &self.context().requests
    }

    /// Sends a request in the name of the server, and returns the answer.
    ///
    /// # Errors
    /// There is no answer.
    pub async fn request(&self, request: Stanza) -> Result<Stanza, RequestError> {
        self.context().request_entity(request).await
    }

    /// As [`Self::request`], with another time limit.
    ///
    /// # Errors
    /// There is no answer.
    pub async fn request_within(
        &self,
        request: Stanza,
        time_max: Duration,
    ) -> Result<Stanza, RequestError> {
        self.context()
            .request_entity_within(request, time_max)
            .await
    }

    /// Sends a message from a hosted domain, or the envelope of an account, and waits until it
    /// is replicated, stored or refused. Returns the error of a refusal. A message with the
    /// same key is accepted once within ten minutes, whichever nodes send it. A refusal does
    /// not use up the key.
    ///
    /// # Errors
    /// It is not known whether the message was accepted.
    pub async fn send(
        &self,
        mut message: Stanza,
        key: Option<&str>,
    ) -> Result<Option<Stanza>, RequestError> {
        let context = self.context();
        // A node of a site that has just joined may not know the current home of the receiver yet.
        super::sites::await_current_homes(context).await?;

        // `None`: the response may come from any node.
        let mut pending = context.requests.expect_response(None);
        // A message shows its sender to users, so the id of the request travels in the trace. The
        // router reports a refusal under that id.
        message.trace = Trace(pending.id);
        let key = key.map(|key| IdempotencyKey::single(hash64(key.as_bytes())));
        until_safe(|completion| context.route(message, DeliveryContext::new(completion, key)))
            .await?;

        // A node reports a refusal before it confirms the message, and links keep the order.
        pending
            .response
            .try_recv()
            .ok()
            .map(|xml| parse_response(&xml?))
            .transpose()
    }

    /// Sets the client with which delivery rules ask their filters. Only the first
    /// call has an effect.
    pub fn ask_filters_with(&self, client: crate::context::FilterClient) {
        _ = self.context().clients.filters.set(client);
    }

    /// Sends an order to the session of an account, and waits until its owner has carried it out.
    ///
    /// # Errors
    /// It is not known whether the order was carried out.
    pub async fn order(&self, account: &BareJid, order: Order) -> Result<(), RequestError> {
        self.context()
            .order_until_safe(account, order, |done| DeliveryContext::new(done, None))
            .await
    }

    /// Waits until the limits for failed logins allow an attempt over HTTP. `None`: too many
    /// attempts have failed.
    ///
    /// The attempt counts as a failure until the caller says otherwise, so also if
    /// its client leaves.
    pub async fn login_attempt(&self, source: LoginSource, secret: &Secret) -> Option<Attempt> {
        let mut attempt = login_limits::attempt(self.context(), source, secret)
            .await
            .ok()?;
        attempt.is_failure = true;
        Some(attempt)
    }

    /// As [`Self::login_attempt`], for a source that is never familiar. It does not wait, because
    /// the caller would hold one of the few requests that its domain can have in progress.
    pub fn try_login_attempt(&self, source: LoginSource, secret: &Secret) -> Option<Attempt> {
        let logins = &self.context().overload.failed_logins;
        let Ok(mut attempt) = logins.try_attempt(source, secret) else {
            muster_logins_throttled_total().increment(1);
            return None;
        };

        attempt.is_failure = true;
        Some(attempt)
    }

    /// The account has logged in from this address, which becomes familiar.
    pub fn login_succeeded(&self, source: LoginSource, account: &BareJid) {
        self.context()
            .overload
            .failed_logins
            .note_login(source, account);
    }

    /// The limits that have delayed or refused an address at this node in the last
    /// minute; at most 1,000.
    pub fn limited_addresses(&self) -> Vec<LimitedAddress> {
        self.context().overload.address_limits.list(clock::now())
    }

    /// Adds an entry to [`Self::limited_addresses`].
    pub fn note_limited(&self, address: IpAddr, limit: AddressLimit) {
        self.context()
            .overload
            .address_limits
            .note_reached(limit, address, None, clock::now());
    }

    /// Resets the counters of this address at this node. Its open connections still count.
    pub fn release_address(&self, address: IpAddr) {
        self.context().overload.release_address(address);
    }
}
