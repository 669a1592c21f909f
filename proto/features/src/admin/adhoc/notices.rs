//! Commands for notices to users (XEP-0133 §4.23 to §4.28): announcements, the message of the day,
//! the welcome message.

use muster_proto::form::{Field, FieldKind, Form};
use muster_proto::hooks::{Cx, Responder};
use muster_proto::machine::{Ask, Env};
use muster_proto::options::Domain;
use muster_proto::runtime_settings::{NOTICE_BYTES_MAX, NodeBroadcast, Notice};
use muster_proto::stanza::StanzaError;

use super::call::Call;
use super::settings::change;
use super::{Command, bad_request, form};
use crate::admin::notices;

/// Sends a notice to all connected users.
pub(super) struct Announce;

/// Sets or deletes a notice.
pub(super) struct EditNotice {
    /// The name of the field, in the form and in the settings.
    var: &'static str,
    /// The label of the field. `None`: the command has no form, and deletes the notice.
    label: Option<&'static str>,
}

macro_rules! notices {
    ($($name:ident $var:literal $label:expr;)*) => {
        $(pub(super) static $name: EditNotice =
            EditNotice { var: $var, label: $label };)*
    };
}

// §4.24 to §4.28.
notices! {
    SET_MOTD "motd" Some("Message of the day");
    EDIT_MOTD "motd" Some("Message of the day");
    DELETE_MOTD "motd" None;
    SET_WELCOME "welcome" Some("Welcome message");
    DELETE_WELCOME "welcome" None;
}

/// The lines of a field as one text.
fn text(form: &Form, var: &str) -> Result<String, StanzaError> {
    let text = form.values(var).unwrap_or_default().join("\n");
    match text.trim() {
        "" => Err(bad_request("bad-payload").text(format!("{var} is missing"))),
        _ if text.len() > NOTICE_BYTES_MAX => {
            Err(bad_request("bad-payload")
                .text(format!("The text may have {NOTICE_BYTES_MAX} bytes.")))
        }
        _ => Ok(text),
    }
}

impl<M: Responder> Command<M> for Announce {
    fn form(&self, _: &str, _: &Domain, _: &Env<'_>) -> Option<Form> {
        let field = Field::new(FieldKind::TextMulti, "announcement")
            .label("Announcement")
            .required();
        let instructions = "Fill out this form to make an announcement to all online users.";
        Some(form("Making an Announcement", instructions).field(field))
    }

    fn run(&self, cx: &mut Cx<'_, '_, M>, call: Call, form: &Form) -> Result<(), StanzaError> {
        let domain = call.domain();
        let message = notices::message(domain, "Announcement", &text(form, "announcement")?);
        let announcement = NodeBroadcast::Announce(domain.into(), message);
        let announce = |to| Ask::Broadcast(announcement, to);
        cx.step
            .ask(announce, move |_, unconfirmed, step| match unconfirmed {
                0 => call.complete("The announcement was sent.", step),
                _ => call.warn(
                    "Not all nodes have confirmed the announcement. Some users may not get it.",
                    step,
                ),
            });
        Ok(())
    }
}

impl<M: Responder> Command<M> for EditNotice {
    fn form(&self, name: &str, domain: &Domain, env: &Env<'_>) -> Option<Form> {
        let settings = env.options.runtime_settings.for_domain(&domain.name);
        let current = match self.var {
            "motd" => settings.motd.as_ref().map(|notice| notice.text.as_str()),
            _ => settings.welcome.as_deref(),
        };
        let field = Field::new(FieldKind::TextMulti, self.var)
            .label(self.label?)
            .required();
        let field = field.values(current.unwrap_or_default().lines());
        Some(form(name, "Fill out this form to set the text.").field(field))
    }

    fn run(&self, cx: &mut Cx<'_, '_, M>, call: Call, form: &Form) -> Result<(), StanzaError> {
        let text = self.label.map(|_| text(form, self.var)).transpose()?;
        let json = text.and_then(|text| match self.var {
            "motd" => serde_json::to_string(&Notice {
                text,
                since: cx.step.date,
            })
            .ok(),
            _ => serde_json::to_string(&text).ok(),
        });
        change(call, self.var, json, None, cx.step);
        Ok(())
    }
}
