//! Commands that disable accounts and enable them again (XEP-0133 §4.3, §4.4). A disabled account keeps its data, but
//! no client can log in to it.

use muster_proto::accounts::Operation;
use muster_proto::form::{Field, FieldKind, Form, FormKind};
use muster_proto::hooks::{Cx, Responder};
use muster_proto::machine::Env;
use muster_proto::ns;
use muster_proto::options::Domain;
use muster_proto::stanza::StanzaError;

use super::call::Call;
use super::{Command, accounts, bad, sequence};

/// Disables accounts.
pub(super) struct DisableUser;

/// Enables accounts again.
pub(super) struct EnableUser;

fn form(title: &str, instructions: &str, label: &str) -> Option<Form> {
    let form = Form::new(FormKind::Form, ns::ADMIN).title(title).instructions(instructions);
    Some(form.field(Field::new(FieldKind::JidMulti, "accountjids").label(label).required()))
}

impl<M: Responder> Command<M> for DisableUser {
    fn node(&self) -> &'static str {
        "http://jabber.org/protocol/admin#disable-user"
    }

    fn name(&self) -> &'static str {
        "Disable User"
    }

    fn form(&self, _: &Domain, _: &Env<'_>) -> Option<Form> {
        let instructions = "Fill out this form to disable a user.";
        form("Disabling a User", instructions, "The Jabber ID(s) to disable")
    }

    fn run(&self, cx: &mut Cx<'_, '_, M>, call: Call, form: &Form) -> Result<(), StanzaError> {
        let accounts = accounts::accounts_in(&call, form)?;
        if accounts.contains(cx.session.address()) {
            return Err(bad("bad-payload").text("You cannot disable the account that you are using."));
        }
        sequence::run(Operation::SetEnabled(false), accounts, "The accounts were disabled.", call, cx.out);
        Ok(())
    }
}

impl<M: Responder> Command<M> for EnableUser {
    fn node(&self) -> &'static str {
        "http://jabber.org/protocol/admin#reenable-user"
    }

    fn name(&self) -> &'static str {
        "Re-Enable User"
    }

    fn form(&self, _: &Domain, _: &Env<'_>) -> Option<Form> {
        let instructions = "Fill out this form to re-enable a user.";
        form("Re-enabling a User", instructions, "The Jabber ID(s) to re-enable")
    }

    fn run(&self, cx: &mut Cx<'_, '_, M>, call: Call, form: &Form) -> Result<(), StanzaError> {
        let accounts = accounts::accounts_in(&call, form)?;
        sequence::run(Operation::SetEnabled(true), accounts, "The accounts were enabled.", call, cx.out);
        Ok(())
    }
}
