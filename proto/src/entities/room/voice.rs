//! Requests for voice, and their approval by form (XEP-0045 §7.13, §8.6).

use minidom::Element;

use super::Room;
use super::affiliations::Role;
use super::broadcast::{Notice, deliver};
use super::errors::{malformed, no_occupant, not_inside};
use super::occupants::Occupant;
use crate::entities::machine::Step;
use crate::form::{Field, FieldKind, Form, FormKind};
use crate::model::author;
use crate::ns;
use crate::stanza::{Condition, MessageType, Stanza};

impl Room {
    /// Handles a form that was sent to the room: a request of a visitor or the
    /// decision of a moderator.
    pub(super) fn voice_form(
        &mut self,
        stanza: &Stanza,
        form: &Element,
        step: &mut Step<'_, Self>,
    ) {
        let Some(sender) = self.sender(stanza).cloned() else {
            return step.refuse(stanza, not_inside());
        };

        let form = match Form::parse(form) {
            Ok(form) if form.form_type() == Some(ns::MUC_REQUEST) => form,
            Ok(_) => return step.refuse(stanza, malformed("it holds an unknown form")),
            Err(error) => return step.refuse(stanza, error),
        };

        let role = form.value("muc#role").and_then(Role::parse);
        if form.kind != FormKind::Submit || role != Some(Role::Participant) {
            return step.refuse(
                stanza,
                malformed("only the role of a participant can be requested"),
            );
        }

        match form.boolean("muc#request_allow") {
            Err(error) => step.refuse(stanza, error),
            Ok(None) if sender.role == Role::Visitor => {
                match self
                    .budget
                    .charge_voice_request(&sender.shown().jid.to_bare(), step)
                {
                    Ok(()) => self.ask_for_voice(&sender, step),
                    Err(error) => step.refuse(stanza, error),
                }
            }
            // The occupant has voice already.
            Ok(None) => {}
            Ok(Some(_)) if sender.role != Role::Moderator => {
                step.refuse(
                    stanza,
                    Condition::Forbidden.text("Only moderators may give voice."),
                );
            }
            Ok(Some(false)) => {}
            Ok(Some(true)) => self.grant_voice(stanza, &form, step),
        }
    }

    /// Sends all moderators a form with which they can give this visitor voice (§8.6).
    fn ask_for_voice(&self, visitor: &Occupant, step: &mut Step<'_, Self>) {
        let form = Form::new(FormKind::Form, ns::MUC_REQUEST)
            .title("Voice request")
            .instructions("To let this user speak, tick the box and submit the form.")
            .field(
                Field::choice("muc#role", &[("participant", "Participant")])
                    .label("Requested role")
                    .value("participant"),
            )
            .field(
                Field::new(FieldKind::JidSingle, "muc#jid")
                    .label("User ID")
                    .value(visitor.shown().jid.to_string()),
            )
            .field(
                Field::text("muc#roomnick")
                    .label("Room nickname")
                    .value(visitor.nick()),
            )
            .field(Field::boolean("muc#request_allow", false).label("Grant voice to this user?"));

        let mut message = Stanza::message(MessageType::Normal)
            .with_from(self.address.clone())
            .with(&form.to_element());
        // Internal elements name the visitor to the moderators' accounts, so that their block lists
        // apply. Clients never see these elements.
        author::add(&mut message, &visitor.jid);
        author::add(&mut message, &visitor.shown().jid);

        let moderators = self
            .occupants
            .iter()
            .filter(|occupant| occupant.role == Role::Moderator);
        deliver(
            message,
            moderators.flat_map(Occupant::receivers).collect(),
            step,
        );
    }

    /// Makes the visitor that a moderator's form names a participant.
    fn grant_voice(&mut self, stanza: &Stanza, form: &Form, step: &mut Step<'_, Self>) {
        let named = form
            .value("muc#roomnick")
            .and_then(|nick| self.occupants.by_nickname(nick))
            .cloned();
        let Some(visitor) = named else {
            return step.refuse(stanza, no_occupant());
        };

        if visitor.role == Role::Visitor {
            // This tells the visitor, and `announce` tells the others.
            let updates = self.set_role(visitor, Role::Participant, Notice::default(), step);
            self.announce(vec![updates], step);
        }
    }
}
