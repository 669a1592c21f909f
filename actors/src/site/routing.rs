//! The part of the router for addresses that this site does not run.

use std::collections::BTreeMap;
use std::sync::Arc;

use jid::Jid;
use muster_cluster::{Slot, hash64};
use muster_proto::machine::Input;
use muster_proto::site::entry::{CONTENT_BYTES_MAX, Class, Content, Refusal};
use muster_proto::site::outbox::{self, Append, Outbox};
use muster_proto::site::{Location, Partition, SiteId};
use muster_proto::stanza::{Kind, MessageType, Stanza};

use super::log_metrics;
use crate::context::NodeContext;
use crate::entity::Call;
use crate::kinds::EntityKind;
use crate::replication::completion::DeliveryContext;
use crate::router::REFUSED;
use crate::sabotage;

/// The receivers of one entry. More receivers at one site get further entries.
const RECEIVERS_MAX: usize = 2_048;
/// The kind of idempotency keys for the entries of a stanza with many receivers.
const FANOUT_ENTRY: u64 = 1;

impl NodeContext {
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
                self.send_to_site(SiteId::PRIMARY, Content::Stanza(stanza), delivery);
            }
            (Location::At(site), content) => self.send_to_site(site, content, delivery),
            (_, content) => match content.receivers() {
                [receiver] => self.hold_for_move(&receiver.to_bare(), content, delivery),
                _ => delivery.completion.settle(),
            },
        }
    }

    /// Sends a stanza to its receivers at other sites, with one entry for each site. Returns the other receivers.
    pub(crate) fn fanout_to_sites(
        self: &Arc<Self>,
        stanza: &Stanza,
        to: Vec<Jid>,
        delivery: &DeliveryContext,
    ) -> Vec<Jid> {
        let (mut here, mut elsewhere) = (Vec::new(), BTreeMap::<SiteId, Vec<Jid>>::new());
        for receiver in to {
            match self.options.location(&receiver) {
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
        let receivers_max = if sabotage::is_on(sabotage::SITE_CROSSES_TWICE) { 1 } else { RECEIVERS_MAX };
        for (site, mut to) in elsewhere {
            // The last presence of a client goes to its contacts and to its rooms at once. Only the latter wait.
            if self.options.sites.is_down(site) {
                let count = to.len();
                to.retain(|to| !Class::of(stanza, to, &self.options).is_transient());
                self.count_entries(log_metrics::DROPPED, site, usize::from(to.len() < count));
            }
            for (part, to) in (0..).zip(to.chunks(receivers_max)) {
                let content = Content::Fanout { stanza: stanza.clone(), to: to.to_vec() };
                self.send_to_site(site, content, delivery.for_effect(FANOUT_ENTRY, part));
            }
        }
        here
    }

    /// Appends a stanza or an order to the log for that site. The completion is settled when this site has stored the entry.
    pub(crate) fn send_to_site(
        self: &Arc<Self>,
        site: SiteId,
        mut content: Content,
        mut delivery: DeliveryContext,
    ) {
        content.shorten_error(&self.options);
        // An order has no sender that could repeat it, so it follows the record of its receiver. Sites soon agree on that record.
        if let Content::Order { to, .. } = &content
            && self.options.sites.homes().get(to.as_str()).is_some_and(|record| record.home == site)
        {
            delivery.arrival = None;
        }
        let Some(sender) = content.sender() else { return delivery.completion.settle() };
        let (class, is_down) = (content.class(&self.options), self.options.sites.is_down(site));
        let is_removed =
            self.options.sites.table().is_none_or(|table| table.get(site).is_none_or(|site| site.is_removed));
        let refusal = match class {
            // No site forwards stanzas for another.
            _ if delivery.arrival.is_some() => Refusal::Misdirected,
            _ if is_removed => Refusal::Removed,
            Class::Request if is_down => Refusal::Down,
            _ if is_down && class.is_transient() => {
                self.count_entries(log_metrics::DROPPED, site, 1);
                return delivery.completion.settle();
            }
            _ => {
                let (slot, encoded) = (Slot::of(sender.to_bare().as_str().as_bytes()).0, content.encode());
                if encoded.len() <= CONTENT_BYTES_MAX {
                    let (partition, sender) =
                        (Partition::of_slot(slot), hash64(self.options.quota_key(sender).as_bytes()));
                    return self
                        .append(Append { site, partition, class, slot, sender, content: encoded }, delivery);
                }
                Refusal::Oversized
            }
        };
        self.count_refused_entry(site, refusal);
        if let Some(error) = content.error(class, refusal.error(site, &self.options)) {
            content.stanza().inspect(|stanza| self.diagnostics.tracer.refused_by_node(stanza, &error));
            self.route(error, delivery.for_effect(REFUSED, 0));
        }
        delivery.completion.settle();
    }

    /// Passes an entry to its outbox, on any node.
    pub(super) fn append(self: &Arc<Self>, append: Append, mut delivery: DeliveryContext) {
        if sabotage::is_on(sabotage::SITE_ACK_BEFORE_WRITE) {
            std::mem::take(&mut delivery.completion).settle();
        }
        if append.class == Class::Reserved
            && self.site_logs.retries.has_entries((append.site, append.partition))
        {
            return self.append_later(append, delivery);
        }
        self.pass_to_outbox(append, delivery);
    }

    /// As [`NodeContext::append`], but the entry passes those that wait for another attempt.
    pub(super) fn pass_to_outbox(self: &Arc<Self>, append: Append, delivery: DeliveryContext) {
        if sabotage::is_on(sabotage::SITE_ACK_WAITS) && self.options.sites.is_down(append.site) {
            std::mem::forget(delivery.completion.clone());
        }
        let address = outbox::address(append.site, append.partition);
        self.call(Outbox::ID, &address, outbox_call(outbox::Input::Append(append), delivery));
    }

    /// An outbox cannot take an input now. An entry with reserved space is offered again, and any other is refused.
    pub(crate) fn refuse_log_input(self: &Arc<Self>, input: outbox::Input, delivery: DeliveryContext) {
        match input {
            outbox::Input::Append(append) if append.class == Class::Reserved => {
                self.append_later(append, delivery)
            }
            input => {
                self.report_log_refusal(&input, &delivery);
                delivery.completion.settle();
            }
        }
    }

    /// Informs the sender of an entry that its outbox has not taken.
    pub(crate) fn report_log_refusal(self: &Arc<Self>, input: &outbox::Input, delivery: &DeliveryContext) {
        let outbox::Input::Append(append) = input else { return };
        self.count_refused_entry(append.site, Refusal::Busy);
        if append.class.needs_repair() {
            self.site_logs.note_loss(append);
        }
        if let Some(error) = append.error(Refusal::Busy, &self.options) {
            self.route(error, delivery.for_effect(REFUSED, 0));
        }
    }
}

/// The call that brings an input to an outbox.
pub(super) fn outbox_call(input: outbox::Input, delivery: DeliveryContext) -> Call {
    Call::Input(Input::Outbox(Box::new(input)), delivery)
}
