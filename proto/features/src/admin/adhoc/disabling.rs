//! Commands that disable accounts and enable them again (XEP-0133 §4.3, §4.4). A disabled account
//! keeps its data, but no client can log in to it.

use muster_proto::accounts::Operation;
use muster_proto::form::Form;
use muster_proto::hooks::{Cx, Responder};
use muster_proto::machine::Env;
use muster_proto::options::Domain;
use muster_proto::stanza::StanzaError;

use super::call::Call;
use super::{Command, accounts, accounts_field, bad_request, form, sequence};

/// Disables accounts.
pub(super) struct DisableUser;

/// Enables accounts again.
pub(super) struct EnableUser;

impl<M: Responder> Command<M> for DisableUser {
    fn form(&self, _: &str, _: &Domain, _: &Env<'_>) -> Option<Form> {
        let form = form("Disabling a User", "Fill out this form to disable a user.");
        Some(form.field(accounts_field("The Jabber ID(s) to disable")))
    }

    fn run(&self, cx: &mut Cx<'_, '_, M>, call: Call, form: &Form) -> Result<(), StanzaError> {
        let accounts = accounts::accounts_in(&call, form)?;
        if accounts.contains(cx.session.address()) {
            return Err(bad_request("bad-payload")
                .text("You cannot disable the account that you are using."));
        }
        sequence::run(
            Operation::Disable(None),
            accounts,
            "The accounts were disabled.",
            call,
            cx.step,
        );
        Ok(())
    }
}

impl<M: Responder> Command<M> for EnableUser {
    fn form(&self, _: &str, _: &Domain, _: &Env<'_>) -> Option<Form> {
        let form = form(
            "Re-enabling a User",
            "Fill out this form to re-enable a user.",
        );
        Some(form.field(accounts_field("The Jabber ID(s) to re-enable")))
    }

    fn run(&self, cx: &mut Cx<'_, '_, M>, call: Call, form: &Form) -> Result<(), StanzaError> {
        let accounts = accounts::accounts_in(&call, form)?;
        sequence::run(
            Operation::Enable,
            accounts,
            "The accounts were enabled.",
            call,
            cx.step,
        );
        Ok(())
    }
}
