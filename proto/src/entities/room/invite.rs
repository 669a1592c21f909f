//! Invitations through the room, and their refusals (XEP-0045 §7.8.2). A direct invitation
//! (XEP-0249) bypasses the room, so the inviter's account reports one that goes to an outsider.
//!
//! The room remembers the open invitations, so that it can forward a refusal to the inviter. They
//! are part of the room's stored document, which `persist_document` writes.
//!
//! `own_affiliation` is a user's affiliation without administrative roles. It includes memberships
//! through shared groups and bans of whole domains.

use std::collections::VecDeque;

use jid::{BareJid, Jid};
use minidom::Element;
use serde::{Deserialize, Serialize};

use super::affiliations::{Affiliation, Entry};
use super::anonymity::replace;
use super::errors::{lists_full, malformed, not_inside};
use super::occupants::Occupant;
use super::{Change, Room};
use crate::entities::events;
use crate::entities::machine::{Env, Machine, Step};
use crate::model::author;
use crate::model::authorization::Requester;
use crate::ns;
use crate::stanza::{Condition, Facts, MessageType, Stanza, StanzaError};
use crate::xml::{Build, el};

/// The maximum number of invitations in one message.
const INVITES_MAX: usize = 20;

/// The maximum length of the id of that message, in bytes. Each invitation repeats it.
const ID_BYTES_MAX: usize = 1_024;

/// The number of invitations that a room remembers. Beyond it the room removes the oldest.
const OPEN_MAX: usize = 100;

/// An invitation of one user by another. Stored as JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Invitation {
    invitee: BareJid,
    inviter: BareJid,
}

/// Open invitations, oldest first. They decide who can send a refusal to whom.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Invitations(VecDeque<Invitation>);

impl Invitations {
    pub(super) fn open(&mut self, invitation: Invitation) {
        self.close(&invitation);
        self.0.push_back(invitation);
        if self.0.len() > OPEN_MAX {
            self.0.pop_front();
        }
    }

    pub(super) fn close(&mut self, invitation: &Invitation) {
        self.0.retain(|other| other != invitation);
    }

    /// The invited user has entered.
    pub(super) fn accepted(&mut self, user: &BareJid) {
        self.0.retain(|invitation| invitation.invitee != *user);
    }

    fn contains(&self, invitation: &Invitation) -> bool {
        self.0.contains(invitation)
    }

    /// The invitations that a user has got, oldest first.
    fn to(&self, invitee: &BareJid) -> impl DoubleEndedIterator<Item = &Invitation> + Clone {
        self.0.iter().filter(move |it| it.invitee == *invitee)
    }

    /// The invitations that a user has sent or got.
    fn involving(&self, user: &BareJid) -> impl Iterator<Item = &Invitation> {
        self.0
            .iter()
            .filter(move |it| it.invitee == *user || it.inviter == *user)
    }
}

/// The report to a local room that a user invites an outsider directly, if `message` does that.
pub(crate) fn report_direct_invitation(message: &Stanza, env: &Env<'_>) -> Option<Stanza> {
    if !message.facts.contains(Facts::INVITE) || message.is_answer() {
        return None;
    }

    let room = BareJid::new(message.child("x", ns::CONFERENCE)?.attr("jid")?).ok()?;
    let service = room.domain().as_str();
    let invitee = message.to.as_ref()?.to_bare();
    let is_needed = room.node().is_some()
        && env.options.conference(service).is_some()
        && env.options.is_outsider(&Requester::of(&invitee), service);

    let invited = el("invited", ns::OCCUPANTS).with("to", invitee.as_str());
    let report = Stanza::message(MessageType::Headline).with_from(message.from.clone()?);
    is_needed.then(|| report.with_to(room).with(&invited))
}

impl Room {
    /// Makes the receiver of a direct invitation a member, if the inviter could do so through the
    /// room. In a members-only room, clients do that themselves.
    pub(super) fn admit_invitee(
        &mut self,
        report: Stanza,
        invited: Element,
        step: &mut Step<'_, Self>,
    ) {
        if !self.config.members_only
            && let Ok(invitees) = self.invitees(&report, &[invited], step)
        {
            self.invite(report, invitees, true, step);
        }
    }

    /// Closes the invitations from and to a removed account.
    pub(super) fn close_invitations_of(&mut self, user: &BareJid, step: &mut Step<'_, Self>) {
        let open: Vec<_> = self.invitations.involving(user).cloned().collect();
        for invitation in open {
            self.commit(Change::InvitationClosed(invitation), step);
            self.persist_document(step);
        }
    }

    /// Handles a message to the room that contains invitations or a refusal.
    pub(super) fn mediate(&mut self, stanza: Stanza, x: &Element, step: &mut Step<'_, Self>) {
        if let Some(decline) = x.get_child("decline", ns::MUC_USER) {
            return self.decline(&stanza, decline, step);
        }

        let invites: Vec<_> = x
            .children()
            .filter(|child| child.is("invite", ns::MUC_USER))
            .cloned()
            .collect();
        if invites.is_empty() {
            return step.refuse(&stanza, malformed("it names no invitee"));
        }
        if invites.len() > INVITES_MAX {
            let text = format!("You can invite {INVITES_MAX} users at once.");
            return step.refuse(&stanza, Condition::BadRequest.text(text));
        }
        if stanza.id.as_ref().is_some_and(|id| id.len() > ID_BYTES_MAX) {
            return step.refuse(
                &stanza,
                Condition::PolicyViolation.text("The id of this invitation is too long."),
            );
        }

        match self.invitees(&stanza, &invites, step) {
            Ok(invitees) => self.invite(stanza, invitees, false, step),
            Err(error) => step.refuse(&stanza, error),
        }
    }

    /// Checks that the sender may send these invitations. Returns each invited address with its
    /// `<invite/>` element.
    fn invitees(
        &self,
        stanza: &Stanza,
        invites: &[Element],
        env: &Env<'_>,
    ) -> Result<Vec<(Jid, Element)>, StanzaError> {
        let sender = self.sender(stanza).ok_or_else(not_inside)?;

        // Unless configured otherwise, only users who can edit the member list can invite others to
        // a members-only room (§9.5).
        let may_add_members = self.config.allow_invites || sender.affiliation >= Affiliation::Admin;
        if self.config.members_only && !may_add_members {
            return Err(Condition::Forbidden.text("You may not invite users to this room."));
        }

        let to = |invite: &Element| {
            let to = Jid::new(
                invite
                    .attr("to")
                    .ok_or_else(|| malformed("it names no invitee"))?,
            )?;
            let user = to.to_bare();
            // In a members-only room, an invitation makes the invitee a member (`invite`).
            if self.config.members_only && self.own_affiliation(&user) == Affiliation::Outcast {
                return Err(Condition::NotAllowed.text("This user is banned from the room."));
            }
            Ok((to, invite.clone()))
        };

        let invitees = invites
            .iter()
            .map(to)
            .collect::<Result<Vec<_>, StanzaError>>()?;

        let adds_members = self.config.members_only || !self.new_members(&invitees, env).is_empty();
        if adds_members && !may_add_members {
            let text = "Only administrators of this room may invite users of other domains.";
            return Err(Condition::Forbidden.text(text));
        }

        let room_left = env
            .options
            .limits
            .room_affiliations_max
            .saturating_sub(self.affiliations.len());
        if adds_members && invitees.len() > room_left {
            return Err(lists_full());
        }

        Ok(invitees)
    }

    /// The invitees who could not enter otherwise. The invitation makes them members (§9.5).
    fn new_members(&self, invitees: &[(Jid, Element)], env: &Env<'_>) -> Vec<BareJid> {
        let users = invitees.iter().map(|(to, _)| to.to_bare());
        users
            .filter(|user| self.needs_invitation(&Requester::of(user), env))
            .collect()
    }

    /// Stores the new memberships of checked invitations, and then sends the invitations.
    /// `is_direct`: the inviter has sent them already.
    fn invite(
        &mut self,
        stanza: Stanza,
        invitees: Vec<(Jid, Element)>,
        is_direct: bool,
        step: &mut Step<'_, Self>,
    ) {
        let strangers = self.new_members(&invitees, step);
        // New members change the affiliations, so the request waits while another
        // change is being stored.
        if !strangers.is_empty() && self.writing.is_busy() {
            return self.defer_request(stanza, step);
        }

        // Each new member is announced to the occupants, so the room's rate limit applies.
        if let Some(from) = &stanza.from
            && let Err(error) = self.charge_changes(strangers.len(), &from.to_bare(), step)
        {
            return step.refuse(&stanza, error);
        }

        let granted_by = stanza.from.as_ref().map(Jid::to_bare);
        let entry = Entry {
            affiliation: Affiliation::Member,
            granted_by,
            ..Entry::default()
        };
        let writes = strangers.iter().filter(|_| self.config.persistent);
        let writes = writes
            .flat_map(|user| self.entry_writes(user, Some(&entry)))
            .collect();

        // Without writes the closure runs at once. If the write fails, nobody is invited.
        self.store_then(writes, stanza, step, move |room, stanza, step| {
            for user in strangers {
                // Occupants learn of the new member, with the version of the lists before the
                // change (XEP-0463).
                let version = room.version_if_wanted();
                room.set_affiliation(&user, Some(entry.clone()), entry.granted_by.as_ref(), step);
                room.broadcast_absent_affiliation(&user, Affiliation::None, version, step);
            }

            let Some(from) = stanza.from.as_ref().filter(|_| !is_direct) else {
                return;
            };
            for (to, invite) in invitees {
                room.send_invitation(to, from, invite.children(), stanza.id.clone(), step);
            }
        });
    }

    /// Sends an invitation on behalf of `from`, and remembers it.
    pub(super) fn send_invitation<'a>(
        &mut self,
        to: Jid,
        from: &Jid,
        children: impl Iterator<Item = &'a Element>,
        id: Option<Box<str>>,
        step: &mut Step<'_, Self>,
    ) {
        let invitation = Invitation {
            invitee: to.to_bare(),
            inviter: from.to_bare(),
        };
        self.commit(Change::Invited(invitation), step);
        self.persist_document(step);

        let shown = self.shown_inviter(from);
        let mut invite = el("invite", ns::MUC_USER)
            .with("from", shown.as_str())
            .children_of(children.cloned());
        if self.config.is_anonymous() {
            // Replaces the inviter's real address in the attributes of the copied children.
            replace(&mut invite, &from.to_bare(), &shown);
        }

        let password = self.config.password.as_ref();
        let password = password.map(|password| el("password", ns::MUC_USER).text_of(password));
        let x = el("x", ns::MUC_USER).child(invite).children_of(password);
        let mut message = Stanza::message(MessageType::Normal)
            .with_from(self.address.clone())
            .with_to(to.clone())
            .with(&x);
        message.id = id;

        // These internal elements name the inviter to the invitee's account, so that its
        // block list applies. Clients never see them. `add_once` is for an address that the
        // invitee must not learn.
        if shown != *from {
            author::add(&mut message, &shown);
        }
        // `shows_addresses`: the invitee sees real JIDs in this room, now or after entering.
        if self.shows_addresses(&Requester::of(&to.to_bare()), step) {
            author::add(&mut message, from)
        } else {
            author::add_once(&mut message, from, &to, step.options)
        }

        // `note_private` ensures that an error in reply does not remove the invitee from the room.
        // `send_for` routes the message unless a delivery rule forbids it.
        self.note_private(&to.to_bare(), &message, step);
        events::rooms::on_invitation(self, &message, from, step);
        self.send_for(from, message, step);
    }

    /// The address of an inviter in the invitation. An anonymous room names the occupant JID
    /// (§7.8.2), or itself.
    fn shown_inviter(&self, inviter: &Jid) -> Jid {
        if !self.config.is_anonymous() {
            return inviter.clone();
        }

        let user = inviter.to_bare();
        let occupant = self
            .occupants
            .by_session(inviter)
            .or_else(|| self.occupants.of_user(&user).next());
        occupant.map_or_else(
            || self.address.clone().into(),
            |occupant| occupant.jid.clone().into(),
        )
    }

    /// Tells the inviter about a refusal.
    ///
    /// The inviter may have reconnected, so the refusal goes to the bare address. The room never
    /// answers the sender of a refusal, and so does not reveal its occupants.
    fn decline(&mut self, stanza: &Stanza, decline: &Element, step: &mut Step<'_, Self>) {
        let Some(invitee) = stanza.from.as_ref().map(Jid::to_bare) else {
            return;
        };
        let Some(to) = decline.attr("to").and_then(|to| Jid::new(to).ok()) else {
            return step.refuse(stanza, malformed("it does not name the inviter"));
        };
        let Some(inviter) = self.inviter(&invitee, &to, step) else {
            return;
        };

        let decline = el("decline", ns::MUC_USER)
            .with("from", invitee.as_str())
            .children_of(decline.children().cloned());
        let mut message = Stanza::message(MessageType::Normal)
            .with_from(self.address.clone())
            .with_to(inviter.clone())
            .with(&el("x", ns::MUC_USER).child(decline));
        message.id = stanza.id.clone();
        // An internal element names the real sender, so that the inviter's block list applies.
        if let Some(from) = &stanza.from {
            author::add(&mut message, from);
        }

        // As in `send_invitation`: an error in reply must not remove the inviter from the room, and
        // the delivery rules apply.
        self.note_private(&inviter, &message, step);
        events::rooms::on_invitation(self, &message, &invitee, step);
        self.send_for(&invitee, message, step);
        self.close_invitation(Invitation { invitee, inviter }, step);
    }

    /// The receiver of a refusal by `invitee`: the user who sent the invitation. `to` is the
    /// address that the refusal names, which can be a real JID, an occupant JID or the room.
    ///
    /// If the room has no such invitation any more, `to` gets the refusal if it is an occupant, and
    /// `invitee` is outside but could enter without a password.
    fn inviter(&self, invitee: &BareJid, to: &Jid, env: &Env<'_>) -> Option<BareJid> {
        let affiliation = self.own_affiliation(invitee);
        if affiliation == Affiliation::Outcast {
            return None;
        }

        let is_alias = to.to_bare() == self.address;
        let named = if is_alias {
            to.resource()
                .and_then(|nick| self.occupants.by_nickname(nick.as_str()))
                .map(|occupant| occupant.user.clone())
        } else {
            Some(to.to_bare())
        };

        let mut inviters = self.invitations.to(invitee).map(|it| &it.inviter);
        if inviters
            .clone()
            .any(|inviter| Some(inviter) == named.as_ref())
        {
            return named;
        }

        // The inviter may have left or changed its nickname, and some clients name only the room.
        if let Some(latest) = inviters.next_back().filter(|_| is_alias) {
            return Some(latest.clone());
        }

        named.filter(|inviter| {
            self.has_user(inviter)
                && self.shows_content(&Requester::of(invitee), env)
                && !self.has_user(invitee)
        })
    }

    fn close_invitation(&mut self, invitation: Invitation, step: &mut Step<'_, Self>) {
        if self.invitations.contains(&invitation) {
            self.commit(Change::InvitationClosed(invitation), step);
            self.persist_document(step);
        }
    }

    /// An invitation came back because the invited user does not exist (§7.8.2). All connections of
    /// the inviter are told.
    pub(super) fn invitation_bounced(&mut self, stanza: &Stanza, step: &mut Step<'_, Self>) {
        let Some(invitee) = stanza.from.as_ref().map(Jid::to_bare) else {
            return;
        };

        let Some(invitation) = self.invitations.to(&invitee).next_back().cloned() else {
            return;
        };

        let back = el("invite", ns::MUC_USER).with("to", invitee.as_str());
        let text = "This user cannot be invited: the address does not exist, or it accepts no invitations.";
        let mut error = Stanza::message(MessageType::Error)
            .with_from(self.address.clone())
            .with(&el("x", ns::MUC_USER).child(back))
            .with(&Condition::ItemNotFound.text(text).to_element());
        error.id = stanza.id.clone();

        let inviters = self
            .occupants
            .of_user(&invitation.inviter)
            .flat_map(Occupant::receivers)
            .collect();

        super::broadcast::deliver(error, inviters, step);
        self.close_invitation(invitation, step);
    }
}
