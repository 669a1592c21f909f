//! The roster's own protocol (RFC 6121 §2): gets, sets, removals and pushes. They cover [personal
//! items and shared contacts](crate::session::roster).
//!
//! After a failover, the new owner runs an unanswered set again, and `step.is_repeating()` is then
//! true.

use std::collections::BTreeSet;

use jid::{BareJid, Jid};
use minidom::Element;

use super::{Item, Roster};
use crate::entities::machine::{Env, Machine, SessionId, Step};
use crate::entities::session::subscribing::roster_full;
use crate::entities::session::{Change, Session};
use crate::ns;
use crate::stanza::{Condition, IqType, Kind, PresenceType, Stanza, StanzaError};
use crate::xml::{Build, el};

/// Longest name of a contact or group, in bytes.
const NAME_BYTES_MAX: usize = 1023;
/// The maximum number of groups of one contact.
const GROUPS_MAX: usize = 100;

/// The requested content of an item.
struct RosterUpdate {
    contact: BareJid,
    /// The name and the groups. `None` removes the item.
    content: Option<(Option<String>, BTreeSet<String>)>,
}

impl Roster {
    /// Whether there is no room for another personal contact. Shared contacts do not count.
    pub(in crate::entities::session) fn is_full(&self, env: &Env<'_>) -> bool {
        self.personal_items().len() >= env.options.limits.roster_items_max || self.is_too_large(env)
    }

    /// Whether the contact has a personal item, or can get one.
    pub(in crate::entities::session) fn has_room_for(
        &self,
        contact: &BareJid,
        env: &Env<'_>,
    ) -> bool {
        self.personal(contact).is_some() || !self.is_full(env)
    }

    /// Whether names and groups may not grow any more.
    fn is_too_large(&self, env: &Env<'_>) -> bool {
        self.bytes() >= env.options.limits.roster_bytes_max
    }
}

impl Session {
    /// A roster get or set.
    ///
    /// The server's requests come from the address of a hosted domain or service, which no client
    /// or other server can have.
    pub(in crate::entities::session) fn roster_iq(
        &mut self,
        iq: &Stanza,
        step: &mut Step<'_, Self>,
    ) {
        // §2.3.3: only the user, privileged components and the server (for
        // administrators) may read or change the roster.
        let sid = self.resources.sid_of(iq.from.as_ref());
        // The API sends the requests of a user from the bare address.
        let is_user = sid.is_some() || iq.from.as_ref().is_some_and(|from| *from == self.address);
        let is_server = self.exists
            && iq
                .from
                .as_ref()
                .is_some_and(|from| step.options.is_host_address(from));
        let rights = step.options.component_rights(iq.from.as_ref());
        let is_privileged =
            self.exists && rights.is_some_and(|rights| rights.rosters.allows(iq.kind));
        if !is_user && !is_server && !is_privileged {
            let text = "Only its owner may see or change a contact list.";
            return step.refuse(iq, Condition::Forbidden.text(text));
        }

        let Some(query) = iq.child("query", ns::ROSTER) else {
            return step.refuse(iq, Condition::BadRequest);
        };
        if iq.kind == Kind::Iq(IqType::Get) {
            return self.roster_get(sid, iq, &query, step);
        }

        // The set runs again after a failover, but a later change has replaced its effect. It is
        // only answered, after the earlier writes.
        if step.is_superseded() {
            let result = iq.result(None);
            return step.persist_then(vec![], move |_, step| step.route(result));
        }

        match parse_update(&query) {
            Err(error) => step.refuse(iq, error),
            Ok(RosterUpdate { contact, .. }) if contact == self.address => {
                step.refuse(iq, Condition::NotAllowed.text("This is your own address."));
            }
            Ok(RosterUpdate {
                contact,
                content: None,
            }) => self.roster_remove(contact, iq.clone(), step),
            Ok(RosterUpdate {
                contact,
                content: Some((name, groups)),
            }) => {
                let bytes_before = self.roster.personal(&contact).map(Item::bytes);
                // The name and the groups that come from a shared group are not stored.
                let mut item = self.roster.personal_part(&contact, name, groups);
                let is_full = match bytes_before {
                    None => self.roster.is_full(step),
                    Some(bytes) => item.bytes() > bytes && self.roster.is_too_large(step),
                };
                if is_full {
                    return step.refuse(iq, roster_full(step));
                }

                let was_from = item.from;
                // A gateway adds the contacts of another network with their
                // subscriptions (XEP-0356 §4).
                if (is_server || is_privileged)
                    && let Some(subscription) = subscription(&query)
                {
                    (item.to, item.from) = subscription;
                    item.ask &= !item.to;
                }

                let changed = (item.from != was_from).then_some(item.from);
                self.roster_set(contact.clone(), item, iq.clone(), step);
                match changed {
                    Some(true) => self.send_presence_to(&contact, step),
                    // This sends unavailable presence, unless a shared group keeps the contact.
                    Some(false) => self.withdraw_presence(&contact, step),
                    None => {}
                }
            }
        }
    }

    /// Answers a roster get. The client gets roster pushes from now on (§2.1.6).
    fn roster_get(
        &mut self,
        sid: Option<SessionId>,
        iq: &Stanza,
        query: &Element,
        step: &mut Step<'_, Self>,
    ) {
        if let Some(sid) = sid
            && self
                .resources
                .get(sid)
                .is_some_and(|resource| !resource.interested)
        {
            self.commit(Change::Interested(sid), step);
        }

        let version = self.roster.version();
        if query.attr("ver") == Some(&version) {
            return step.route(iq.result(None)); // §2.6.3: the client has this version
        }

        let items = self
            .roster
            .iter()
            .map(|(contact, item)| element(contact, Some(&item)));
        let roster = el("query", ns::ROSTER)
            .with("ver", version)
            .children_of(items);
        step.route(iq.result(Some(&roster)));
    }

    /// Adds or changes an item, and answers the request when the store has written it (§2.3, §2.4).
    fn roster_set(&mut self, contact: BareJid, item: Item, iq: Stanza, step: &mut Step<'_, Self>) {
        // An empty item would keep a shared contact in the roster after the end of the group.
        let is_needed = item != Item::default() || self.roster.personal(&contact).is_some();
        let item = (is_needed || !self.roster.is_shared(&contact)).then_some(item);
        // `save` pushes a changed item itself, so this covers only an unchanged one.
        if self.roster.personal(&contact) == item.as_ref() && !step.is_repeating() {
            self.push_roster_item(&contact, step); // §2.3.2: a set is pushed, whatever it changes
        }

        // A subscription answers the request for it.
        let request = self
            .requests
            .get(&contact)
            .filter(|_| !item.as_ref().is_some_and(|item| item.from))
            .cloned();

        // `save` changes the roster at once, and reverts that if the write fails.
        self.save(contact, item, request, step, move |_, done, step| {
            answer(&iq, done, step)
        });
    }

    /// §2.5: a removed contact is also informed that the subscriptions have ended.
    fn roster_remove(&mut self, contact: BareJid, iq: Stanza, step: &mut Step<'_, Self>) {
        if self.roster.personal(&contact).is_none() {
            let error = if self.roster.is_shared(&contact) {
                Condition::NotAllowed.text("This contact belongs to a shared group. You can block the contact, or ask your administrator.")
            } else {
                Condition::ItemNotFound.text("This contact is not on your list.")
            };
            return step.refuse(&iq, error);
        }

        let state = self.subscription_state(&contact);
        let presence_of_type = |kind| {
            Stanza::presence(kind)
                .with_from(self.address.clone())
                .with_to(contact.clone())
        };
        let unsubscribe = presence_of_type(PresenceType::Unsubscribe);
        let unsubscribed = presence_of_type(PresenceType::Unsubscribed);

        if state.to || state.ask {
            step.route(unsubscribe);
        }
        if state.from {
            // This sends unavailable presence, unless a shared group keeps the contact.
            self.withdraw_presence(&contact, step);
        }
        if state.from || state.pending_in {
            step.route(unsubscribed);
        }

        // The two `None` remove the item and a waiting subscription request of the contact.
        self.save(contact, None, None, step, move |_, done, step| {
            answer(&iq, done, step)
        });
    }

    /// Sends a roster push to the interested resources (§2.1.6).
    pub(in crate::entities::session) fn push_roster_item(
        &mut self,
        contact: &BareJid,
        step: &mut Step<'_, Self>,
    ) {
        for sid in self.resources.sids() {
            // `unannounced_len` counts the changed shared contacts whose pushes still
            // wait for this client.
            self.push_to_client(sid, contact, self.resources.unannounced_len(sid), step);
        }
    }

    /// Sends a roster push to one client, if it is interested. `remaining` is the number of changes
    /// that the client still lacks afterwards. With any, the client gets a version that no roster
    /// has, so that it cannot keep an incomplete roster (§2.6).
    pub(in crate::entities::session) fn push_to_client(
        &mut self,
        sid: SessionId,
        contact: &BareJid,
        remaining: usize,
        step: &mut Step<'_, Self>,
    ) {
        let Some(client) = self.resources.get(sid).filter(|client| client.interested) else {
            return;
        };

        let suffix = if remaining > 0 {
            format!(".{remaining}")
        } else {
            String::new()
        };
        let item = element(contact, self.roster.item(contact).as_deref());
        let query = el("query", ns::ROSTER)
            .with("ver", self.roster.version() + &suffix)
            .child(item);
        let push = Stanza::iq(
            IqType::Set,
            &format!("push-{:016x}{suffix}", step.random),
            Some(&query),
        );

        self.deliver(sid, push.with_to(client.jid.clone()), step);
    }
}

/// The subscriptions that an item names: to the contact's presence, and from the contact.
fn subscription(query: &Element) -> Option<(bool, bool)> {
    match query.children().next()?.attr("subscription")? {
        "both" => Some((true, true)),
        "to" => Some((true, false)),
        "from" => Some((false, true)),
        "none" => Some((false, false)),
        _ => None,
    }
}

/// Answers a roster set with the result of the write.
fn answer(iq: &Stanza, done: Result<(), StanzaError>, step: &mut Step<'_, Session>) {
    match done {
        Ok(()) => step.route(iq.result(None)),
        Err(error) => step.refuse(iq, error),
    }
}

/// Reads a set (§2.1.5, §2.3.3). Attributes that only the server may set are ignored.
fn parse_update(query: &Element) -> Result<RosterUpdate, StanzaError> {
    let mut children = query.children();
    let (Some(item), None) = (children.next(), children.next()) else {
        return Err(Condition::BadRequest.text("One contact can be changed at a time."));
    };
    if !item.is("item", ns::ROSTER) {
        return Err(Condition::BadRequest.into());
    }

    let jid = item.attr("jid").ok_or(Condition::BadRequest)?;
    let contact = Jid::new(jid)?.into_bare();
    if item.attr("subscription") == Some("remove") {
        return Ok(RosterUpdate {
            contact,
            content: None,
        });
    }

    let name = item
        .attr("name")
        .filter(|name| !name.is_empty())
        .map(ToOwned::to_owned);
    if name
        .as_ref()
        .is_some_and(|name| name.len() > NAME_BYTES_MAX)
    {
        return Err(too_long());
    }

    let mut groups = BTreeSet::new();
    for group in item
        .children()
        .filter(|child| child.is("group", ns::ROSTER))
    {
        let group = group.text();
        if group.is_empty() {
            return Err(Condition::NotAcceptable.text("A group needs a name."));
        }
        if group.len() > NAME_BYTES_MAX {
            return Err(too_long());
        }
        if groups.len() >= GROUPS_MAX {
            let text = format!("A contact may be in {GROUPS_MAX} groups.");
            return Err(Condition::NotAcceptable.text(text));
        }
        if !groups.insert(group) {
            return Err(Condition::BadRequest.text("This names a group twice."));
        }
    }

    Ok(RosterUpdate {
        contact,
        content: Some((name, groups)),
    })
}

fn too_long() -> StanzaError {
    let text = format!("The name of a contact or a group may have {NAME_BYTES_MAX} bytes.");
    Condition::NotAcceptable.text(text)
}

/// An item as the protocol writes it; `None`: it was removed.
pub(crate) fn element(contact: &BareJid, item: Option<&Item>) -> Element {
    let element = el("item", ns::ROSTER).with("jid", contact.to_string());
    let Some(item) = item else {
        return element.with("subscription", "remove");
    };

    let subscription = match (item.to, item.from) {
        (false, false) => "none",
        (true, false) => "to",
        (false, true) => "from",
        (true, true) => "both",
    };
    let groups = item
        .groups
        .iter()
        .map(|group| el("group", ns::ROSTER).text_of(group));

    element
        .with("subscription", subscription)
        .with_some("name", item.name.as_deref())
        .with_some("ask", item.ask.then_some("subscribe"))
        .with_some("approved", item.approved.then_some("true"))
        .children_of(groups)
}
