//! The presence that a program publishes for a user through the HTTP API, until an expiry.
//!
//! Contacts see it as the presence of one more resource, [`RESOURCE`]. That resource has no session,
//! so the delivery rules, the offline store and push do not know it.
//!
//! Like a session, the presence is replicated and not stored. Its timer keeps the account in memory.

use std::time::Duration;

use jid::{BareJid, Jid};
use serde::{Deserialize, Serialize};

use super::{Change, Session};
use crate::entities::events::{admit_sent, sessions};
use crate::entities::hooks::{Cx, Event, FeatureChange, Filter, State, Verdict};
use crate::entities::machine::{ClusterTime, Env, Machine, Step};
use crate::model::versions::RELEASE_0_2;
use crate::ns;
use crate::stanza::{Condition, IqType, PresenceType, Stanza, StanzaError};
use crate::xml::{Build, el};

/// The resource that stands for the HTTP API. No client can bind it.
pub const RESOURCE: &str = "muster-api";
/// The payload of a request that publishes or withdraws a presence.
pub(super) const PUBLISH: &str = "publish-presence";

/// A published presence.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Publication {
    /// The presence as contacts get it, without a receiver.
    pub presence: Stanza,
    /// Its expiry.
    pub until: ClusterTime,
}

/// The state of an account that has a [`Publication`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct PublishedPresence(Option<Publication>);

impl State for PublishedPresence {
    type Change = Option<Publication>;
    const NAME: &'static str = "published-presence";
    const IS_TRANSIENT: bool = true;

    fn apply(&mut self, publication: Self::Change) {
        self.0 = publication;
    }

    fn next_timer(&self) -> Option<ClusterTime> {
        self.0.as_ref().map(|publication| publication.until)
    }
}

/// The request of a node that publishes this available presence, or renews it.
pub fn publication(account: &BareJid, presence: &Stanza, lifetime: Duration) -> Stanza {
    let payload = el(PUBLISH, ns::INSPECTION)
        .with("seconds", lifetime.as_secs().to_string())
        .child(presence.to_element());
    Stanza::iq(IqType::Set, "", Some(&payload)).with_to(account.clone())
}

/// The request of a node that ends the published presence, if there is one.
pub fn withdrawal(account: &BareJid) -> Stanza {
    Stanza::iq(IqType::Set, "", Some(&el(PUBLISH, ns::INSPECTION))).with_to(account.clone())
}

impl Session {
    /// The presence that a program has published for the user.
    pub fn publication(&self) -> Option<&Publication> {
        self.features.get::<PublishedPresence>()?.0.as_ref()
    }

    /// Whether the account has a client or a published presence. Such an account follows each
    /// change of its shared groups and of the rules.
    pub(super) fn is_online(&self) -> bool {
        !self.resources.is_empty() || self.publication().is_some()
    }

    /// The address with the [`RESOURCE`].
    pub(super) fn api_address(&self) -> Jid {
        let address = self.address.with_resource_str(RESOURCE);
        address.map_or_else(|_| self.address.clone().into(), Jid::from)
    }

    /// Checks that the user could log in.
    ///
    /// # Errors
    /// `item-not-found`: the account does not exist. `conflict`: it is disabled, or its domain
    /// is suspended.
    pub(super) fn check_active(&self, env: &Env<'_>) -> Result<(), StanzaError> {
        if !self.exists {
            return Err(Condition::ItemNotFound.text("The account does not exist."));
        }
        if self.is_disabled() {
            return Err(Condition::Conflict.text("The account is disabled."));
        }

        let suspension = env.options.unavailability(self.address.domain().as_str());
        suspension.map_or(Ok(()), |text| Err(Condition::Conflict.text(text)))
    }

    /// Answers a [`publication`] or a [`withdrawal`].
    pub(super) fn answer_publication(&mut self, iq: &Stanza, step: &mut Step<'_, Self>) {
        let read = || {
            let payload = iq.child(PUBLISH, ns::INSPECTION)?;
            let presence = Stanza::from_element(payload.children().next()?).ok()?;
            let seconds = payload.attr("seconds")?.parse().ok()?;
            Some((presence, Duration::from_secs(seconds)))
        };

        match read() {
            None => self.end_publication(step),
            Some((presence, lifetime)) => {
                if let Err(error) = self.publish(presence, lifetime, step) {
                    return step.refuse(iq, error);
                }
            }
        }
        step.route(iq.result(None));
    }

    /// Broadcasts a presence that passes the filters for a client. An unchanged presence only gets
    /// the new expiry.
    fn publish(
        &mut self,
        presence: Stanza,
        lifetime: Duration,
        step: &mut Step<'_, Self>,
    ) -> Result<(), StanzaError> {
        self.check_active(step)?;
        step.options.versions.require(RELEASE_0_2)?;

        let mut presence = presence.with_from(self.api_address());
        let mut cx = Cx::of_account(self, step);
        let features = cx.step.features;
        match features.filter(Filter::FromClient, &mut cx, &mut presence) {
            Verdict::Pass => {}
            Verdict::Drop => return Ok(()),
            Verdict::Refuse(error) => return Err(error),
        }

        let before = self.publication().map(|it| it.presence.clone());
        let publication = Publication {
            presence: presence.clone(),
            until: step.now.after(lifetime),
        };
        if before.as_ref().is_some_and(|it| it.inner == presence.inner) {
            self.set_publication(Some(publication), step);
            return Ok(());
        }
        admit_sent(self, &presence, step.options)?;

        if self.is_online() {
            self.set_publication(Some(publication), step);
        } else {
            // The separated contacts have seen nothing, so `follow_groups` must send them no
            // unavailable presence.
            self.record_separated(step);
            self.set_publication(Some(publication), step);
            self.follow_groups(step);
        }

        self.notify_features(None, &Event::Sent(&presence), step);
        self.broadcast_publication(before.as_ref(), &presence, step);
        Ok(())
    }

    /// Ends the published presence at its expiry, or when an older node has joined. That node could
    /// take the account over, and would never end the presence.
    pub(super) fn expire_publication(&mut self, step: &mut Step<'_, Self>) {
        let has_older_node = || step.options.versions.of_cluster() < RELEASE_0_2;
        let has_ended = |it: &Publication| it.until <= step.now || has_older_node();
        if self.publication().is_some_and(has_ended) {
            self.end_publication(step);
        }
    }

    /// Ends the published presence, if there is one.
    pub(super) fn end_publication(&mut self, step: &mut Step<'_, Self>) {
        if self.publication().is_none() {
            return;
        }

        let gone = Stanza::presence(PresenceType::Unavailable).with_from(self.api_address());
        self.broadcast_publication(None, &gone, step);
        self.set_publication(None, step);
    }

    fn set_publication(&mut self, publication: Option<Publication>, step: &mut Step<'_, Self>) {
        let change = FeatureChange::new::<PublishedPresence>(&publication);
        self.commit(Change::Feature(change), step);
    }

    fn broadcast_publication(
        &mut self,
        before: Option<&Stanza>,
        presence: &Stanza,
        step: &mut Step<'_, Self>,
    ) {
        self.fan_out_presence(presence, self.presence_subscribers(step), step);
        self.deliver_to_own_resources(presence, None, step);
        sessions::announce_presence(&mut Cx::of_account(self, step), before, presence);
    }
}
