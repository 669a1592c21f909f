//! Commands that tell users something (XEP-0133 §4.23 to §4.28): announcements, the message of the day, the welcome message.

use muster_proto::form::{Field, FieldKind, Form};
use muster_proto::hooks::{Cx, Responder};
use muster_proto::machine::Env;
use muster_proto::options::Domain;
use muster_proto::runtime_settings::{NOTICE_BYTES_MAX, NodeBroadcast, Notice};
use muster_proto::stanza::StanzaError;

use super::call::Call;
use super::settings::{change, form};
use super::{Command, bad};
use crate::admin::notices;

/// Sends a notice to all connected users.
pub(super) struct Announce;

/// Sets a notice.
pub(super) struct Set {
    node: &'static str,
    name: &'static str,
    var: &'static str,
    label: &'static str,
}

/// Removes a notice.
pub(super) struct Delete {
    node: &'static str,
    name: &'static str,
    var: &'static str,
}

/// §4.24.
pub(super) static SET_MOTD: Set = Set {
    node: "http://jabber.org/protocol/admin#set-motd",
    name: "Set Message of the Day",
    var: "motd",
    label: "Message of the day",
};

/// §4.25.
pub(super) static EDIT_MOTD: Set = Set {
    node: "http://jabber.org/protocol/admin#edit-motd",
    name: "Edit Message of the Day",
    var: "motd",
    label: "Message of the day",
};

/// §4.26.
pub(super) static DELETE_MOTD: Delete = Delete {
    node: "http://jabber.org/protocol/admin#delete-motd",
    name: "Delete Message of the Day",
    var: "motd",
};

/// §4.27.
pub(super) static SET_WELCOME: Set = Set {
    node: "http://jabber.org/protocol/admin#set-welcome",
    name: "Set Welcome Message",
    var: "welcome",
    label: "Welcome message",
};

/// §4.28.
pub(super) static DELETE_WELCOME: Delete = Delete {
    node: "http://jabber.org/protocol/admin#delete-welcome",
    name: "Delete Welcome Message",
    var: "welcome",
};

/// The text of a field: its lines.
fn text(form: &Form, var: &str) -> Result<String, StanzaError> {
    let text = form.values(var).join("\n");
    match text.trim() {
        "" => Err(bad("bad-payload").text(format!("{var} is missing"))),
        _ if text.len() > NOTICE_BYTES_MAX => {
            Err(bad("bad-payload").text(format!("The text may have {NOTICE_BYTES_MAX} bytes.")))
        }
        _ => Ok(text),
    }
}

impl<M: Responder> Command<M> for Announce {
    fn node(&self) -> &'static str {
        "http://jabber.org/protocol/admin#announce"
    }

    fn name(&self) -> &'static str {
        "Send Announcement to Online Users"
    }

    fn form(&self, _: &Domain, _: &Env<'_>) -> Option<Form> {
        let field = Field::new(FieldKind::TextMulti, "announcement").label("Announcement").required();
        let instructions = "Fill out this form to make an announcement to all online users.";
        Some(form("Making an Announcement", instructions).field(field))
    }

    fn run(&self, cx: &mut Cx<'_, '_, M>, call: Call, form: &Form) -> Result<(), StanzaError> {
        let domain = call.domain();
        let message = notices::message(domain, "Announcement", &text(form, "announcement")?);
        cx.out.tell_nodes(NodeBroadcast::Announce(domain.into(), message), move |_, silent, _, out| {
            match silent {
                0 => call.done("The announcement was sent.", out),
                _ => call
                    .warn("Not all nodes have confirmed the announcement. Some users may not get it.", out),
            }
        });
        Ok(())
    }
}

impl<M: Responder> Command<M> for Set {
    fn node(&self) -> &'static str {
        self.node
    }

    fn name(&self) -> &'static str {
        self.name
    }

    fn form(&self, domain: &Domain, env: &Env<'_>) -> Option<Form> {
        let settings = env.options.live.of(&domain.name);
        let now = match self.var {
            "motd" => settings.motd.as_ref().map(|notice| notice.text.as_str()),
            _ => settings.welcome.as_deref(),
        };
        let field = Field::new(FieldKind::TextMulti, self.var).label(self.label).required();
        let field = field.values(now.unwrap_or_default().lines());
        Some(form(self.name, "Fill out this form to set the text.").field(field))
    }

    fn run(&self, cx: &mut Cx<'_, '_, M>, call: Call, form: &Form) -> Result<(), StanzaError> {
        let text = text(form, self.var)?;
        let json = match self.var {
            "motd" => serde_json::to_string(&Notice { text, since: cx.env.now }),
            _ => serde_json::to_string(&text),
        };
        change(call, self.var, json.ok(), None, cx.out);
        Ok(())
    }
}

impl<M: Responder> Command<M> for Delete {
    fn node(&self) -> &'static str {
        self.node
    }

    fn name(&self) -> &'static str {
        self.name
    }

    fn form(&self, _: &Domain, _: &Env<'_>) -> Option<Form> {
        None
    }

    fn run(&self, cx: &mut Cx<'_, '_, M>, call: Call, _: &Form) -> Result<(), StanzaError> {
        change(call, self.var, None, None, cx.out);
        Ok(())
    }
}
