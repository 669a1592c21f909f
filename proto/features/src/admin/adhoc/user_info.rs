//! Commands that report on accounts in use (XEP-0133 §4.9, §4.10). They ask the
//! session of each account.

use jid::BareJid;
use minidom::Element;
use muster_proto::authorization::Scope;
use muster_proto::datetime;
use muster_proto::form::{Field, FieldKind, Form, FormKind};
use muster_proto::hooks::{Cx, IqAnswer, Responder};
use muster_proto::machine::{Env, Step};
use muster_proto::ns;
use muster_proto::options::Domain;
use muster_proto::session::offline::OFFLINE;
use muster_proto::session::roster::ROSTER;
use muster_proto::stanza::{Condition, IqType, Kind, Stanza, StanzaError};
use muster_proto::xml::{Build, el};

use super::call::Call;
use super::{Command, accounts, bad_request, form};
use crate::account::last_activity;

/// The maximum number of accounts in one request for last logins.
const ACCOUNTS_MAX: usize = 25;

/// Reports the last login of accounts.
pub(super) struct LastLogin;

/// Reports the statistics of one account.
pub(super) struct Statistics;

/// Reports the last login and the clients of an account (see [`ns::ACCOUNT`]). The request
/// comes from the session of a local administrator, or from the host on behalf of an
/// administrator at another server.
pub(super) fn answer(cx: &mut Cx<'_, '_>, iq: &Stanza) -> IqAnswer {
    let options = cx.step.options;
    let domain = cx.session.address.domain().as_str();
    let may_ask = |from: &jid::Jid| {
        options.is_host_address(from)
            || (from.is_bare() && options.is_administrator(&from.to_bare(), domain))
    };
    if !iq.from.as_ref().is_some_and(may_ask) {
        return IqAnswer::Error(Condition::ServiceUnavailable.into());
    }
    if !cx.session.exists {
        return IqAnswer::Error(Condition::ItemNotFound.into());
    }
    let clients = cx.session.resources.iter();
    let clients =
        clients.map(|client| el("client", ns::ACCOUNT).text_of(client.jid.resource().as_str()));
    let at = last_activity::last_login(cx.session).map(datetime::stamp);
    IqAnswer::Result(Some(
        el("account", ns::ACCOUNT)
            .with_some("log-in", at)
            .children_of(clients),
    ))
}

/// The answer of an account.
struct AccountReport {
    last_login: Option<String>,
    clients: Vec<String>,
}

/// Asks an account, and continues with the answer. `None`: the account does not exist,
/// or does not answer.
fn query_account<M: Responder>(
    account: &BareJid,
    session: &mut M,
    step: &mut Step<'_, M>,
    then: impl FnOnce(Option<AccountReport>, &mut M, &mut Step<'_, M>) + Send + 'static,
) {
    let request = Element::bare("account", ns::ACCOUNT);
    session.request(
        IqType::Get,
        account.clone().into(),
        &request,
        step,
        |session, answer, step| {
            let account = answer.and_then(|answer| answer.child("account", ns::ACCOUNT));
            // An error repeats the request, which looks like an empty report.
            let account = account
                .filter(|_| answer.is_some_and(|answer| answer.kind == Kind::Iq(IqType::Result)));
            let info = account.map(|account| AccountReport {
                last_login: account.attr("log-in").map(ToOwned::to_owned),
                clients: account.children().map(Element::text).collect(),
            });
            then(info, session, step);
        },
    );
}

/// Offers both names for the account. XEP-0133 and ejabberd differ, and clients fill in only a
/// field that they know and that the form has.
fn with_account_fields(form: Form) -> Form {
    form.field(Field::new(FieldKind::JidSingle, "accountjid").label("The Jabber ID"))
        .field(Field::new(FieldKind::JidMulti, "accountjids").label("Or enter it here"))
}

impl<M: Responder> Command<M> for LastLogin {
    fn scope(&self) -> Scope {
        Scope::Read
    }

    fn form(&self, _: &str, _: &Domain, _: &Env<'_>) -> Option<Form> {
        let form = form(
            "Getting a User's Last Login Time",
            "Fill out this form to get a user's last login time.",
        );
        Some(with_account_fields(form))
    }

    fn run(&self, cx: &mut Cx<'_, '_, M>, call: Call, form: &Form) -> Result<(), StanzaError> {
        let accounts = accounts::accounts_in(&call, form)?;
        if accounts.len() > ACCOUNTS_MAX {
            return Err(
                bad_request("bad-payload").text(format!("{ACCOUNTS_MAX} accounts at a time."))
            );
        }
        accounts
            .iter()
            .try_for_each(|account| call.require_reachable(account, cx.step))?;
        let found = CollectedReports {
            remaining: accounts,
            accounts: vec![],
            times: vec![],
            call,
        };
        found.query_next(cx.session, cx.step);
        Ok(())
    }
}

/// The accounts that are still to be asked, and the reports of the others.
struct CollectedReports {
    remaining: Vec<BareJid>,
    accounts: Vec<String>,
    times: Vec<String>,
    call: Call,
}

impl CollectedReports {
    fn query_next<M: Responder>(mut self, session: &mut M, step: &mut Step<'_, M>) {
        let Some(account) = self.remaining.pop() else {
            let field =
                |var, values: Vec<String>| Field::new(FieldKind::TextMulti, var).values(values);
            let result = Form::new(FormKind::Result, ns::ADMIN);
            let result = result
                .field(field("accountjids", self.accounts))
                .field(field("lastlogin", self.times));
            return self.call.report(result.to_element(), step);
        };
        query_account(
            &account.clone(),
            session,
            step,
            move |info, session, step| {
                let Some(info) = info else {
                    return self.call.fail(&format!("{account} does not exist."), step);
                };
                self.accounts.push(account.to_string());
                self.times
                    .push(info.last_login.unwrap_or_else(|| "never".to_owned()));
                self.query_next(session, step);
            },
        );
    }
}

impl<M: Responder> Command<M> for Statistics {
    fn scope(&self) -> Scope {
        Scope::Read
    }

    fn form(&self, _: &str, _: &Domain, _: &Env<'_>) -> Option<Form> {
        let form = form(
            "Getting User Statistics",
            "Fill out this form to gather user statistics.",
        );
        Some(with_account_fields(form))
    }

    fn run(&self, cx: &mut Cx<'_, '_, M>, call: Call, form: &Form) -> Result<(), StanzaError> {
        let mut named = accounts::accounts_in(&call, form)?;
        let account = named.pop().filter(|_| named.is_empty());
        let account = account
            .ok_or_else(|| bad_request("bad-payload").text("Please name exactly one account."))?;
        call.require_reachable(&account, cx.step)?;
        let contacts = ROSTER.count(&account);
        let waiting = OFFLINE.count(&account);
        query_account(
            &account.clone(),
            cx.session,
            cx.step,
            move |info, _, step| {
                let Some(info) = info else {
                    return call.fail(&format!("{account} does not exist."), step);
                };
                step.gather(contacts, move |_, contacts, step| {
                    step.gather(waiting, move |_, waiting, step| {
                        match (contacts.map(|it| it.reply), waiting.map(|it| it.reply)) {
                            (Ok(contacts), Ok(waiting)) => {
                                call.report(report(contacts, waiting, info), step);
                            }
                            (Err(error), _) | (_, Err(error)) => call.store_failed(&error, step),
                        }
                    });
                });
            },
        );
        Ok(())
    }
}

fn report(contacts: u64, waiting: u64, info: AccountReport) -> Element {
    let number = |var, label, number: u64| Field::text(var).label(label).value(number.to_string());
    let clients =
        Field::new(FieldKind::TextMulti, "onlineresources").label("Clients that are online");
    let last_login = Field::text("lastlogin")
        .label("Last login")
        .values(info.last_login);
    Form::new(FormKind::Result, ns::ADMIN)
        .field(number("rostersize", "The number of contacts", contacts))
        .field(number(
            "offlinemessages",
            "The number of offline messages",
            waiting,
        ))
        .field(clients.values(info.clients))
        .field(last_login)
        .to_element()
}
