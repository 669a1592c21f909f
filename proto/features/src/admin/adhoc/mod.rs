//! Ad-Hoc Commands (XEP-0050): each command has one form, is filled in once, and checks the
//! requester's permission.
//!
//! A client that is asked for a form gets a session id. Only this client can use it, and only once.

mod accounts;
mod call;
mod disabling;
pub mod inspection;
mod invitations;
mod notices;
mod online;
mod reports;
mod sequence;
mod settings;
mod user_info;

use std::collections::BTreeSet;

use muster_proto::audit;
use muster_proto::authorization::{Principal, Requester, Scope, Target};
use muster_proto::domains::DomainRef;
use muster_proto::form::{Field, FieldKind, Form, FormKind};
use muster_proto::handler;
use muster_proto::hooks::{AddressKind, Cx, Feature, Hooks, IqAnswer, Responder, Spec};
use muster_proto::machine::Env;
use muster_proto::ns;
use muster_proto::options::Domain;
use muster_proto::sasl::device_passwords;
use muster_proto::stanza::{Condition, IqType, Stanza, StanzaError};

use self::call::{Call, OpenCommands};
use crate::is_own;

/// A command that the server offers. It runs at the session of a local requester, and at the
/// host for all others.
trait Command<M: Responder> {
    /// Whether this account may run the command at that domain. By default, only
    /// administrators may.
    fn is_allowed_for(&self, account: &Requester, domain: &Domain, env: &Env<'_>) -> bool {
        env.options.administers(account, &domain.name)
    }

    /// The scope that the requester needs for each account that the form names.
    fn scope(&self) -> Scope {
        Scope::Accounts
    }

    /// The form to fill in, for the command with this name. `None`: the command runs at once.
    fn form(&self, name: &str, domain: &Domain, env: &Env<'_>) -> Option<Form>;

    /// Runs the command, which answers through `call`.
    ///
    /// # Errors
    /// The form is invalid. The requester may try again.
    fn run(&self, cx: &mut Cx<'_, '_, M>, call: Call, form: &Form) -> Result<(), StanzaError>;
}

/// A command with its node and its name.
pub struct ListedCommand<M: Responder> {
    /// The node of the command in service discovery.
    pub node: &'static str,
    /// The name that clients show.
    pub name: &'static str,
    command: &'static dyn Command<M>,
}

/// Lists a command of XEP-0133.
macro_rules! admin {
    ($node:literal, $name:literal, $command:expr) => {
        ListedCommand {
            node: concat!("http://jabber.org/protocol/admin#", $node),
            name: $name,
            command: &$command,
        }
    };
}

/// Every command, in the order in which they are listed.
fn commands<M: Responder>() -> Vec<ListedCommand<M>> {
    vec![
        admin!("add-user", "Add User", accounts::AddUser),
        admin!("delete-user", "Delete User", accounts::DeleteUser),
        admin!("disable-user", "Disable User", disabling::DisableUser),
        admin!("reenable-user", "Re-Enable User", disabling::EnableUser),
        admin!(
            "change-user-password",
            "Change User Password",
            accounts::ChangePassword
        ),
        admin!("end-user-session", "End User Session", accounts::EndSession),
        admin!(
            "get-registered-users-num",
            "Get Number of Registered Users",
            reports::REGISTERED_COUNT
        ),
        admin!(
            "get-registered-users-list",
            "Get List of Registered Users",
            reports::REGISTERED_LIST
        ),
        admin!(
            "get-disabled-users-num",
            "Get Number of Disabled Users",
            reports::DISABLED_COUNT
        ),
        admin!(
            "get-disabled-users-list",
            "Get List of Disabled Users",
            reports::DISABLED_LIST
        ),
        admin!(
            "get-online-users-num",
            "Get Number of Online Users",
            online::ONLINE_COUNT
        ),
        admin!(
            "get-online-users-list",
            "Get List of Online Users",
            online::ONLINE_LIST
        ),
        admin!(
            "get-active-users-num",
            "Get Number of Active Users",
            online::ACTIVE_COUNT
        ),
        admin!(
            "get-active-users",
            "Get List of Active Users",
            online::ACTIVE_LIST
        ),
        admin!(
            "get-idle-users-num",
            "Get Number of Idle Users",
            online::IDLE_COUNT
        ),
        admin!(
            "get-idle-users",
            "Get List of Idle Users",
            online::IDLE_LIST
        ),
        admin!("user-stats", "Get User Statistics", user_info::Statistics),
        admin!(
            "get-user-lastlogin",
            "Get User Last Login Time",
            user_info::LastLogin
        ),
        admin!("get-user-roster", "Get User Roster", reports::ShowRoster),
        admin!(
            "announce",
            "Send Announcement to Online Users",
            notices::Announce
        ),
        admin!("set-motd", "Set Message of the Day", notices::SET_MOTD),
        admin!("edit-motd", "Edit Message of the Day", notices::EDIT_MOTD),
        admin!(
            "delete-motd",
            "Delete Message of the Day",
            notices::DELETE_MOTD
        ),
        admin!("set-welcome", "Set Welcome Message", notices::SET_WELCOME),
        admin!(
            "delete-welcome",
            "Delete Welcome Message",
            notices::DELETE_WELCOME
        ),
        admin!("edit-blacklist", "Edit Blacklist", settings::BLACKLIST),
        admin!("edit-whitelist", "Edit Whitelist", settings::WHITELIST),
        admin!("edit-admin", "Edit Admin List", settings::ADMINS),
        ListedCommand {
            node: "urn:xmpp:invite#invite",
            name: "Invite a User",
            command: &invitations::Invite,
        },
        ListedCommand {
            node: invitations::CREATE_ACCOUNT,
            name: "Invite a User to Create an Account",
            command: &invitations::CreateAccount,
        },
    ]
}

/// Commands that would end all nodes at once (XEP-0133 §4.30, §4.31).
const SHUTDOWN_COMMANDS: [&str; 2] = [
    "http://jabber.org/protocol/admin#restart",
    "http://jabber.org/protocol/admin#shutdown",
];

/// The number of addresses in one line of the audit log. A larger change has several lines.
const SUBJECTS_PER_LINE: usize = 100;
/// The fields that name the accounts on which a command acts.
const ACCOUNT_FIELDS: [&str; 2] = ["accountjid", "accountjids"];
/// Further fields for the audit log.
const AUDITED_FIELDS: [&str; 4] = ["adminjids", "blacklistjids", "whitelistjids", "username"];

/// XEP-0050.
pub struct AdHoc;

/// XEP-0133: its commands are in `commands`.
pub struct Administration;

impl Feature for AdHoc {
    fn spec(&self) -> Spec {
        Spec {
            name: "XEP-0050",
            version: "1.3.0",
            title: "Ad-Hoc Commands",
        }
    }

    fn register(&self, hooks: &mut Hooks) {
        hooks.announce(AddressKind::Host, &[ns::COMMANDS]);
        hooks.state::<OpenCommands>();
        let answer = handler!(|cx, iq| execute(cx, iq).map(|()| IqAnswer::Deferred).into());
        hooks.host_iq(
            AddressKind::Host,
            IqType::Set,
            ns::COMMANDS,
            "command",
            answer,
        );
        // Some clients look for the commands at the administrator's own address.
        hooks.iq_set(AddressKind::Account, ns::COMMANDS, "command", |cx, iq| {
            if is_own(cx, iq) {
                execute(cx, iq).map(|()| IqAnswer::Deferred).into()
            } else {
                IqAnswer::Error(Condition::ServiceUnavailable.into())
            }
        });
    }
}

impl Feature for Administration {
    fn spec(&self) -> Spec {
        Spec {
            name: "XEP-0133",
            version: "1.3.1",
            title: "Service Administration",
        }
    }

    fn register(&self, hooks: &mut Hooks) {
        hooks.iq_get(
            AddressKind::Account,
            ns::ACCOUNT,
            "account",
            user_info::answer,
        );
        super::notices::register(hooks);
        inspection::register(hooks);
    }
}

/// The domain that the stanza is sent to, and the account that sends it.
fn domain_and_requester(
    cx: &Cx<'_, '_, impl Responder>,
    iq: &Stanza,
) -> Option<(DomainRef, Requester)> {
    let domain = cx.step.options.domain(iq.to.as_ref()?.domain().as_str())?;
    let account = Requester::of(iq.from.as_ref()?);
    cx.session
        .account()
        .is_none_or(|session| !session.anonymous)
        .then_some((domain, account))
}

/// The commands that the sender may run.
pub fn commands_for<M: Responder>(
    cx: &Cx<'_, '_, M>,
    iq: &Stanza,
) -> impl Iterator<Item = ListedCommand<M>> {
    let asked = domain_and_requester(cx, iq);
    let env = &cx.step.env;
    let may = move |listed: &ListedCommand<M>| {
        asked
            .as_ref()
            .is_some_and(|(domain, account)| listed.command.is_allowed_for(account, domain, env))
    };
    commands().into_iter().filter(may)
}

/// The command of this node.
///
/// # Errors
/// `item-not-found` if there is none; `forbidden` if the sender may not run it.
pub fn find<M: Responder>(
    cx: &Cx<'_, '_, M>,
    iq: &Stanza,
    node: &str,
) -> Result<ListedCommand<M>, StanzaError> {
    if SHUTDOWN_COMMANDS.contains(&node) {
        let text = "Nodes are restarted and stopped one after the other, so that users notice nothing: see `muster node drain`.";
        return Err(Condition::FeatureNotImplemented.text(text));
    }
    let listed = commands::<M>()
        .into_iter()
        .find(|listed| listed.node == node)
        .ok_or(Condition::ItemNotFound)?;
    let (domain, account) = domain_and_requester(cx, iq).ok_or(Condition::Forbidden)?;
    match listed.command.is_allowed_for(&account, &domain, cx.step) {
        true => Ok(listed),
        false if device_passwords::is_session(iq.from.as_ref()) => Err(Condition::Forbidden
            .text("A device password, or a login through a branch, has no administrative rights.")),
        false => Err(Condition::Forbidden.into()),
    }
}

/// An empty form of XEP-0133.
fn form(title: &str, instructions: &str) -> Form {
    Form::new(FormKind::Form, ns::ADMIN)
        .title(title)
        .instructions(instructions)
}

/// The required field for a list of accounts.
fn accounts_field(label: &str) -> Field {
    Field::new(FieldKind::JidMulti, "accountjids")
        .label(label)
        .required()
}

/// `bad-request` with a condition of XEP-0050 §4.4.
fn bad_request(detail: &str) -> StanzaError {
    StanzaError::from(Condition::BadRequest).detail(detail, ns::COMMANDS)
}

/// Refuses a form that names an account with more rights than the requester has. The command itself
/// refuses malformed addresses and those of other domains.
fn authorize(
    requester: &Requester,
    scope: Scope,
    call: &Call,
    form: &Form,
    env: &Env<'_>,
) -> Result<(), StanzaError> {
    let named = ACCOUNT_FIELDS
        .into_iter()
        .flat_map(|var| form.jids(var).ok().flatten().unwrap_or_default());
    for account in named.filter_map(|jid| call.account(&jid).ok()) {
        let principal = Principal::Client(requester);
        let target = Target::Address(&account);
        if !env.options.allows(principal, scope, target) {
            let text = env.options.site_limit(principal, scope, target).unwrap_or_else(|| {
                format!("{account} has more rights than you. Please ask an administrator of the cluster.")
            });
            return Err(Condition::Forbidden.text(text));
        }
    }
    Ok(())
}

/// Writes the audit log of a command. `forms` are the offered and the submitted form, so the log
/// also names the entries that a list loses.
fn write_audit(
    requester: &Requester,
    command: &str,
    domain: &str,
    forms: &[&Form],
    refused: bool,
    env: &Env<'_>,
) {
    let requester = &requester.account;
    let vars = ACCOUNT_FIELDS.into_iter().chain(AUDITED_FIELDS);
    let fields = vars.flat_map(|var| forms.iter().filter_map(move |form| form.get(var)));
    let named: BTreeSet<_> = fields
        .flat_map(|field| &field.values)
        .map(String::as_str)
        .collect();
    let named = if named.is_empty() {
        vec![""]
    } else {
        Vec::from_iter(named)
    };
    for accounts in named.chunks(SUBJECTS_PER_LINE).map(|line| line.join(" ")) {
        audit!(env.options, None, audit::MAIN_LOGIN, %requester, command, domain, accounts, refused, "administration");
    }
}

fn execute<M: Responder>(cx: &mut Cx<'_, '_, M>, iq: &Stanza) -> Result<(), StanzaError> {
    let command_element = iq
        .child("command", ns::COMMANDS)
        .ok_or(Condition::BadRequest)?;
    let node = command_element.attr("node").ok_or(Condition::BadRequest)?;
    let ListedCommand {
        node,
        name,
        command,
    } = find(cx, iq, node)?;
    let (domain, requester) = domain_and_requester(cx, iq).ok_or(Condition::Forbidden)?;
    let session = command_element
        .attr("sessionid")
        .filter(|id| !id.is_empty());
    let call = match session {
        None => Call::begin(cx.step, iq, node, &domain.name),
        Some(id) => Call::resume(cx, iq, node, &domain.name, id)?,
    };
    let is_new = session.is_none();
    match command_element.attr("action").unwrap_or("execute") {
        "cancel" if is_new => return Err(bad_request("bad-sessionid")),
        "cancel" => {
            call.cancel(cx.step);
            if let Some(id) = session {
                call::end(cx, id);
            }
            return Ok(());
        }
        // There is one form, which "execute" completes.
        "execute" | "complete" | "next" => {}
        "prev" => return Err(bad_request("bad-action")),
        _ => return Err(bad_request("malformed-action")),
    }
    let submitted = Form::inside(&command_element).map_err(|_| bad_request("bad-payload"))?;
    let run = |cx: &mut Cx<'_, '_, M>, call: Call, offered: &Form, form: &Form| {
        let is_admin = cx.step.options.administers(&requester, &domain.name);
        let done = authorize(&requester, command.scope(), &call, form, cx.step)
            .and_then(|()| command.run(cx, call, form));
        if is_admin {
            write_audit(
                &requester,
                name,
                &domain.name,
                &[offered, form],
                done.is_err(),
                cx.step,
            );
        }
        done
    };
    match (command.form(name, &domain, cx.step), submitted) {
        (None, _) => {
            let empty = Form::new(FormKind::Submit, ns::ADMIN);
            run(cx, call, &empty, &empty)
        }
        (Some(form), None) if is_new => {
            call.send_form(&form, cx);
            Ok(())
        }
        (Some(_), None) => Err(bad_request("bad-payload")),
        // The form has the wrong type. A form without a type is accepted (XEP-0068 §3.1).
        (Some(asked), Some(form))
            if form
                .form_type()
                .is_some_and(|it| Some(it) != asked.form_type()) =>
        {
            Err(bad_request("bad-payload"))
        }
        (Some(offered), Some(form)) => {
            run(cx, call, &offered, &form)?;
            if let Some(id) = session {
                call::end(cx, id);
            }
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests;
