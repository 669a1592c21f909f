//! Commands that change accounts (XEP-0133 §4.1, §4.2, §4.5, §4.7).

use jid::{BareJid, Jid};
use muster_proto::accounts::{AccountQuery, Operation, registration};
use muster_proto::form::{Field, FieldKind, Form};
use muster_proto::hooks::{Cx, Responder};
use muster_proto::machine::{Effect, Env, Order};
use muster_proto::options::Domain;
use muster_proto::stanza::StanzaError;

use super::call::Call;
use super::{ACCOUNT_FIELDS, Command, accounts_field, bad_request, form, sequence};

/// Creates an account.
pub(super) struct AddUser;

/// Removes accounts.
pub(super) struct DeleteUser;

/// Gives an account another password.
pub(super) struct ChangePassword;

/// Ends the streams of accounts.
pub(super) struct EndSession;

fn one_account(label: &str) -> Field {
    Field::new(FieldKind::JidSingle, "accountjid")
        .label(label)
        .required()
}

fn password_field(var: &str, label: &str) -> Field {
    Field::new(FieldKind::TextPrivate, var)
        .label(label)
        .required()
}

/// The one account that a form names.
pub(super) fn account_in(call: &Call, form: &Form) -> Result<BareJid, StanzaError> {
    let jids = form
        .jids("accountjid")
        .map_err(|_| bad_request("bad-payload"))?
        .unwrap_or_default();
    let [jid] = &jids[..] else {
        return Err(bad_request("bad-payload").text("accountjid is missing"));
    };
    call.account(jid)
}

/// The addresses that a form names: at least one.
fn jids_in(form: &Form) -> Result<Vec<Jid>, StanzaError> {
    let mut jids = Vec::new();
    for var in ACCOUNT_FIELDS {
        let named = form.jids(var).map_err(|_| bad_request("bad-payload"))?;
        jids.extend(named.unwrap_or_default());
    }

    if jids.is_empty() {
        Err(bad_request("bad-payload").text("accountjids is missing"))
    } else {
        Ok(jids)
    }
}

/// The accounts that a form names: at least one.
pub(super) fn accounts_in(call: &Call, form: &Form) -> Result<Vec<BareJid>, StanzaError> {
    let jids = jids_in(form)?;
    let mut accounts = jids
        .iter()
        .map(|jid| call.account(jid))
        .collect::<Result<Vec<_>, _>>()?;
    accounts.sort();
    accounts.dedup();
    Ok(accounts)
}

/// The password in a form. If the form has `password-verify`, both values must be equal.
fn password_in(form: &Form) -> Result<Box<str>, StanzaError> {
    let password = form.filled("password");
    let password =
        password.ok_or_else(|| bad_request("bad-payload").text("password is missing"))?;
    if form
        .value("password-verify")
        .is_some_and(|again| again != password)
    {
        return Err(bad_request("bad-payload").text("The passwords differ."));
    }
    registration::check(password, 1)?;
    Ok(password.into())
}

impl<M: Responder> Command<M> for AddUser {
    fn form(&self, _: &str, _: &Domain, _: &Env<'_>) -> Option<Form> {
        let form = form("Adding a User", "Fill out this form to add a user.");
        Some(
            form.field(one_account("The Jabber ID for the account to be added"))
                .field(password_field("password", "The password for this account"))
                .field(password_field("password-verify", "Retype password")),
        )
    }

    fn run(&self, cx: &mut Cx<'_, '_, M>, call: Call, form: &Form) -> Result<(), StanzaError> {
        let address = account_in(&call, form)?;
        let password = password_in(form)?;
        // After a failover, only this query tells an older account from the one that the former
        // owner has created.
        cx.step.query(
            AccountQuery::exists(&address),
            move |_, exists, step| match exists {
                Err(error) => call.store_failed(&error, step),
                Ok(true) if !step.is_repeating() => {
                    call.fail(&format!("{address} exists already."), step)
                }
                Ok(_) => step.derive_keys(password, move |_, credentials, step| {
                    let operation = Operation::Create(Box::new(credentials));
                    sequence::run(
                        operation,
                        vec![address],
                        "The account was added.",
                        call,
                        step,
                    );
                }),
            },
        );
        Ok(())
    }
}

impl<M: Responder> Command<M> for DeleteUser {
    fn form(&self, _: &str, _: &Domain, _: &Env<'_>) -> Option<Form> {
        let form = form("Deleting a User", "Fill out this form to delete a user.");
        Some(form.field(accounts_field("The Jabber ID(s) to delete")))
    }

    fn run(&self, cx: &mut Cx<'_, '_, M>, call: Call, form: &Form) -> Result<(), StanzaError> {
        let accounts = accounts_in(&call, form)?;
        if accounts.contains(cx.session.address()) {
            let text = "You cannot delete the account that you are using; your client can cancel its registration.";
            return Err(bad_request("bad-payload").text(text));
        }
        sequence::run(
            Operation::Remove,
            accounts,
            "The accounts were deleted.",
            call,
            cx.step,
        );
        Ok(())
    }
}

impl<M: Responder> Command<M> for ChangePassword {
    fn form(&self, _: &str, _: &Domain, _: &Env<'_>) -> Option<Form> {
        let form = form(
            "Changing a User Password",
            "Fill out this form to change a user's password.",
        );
        Some(
            form.field(one_account("The Jabber ID for this account"))
                .field(password_field("password", "The password for this account")),
        )
    }

    fn run(&self, cx: &mut Cx<'_, '_, M>, call: Call, form: &Form) -> Result<(), StanzaError> {
        let address = account_in(&call, form)?;
        let password = password_in(form)?;
        let sid = cx.sid;
        cx.step
            .derive_keys(password, move |session, credentials, step| {
                if sid
                    .zip(session.account())
                    .is_some_and(|(sid, session)| session.resources.get(sid).is_none())
                {
                    return call.fail("Your session has ended. Please log in again.", step);
                }
                let by = sid.filter(|_| *session.address() == address);
                let operation = Operation::SetPassword {
                    new: Box::new(credentials),
                    by,
                    expected: None,
                };
                sequence::run(
                    operation,
                    vec![address],
                    "The password was changed.",
                    call,
                    step,
                );
            });
        Ok(())
    }
}

impl<M: Responder> Command<M> for EndSession {
    fn form(&self, _: &str, _: &Domain, _: &Env<'_>) -> Option<Form> {
        let form = form(
            "Ending a User Session",
            "Fill out this form to end a user's session.",
        );
        Some(form.field(accounts_field("The Jabber ID(s) for which to end sessions")))
    }

    fn run(&self, cx: &mut Cx<'_, '_, M>, call: Call, form: &Form) -> Result<(), StanzaError> {
        // A full JID names one session, a bare one all of that account.
        let jids = jids_in(form)?;
        let accounts = jids
            .iter()
            .map(|jid| call.account(jid))
            .collect::<Result<Vec<_>, _>>()?;
        accounts
            .iter()
            .try_for_each(|account| call.require_reachable(account, cx.step))?;
        // The response is sent first, because the requester's session may be one of those that end.
        call.complete("The sessions are being ended.", cx.step);
        for (account, jid) in accounts.into_iter().zip(jids) {
            let order = jid
                .resource()
                .map(|name| Order::EndResource(name.as_str().into()));
            cx.step
                .out
                .effects
                .push(Effect::Order(account, order.unwrap_or(Order::EndStreams)));
        }
        Ok(())
    }
}
