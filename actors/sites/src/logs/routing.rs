//! Passes stanzas, orders and notices to their outboxes, or refuses them.

use std::sync::Arc;

use muster_actors::extension::{Call, DeliveryContext, KeySource};
use muster_actors::{EntityKind, sabotage};
use muster_cluster::{Slot, hash64};
use muster_proto::machine::Input;
use muster_proto::site::entry::{CONTENT_BYTES_MAX, Class, Content, Refusal};
use muster_proto::site::outbox::{self, Append, Outbox};
use muster_proto::site::{Partition, SiteId};

use super::{Logs, log_metrics};

impl Logs {
    /// Appends a stanza or an order to the log for that site. The completion is settled when this
    /// site has stored the entry.
    pub(crate) fn send_to_site(
        self: &Arc<Self>,
        site: SiteId,
        mut content: Content,
        mut delivery: DeliveryContext,
    ) {
        content.shorten_error(&self.options.load());
        // An order has no sender that could repeat it, so it follows the record of its receiver.
        // Sites soon agree on that record.
        if let Content::Order { to, .. } = &content
            && self
                .options
                .sites
                .homes()
                .get(to.as_str())
                .is_some_and(|record| record.home == site)
        {
            delivery.arrival = None;
        }

        let Some(sender) = content.sender() else {
            return delivery.completion.settle();
        };

        let class = content.class(&self.options.load());
        let is_down = self.options.sites.is_down(site);
        let is_removed = self
            .options
            .sites
            .table()
            .is_none_or(|table| table.get(site).is_none_or(|site| site.is_removed));

        let refusal = match class {
            // The receiver has taken this stanza along to its new home.
            _ if delivery.is_replay() => return delivery.completion.settle(),
            // No site forwards stanzas for another.
            _ if delivery.arrival.is_some() => Refusal::Misdirected,
            _ if is_removed => Refusal::Removed,
            Class::Request if is_down => Refusal::Down,
            _ if is_down
                && content
                    .stanza()
                    .is_some_and(|stanza| class.is_transient(stanza)) =>
            {
                self.count_entries(log_metrics::muster_site_entries_dropped_total, site, 1);
                return delivery.completion.settle();
            }
            _ => {
                let slot = Slot::of(sender.to_bare().as_str().as_bytes());
                let encoded = content.encode();
                if encoded.len() <= CONTENT_BYTES_MAX {
                    let partition = Partition::of_slot(slot);
                    let sender = hash64(self.options.load().quota_key(sender).as_bytes());
                    let append = Append {
                        site,
                        partition,
                        class,
                        slot,
                        sender,
                        content: encoded,
                    };
                    return self.append(append, delivery);
                }
                Refusal::Oversized
            }
        };

        self.count_refused_entry(site, refusal);
        if let Some(error) = content.error(class, refusal.error(site, &self.options)) {
            if let Some(stanza) = content.stanza() {
                self.diagnostics.tracer.refused_by_node(stanza, &error);
            }
            self.router
                .route(error, delivery.for_effect(KeySource::Refusal(0)));
        }
        delivery.completion.settle();
    }

    /// Passes an entry to its outbox, on any node.
    pub(crate) fn append(self: &Arc<Self>, append: Append, mut delivery: DeliveryContext) {
        if sabotage::is_on(sabotage::SITE_ACK_BEFORE_WRITE) {
            std::mem::take(&mut delivery.completion).settle();
        }
        if append.class == Class::Reserved
            && self.retries.has_entries((append.site, append.partition))
        {
            return self.append_later(append, delivery);
        }

        self.pass_to_outbox(append, delivery);
    }

    /// As [`Logs::append`], but the entry passes those that wait for another attempt.
    pub(crate) fn pass_to_outbox(self: &Arc<Self>, append: Append, delivery: DeliveryContext) {
        if sabotage::is_on(sabotage::SITE_ACK_WAITS) && self.options.sites.is_down(append.site) {
            std::mem::forget(delivery.completion.clone());
        }

        let address = outbox::address(append.site, append.partition);
        self.router.call(
            Outbox::ID,
            &address,
            outbox_call(outbox::Input::Append(append), delivery),
        );
    }

    /// An outbox cannot take an input now. An entry with reserved space is offered again, and
    /// any other is refused.
    pub(crate) fn refuse_log_input(
        self: &Arc<Self>,
        input: outbox::Input,
        delivery: DeliveryContext,
    ) {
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
    pub(crate) fn report_log_refusal(
        self: &Arc<Self>,
        input: &outbox::Input,
        delivery: &DeliveryContext,
    ) {
        let outbox::Input::Append(append) = input else {
            return;
        };

        self.count_refused_entry(append.site, Refusal::Busy);
        if append.class.needs_repair() {
            self.note_loss(append);
        }
        if let Some(error) = append.error(Refusal::Busy, &self.options.load()) {
            self.router
                .route(error, delivery.for_effect(KeySource::Refusal(0)));
        }
    }
}

/// The call that brings an input to an outbox.
pub(crate) fn outbox_call(input: outbox::Input, delivery: DeliveryContext) -> Call {
    Call::Input(Input::Outbox(Box::new(input)), delivery)
}
