//! The part of the router for addresses that this site does not run.

use std::collections::BTreeMap;
use std::sync::Arc;

use jid::Jid;
use muster_actors::extension::{DeliveryContext, KeySource};
use muster_actors::sabotage;
use muster_proto::site::entry::{Class, Content, FANOUT_BYTES_MAX};
use muster_proto::site::{Location, SiteId};
use muster_proto::stanza::{Kind, MessageType, Stanza};

use super::Homes;
use crate::logs::log_metrics;

/// The receivers of one entry. More receivers at one site get further entries.
const RECEIVERS_MAX: usize = 2_048;

impl Homes {
    /// Routes a stanza or an order whose receiver has another home, or is moving.
    pub(crate) fn route_elsewhere(
        self: &Arc<Self>,
        location: Location,
        content: Content,
        delivery: DeliveryContext,
    ) {
        let is_diverted =
            sabotage::is_on(sabotage::SITE_SENDS_TO_PRIMARY) && !self.options.sites.is_primary();
        match (location, content) {
            (Location::At(_), Content::Stanza(stanza))
                if is_diverted && stanza.kind == Kind::Message(MessageType::Chat) =>
            {
                self.logs
                    .send_to_site(SiteId::PRIMARY, Content::Stanza(stanza), delivery);
            }
            (Location::At(site), content) => self.logs.send_to_site(site, content, delivery),
            (_, content) => match content.receivers() {
                [receiver] => self.hold_for_move(&receiver.to_bare(), content, delivery),
                _ => delivery.completion.settle(),
            },
        }
    }

    /// Sends a stanza to its receivers at other sites, with one entry for each site. Returns
    /// the other receivers.
    pub(crate) fn fanout_to_sites(
        self: &Arc<Self>,
        stanza: &Stanza,
        to: Vec<Jid>,
        delivery: &DeliveryContext,
    ) -> Vec<Jid> {
        let mut here = Vec::new();
        let mut elsewhere = BTreeMap::<SiteId, Vec<Jid>>::new();
        for receiver in to {
            match self.options.load().location(&receiver) {
                Location::Here => here.push(receiver),
                // The caller routes these stanzas one by one.
                _ if self.has_unlocated_stanzas(&receiver) => here.push(receiver),
                Location::At(site) if delivery.arrival.is_none() => {
                    elsewhere.entry(site).or_default().push(receiver)
                }
                location => {
                    let delivery = delivery.copy_for(&receiver);
                    self.route_elsewhere(
                        location,
                        Content::Stanza(stanza.clone().with_to(receiver)),
                        delivery,
                    );
                }
            }
        }

        let receivers_max = if sabotage::is_on(sabotage::SITE_CROSSES_TWICE) {
            1
        } else {
            RECEIVERS_MAX
        };
        let receivers_max = (FANOUT_BYTES_MAX / stanza.bytes()).clamp(1, receivers_max);

        for (site, mut to) in elsewhere {
            // The last presence of a client goes to its contacts and to its rooms at once.
            // Only the latter wait.
            if self.options.sites.is_down(site) {
                let count = to.len();
                to.retain(|to| !Class::of(stanza, to, &self.options.load()).is_transient(stanza));
                self.logs.count_entries(
                    log_metrics::muster_site_entries_dropped_total,
                    site,
                    usize::from(to.len() < count),
                );
            }

            for (part, to) in (0..).zip(to.chunks(receivers_max)) {
                let content = Content::Fanout {
                    stanza: stanza.clone(),
                    to: to.to_vec(),
                };
                self.logs.send_to_site(
                    site,
                    content,
                    delivery.for_effect(KeySource::SiteFanout(part)),
                );
            }
        }
        here
    }
}
