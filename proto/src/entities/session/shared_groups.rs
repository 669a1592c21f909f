//! Lets a session follow the [shared groups](crate::groups): its clients get roster pushes, and
//! presence starts and ends in both directions.
//!
//! Each session acts for its own user. It probes new contacts, which brings their presence and last
//! items. It sends unavailable presence to former contacts. Nodes learn of a change at different
//! times, so a probe can wait until its receiver knows the sender.
//!
//! Each node has a copy of the groups, whose generation changes when they do.

use std::collections::BTreeSet;
use std::time::Duration;

use jid::{BareJid, Jid};

use super::{Change, Item, Session};
use crate::entities::hooks::Event;
use crate::entities::machine::{ClusterTime, Env, Machine, Step};
use crate::stanza::{Kind, PresenceType, Stanza};

/// The id of the probes of an account with shared contacts.
pub(super) const PROBE_ID: &str = "shared";
/// The time for which such a probe waits for a change of the groups. Nodes compare
/// their groups more often.
const PROBE_WAIT: Duration = Duration::from_secs(10);
/// The number of waiting probes. Further probes are answered at once.
const EARLY_PROBES_MAX: usize = 8_192;
/// The bytes of the waiting probes.
const EARLY_BYTES_MAX: usize = 8 * 1024 * 1024;

/// The progress of a session in following the groups. It is not replicated.
#[derive(Clone, Debug, Default)]
pub(super) struct GroupProgress {
    /// The [generation](crate::registries::Registries::generation) that the roster has.
    generation: u64,
    /// When the session noticed a newer generation.
    due: Option<ClusterTime>,
    early: Option<Box<EarlyProbes>>,
    /// The former contacts that have got unavailable presence since the entity was last passive.
    withdrawn: BTreeSet<BareJid>,
}

/// Probes of senders that the account does not have as contacts yet, oldest first.
#[derive(Clone, Debug, Default)]
struct EarlyProbes {
    probes: Vec<EarlyProbe>,
    bytes: usize,
}

#[derive(Clone, Debug)]
struct EarlyProbe {
    /// The probe is answered at this time, even if its sender is still no contact.
    until: ClusterTime,
    probe: Stanza,
}

impl GroupProgress {
    pub(super) fn next_timer(&self) -> Option<ClusterTime> {
        self.due
            .or_else(|| Some(self.early.as_ref()?.probes.first()?.until))
    }
}

impl Session {
    /// Notices changed groups at the beginning of a step. The step for a stanza must not change the
    /// session for another reason, so an account with clients continues in a timer.
    pub(super) fn notice_groups(&mut self, env: &Env<'_>) {
        let generation = env.options.generation();
        if generation == self.transient.groups.generation {
            return;
        }

        // An offline account without waiting probes tells nobody, so the roster takes the new lists
        // at once. They are not replicated.
        if !self.is_online() && self.transient.groups.early.is_none() {
            self.transient.groups.generation = generation;
            return self
                .roster
                .share_offline(&self.address, env.options.visible_groups(&self.address));
        }

        self.transient.groups.due.get_or_insert(env.now);
    }

    /// Continues the work for which [`GroupProgress::next_timer`] has asked.
    pub(super) fn on_groups_timer(&mut self, step: &mut Step<'_, Self>) {
        self.notice_groups(step);
        if self
            .transient
            .groups
            .next_timer()
            .is_some_and(|time| time <= step.now)
        {
            self.follow_groups(step);
        }
    }

    /// Gives the roster the shared contacts that the groups have now.
    pub(super) fn follow_groups(&mut self, step: &mut Step<'_, Self>) {
        self.transient.groups.generation = step.options.generation();
        self.transient.groups.due = None;

        let lists = step.options.visible_groups(&self.address);
        if !self.is_online() {
            self.roster.share_offline(&self.address, lists);
            return self.release_early_probes(step);
        }

        // A new generation can also bring other delivery rules, which end or restore presence.
        self.follow_rules(step);
        // `updates` is `None` if the lists are unchanged. `differences` gives each changed contact
        // with its item before the change.
        if let Some(updates) = self.roster.updates(&lists) {
            let is_watched = self.presences().next().is_some()
                || self.resources.iter().any(|client| client.interested);
            let changed = if is_watched {
                self.roster.differences(&self.address, &lists)
            } else {
                vec![]
            };

            self.commit(Change::Shared(updates), step);
            // This notes the new contacts with which the delivery rules forbid presence. They have
            // seen no presence that would have to end.
            self.record_separated(step);

            self.update_subscribers(&changed, step);

            let changed = changed
                .into_iter()
                .map(|(contact, before)| (contact, !before.to));
            // The clients get roster pushes as fast as they read, and probe the contacts whose
            // presence is new to them.
            self.announce_contacts(changed.collect(), step);
        }

        self.release_early_probes(step);
        self.notify_features(None, &Event::Groups, step);
    }

    /// Ends the presence for former contacts, and restores it for those that have returned. The
    /// session of such a contact can have missed both changes, and then sends no probe.
    fn update_subscribers(&mut self, changed: &[(BareJid, Item)], step: &mut Step<'_, Self>) {
        let mut former = vec![];
        for (contact, before) in changed {
            if self.roster.is_from(contact) {
                if self.transient.groups.withdrawn.remove(contact) {
                    self.send_presence_to(contact, step);
                }
            } else if before.from && !self.hides_presence(contact, step) {
                self.transient.groups.withdrawn.insert(contact.clone());
                former.push(contact.clone().into());
            }
        }

        self.send_unavailable_to_all(former, step);
    }

    pub(super) fn send_unavailable_to_all(&self, contacts: Vec<Jid>, step: &mut Step<'_, Self>) {
        for gone in self.unavailable_presences() {
            self.fan_out_presence(&gone, contacts.clone(), step);
        }
    }

    /// Sends unavailable presence after the end of a personal subscription, unless a group
    /// shares the contact.
    pub(super) fn withdraw_presence(&self, contact: &BareJid, step: &mut Step<'_, Self>) {
        if !self.roster.is_shared(contact) {
            self.send_unavailable_to(contact, step);
        }
    }

    /// Handles a stanza from another address. A probe waits if its sender may have learned of a
    /// new group earlier.
    pub(super) fn receive_or_hold(&mut self, stanza: Stanza, step: &mut Step<'_, Self>) {
        // `receives_broadcasts`: the sender is this account, or is subscribed to its presence
        // personally or through a group. `release_early_probes` answers a waiting probe later.
        let is_unknown =
            |from: &Jid| from.domain() == self.address.domain() && !self.receives_broadcasts(from);
        let has_room = |early: &EarlyProbes| {
            early.probes.len() < EARLY_PROBES_MAX && early.bytes + stanza.bytes() <= EARLY_BYTES_MAX
        };
        let waits = stanza.kind == Kind::Presence(PresenceType::Probe)
            && stanza.id.as_deref() == Some(PROBE_ID)
            && stanza.from.as_ref().is_some_and(is_unknown)
            && self.transient.groups.early.as_deref().is_none_or(has_room);
        if !waits {
            return self.receive(stanza, step);
        }

        let early = self.transient.groups.early.get_or_insert_default();
        early.bytes += stanza.bytes();
        early.probes.push(EarlyProbe {
            until: step.now.after(PROBE_WAIT),
            probe: stanza,
        });
    }

    /// Answers the waiting probes of contacts, and those whose wait has ended.
    fn release_early_probes(&mut self, step: &mut Step<'_, Self>) {
        let Some(mut early) = self.transient.groups.early.take() else {
            return;
        };

        let is_ready = |EarlyProbe { until, probe }: &mut EarlyProbe| {
            *until <= step.now
                || probe
                    .from
                    .as_ref()
                    .is_some_and(|from| self.receives_broadcasts(from))
        };
        let ready: Vec<_> = early.probes.extract_if(.., is_ready).collect();

        for EarlyProbe { probe, .. } in ready {
            early.bytes -= probe.bytes();
            self.receive(probe, step);
        }

        self.transient.groups.early = Some(early).filter(|early| !early.probes.is_empty());
    }
}
