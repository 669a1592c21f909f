//! Commands that report on stored accounts (XEP-0133 §4.8, §4.13, §4.14, §4.18, §4.19).

use minidom::Element;
use muster_proto::accounts::{AccountQuery, Selection};
use muster_proto::authorization::Scope;
use muster_proto::form::{Field, FieldKind, Form, FormKind};
use muster_proto::hooks::{Cx, Responder};
use muster_proto::machine::{Env, Read};
use muster_proto::ns;
use muster_proto::options::Domain;
use muster_proto::runtime_settings::LIST_MAX;
use muster_proto::session::{Item, roster};
use muster_proto::stanza::StanzaError;
use muster_proto::store::{FieldRange, Key, Query, Reply, StoreError, collection};
use muster_proto::xml::{Build, el};

use super::call::Call;
use super::{Command, accounts, accounts_field, bad_request, form};

/// Counts or lists the stored accounts of the domain.
pub(super) struct StoredAccounts {
    node: &'static str,
    name: &'static str,
    selection: Selection,
    lists: bool,
    var: &'static str,
    label: &'static str,
}

macro_rules! stored {
    ($($name:ident $node:literal $title:literal $selection:ident $lists:literal $var:literal $label:literal;)*) => {
        $(pub(super) static $name: StoredAccounts = StoredAccounts {
            node: concat!("http://jabber.org/protocol/admin#", $node),
            name: $title,
            selection: Selection::$selection,
            lists: $lists,
            var: $var,
            label: $label,
        };)*
    };
}

// §4.13, §4.14, §4.18, §4.19.
stored! {
    REGISTERED_COUNT "get-registered-users-num" "Get Number of Registered Users" All false
        "registeredusersnum" "The number of registered users";
    DISABLED_COUNT "get-disabled-users-num" "Get Number of Disabled Users" Disabled false
        "disabledusersnum" "The number of disabled users";
    REGISTERED_LIST "get-registered-users-list" "Get List of Registered Users" All true
        "registereduserjids" "The list of all users";
    DISABLED_LIST "get-disabled-users-list" "Get List of Disabled Users" Disabled true
        "disableduserjids" "The list of all disabled users";
}

/// Shows a roster.
pub(super) struct ShowRoster;

/// The form that asks for the maximum length of a list.
pub(super) fn list_form(title: &str) -> Form {
    let options = ["25", "50", "100", "200", "500", "1000"].map(|number| (number, number));
    let number = Field::choice("max_items", &options).label("Maximum number of items to show").value("100");
    form(title, "Fill out this form to request the list.").field(number)
}

/// The number of items that the submitted form asks for. It is limited, because the list is sent as one stanza.
pub(super) fn max_items(form: &Form) -> Result<usize, StanzaError> {
    let Some(number) = form.filled("max_items").filter(|it| *it != "none") else {
        return Ok(LIST_MAX);
    };
    Ok(LIST_MAX
        .min(number.parse().map_err(|_| bad_request("bad-payload").text("max_items is not a number"))?))
}

fn result() -> Form {
    Form::new(FormKind::Result, ns::ADMIN)
}

/// Queries the stores of the sites, and completes the command with the result of `show`. `show` returns `None` for an unexpected type of reply.
fn report(
    cx: &mut Cx<'_, '_, impl Responder>,
    call: Call,
    query: impl Into<Read>,
    show: impl FnOnce(Reply) -> Option<Element> + Send + 'static,
) {
    let read: Read = query.into();
    cx.step.gather(read, cx.step.options, move |_, gathered, step| {
        let unexpected = || StoreError::Failed("unexpected type of reply".into());
        match gathered.and_then(|all| Ok((show(all.reply).ok_or_else(unexpected)?, all.unanswered))) {
            Ok((result, unanswered)) => call.report_of_sites(result, &unanswered, step),
            Err(error) => call.store_failed(&error, step),
        }
    });
}

impl<M: Responder> Command<M> for StoredAccounts {
    fn node(&self) -> &'static str {
        self.node
    }

    fn name(&self) -> &'static str {
        self.name
    }

    fn form(&self, _: &Domain, _: &Env<'_>) -> Option<Form> {
        self.lists.then(|| list_form(self.name))
    }

    fn run(&self, cx: &mut Cx<'_, '_, M>, call: Call, form: &Form) -> Result<(), StanzaError> {
        let domain = call.domain().to_owned();
        let names = FieldRange { limit: max_items(form)?, ..FieldRange::default() };
        let (field, query) = match self.lists {
            true => (
                Field::new(FieldKind::TextMulti, self.var),
                AccountQuery::List(domain, self.selection, names),
            ),
            false => (Field::text(self.var), AccountQuery::Count(domain, self.selection)),
        };
        let field = field.label(self.label);
        report(cx, call, query, move |reply| {
            let field = match reply {
                Reply::Count(count) => field.value(count.to_string()),
                Reply::Map(accounts) => field.values(accounts.into_iter().map(|(jid, _)| jid)),
                _ => return None,
            };
            Some(result().field(field).to_element())
        });
        Ok(())
    }
}

impl<M: Responder> Command<M> for ShowRoster {
    fn node(&self) -> &'static str {
        "http://jabber.org/protocol/admin#get-user-roster"
    }

    fn name(&self) -> &'static str {
        "Get User Roster"
    }

    fn scope(&self) -> Scope {
        Scope::Read
    }

    fn form(&self, _: &Domain, _: &Env<'_>) -> Option<Form> {
        let form =
            form("Getting a User's Roster", "Fill out this form to get a user's roster: one at a time.");
        Some(form.field(accounts_field("The Jabber ID for which to retrieve the roster")))
    }

    fn run(&self, cx: &mut Cx<'_, '_, M>, call: Call, form: &Form) -> Result<(), StanzaError> {
        let accounts = accounts::accounts_in(&call, form)?;
        let [account] = &accounts[..] else {
            return Err(bad_request("bad-payload").text("One roster at a time."));
        };
        let (roster, account) = (Key::new(collection::ROSTER, account.as_str()), account.clone());
        call.require_reachable(&account, cx.step)?;
        let lists = cx.step.options.groups.visible(&account, cx.step.options);
        report(cx, call, Query::Map(roster), move |reply| {
            let Reply::Map(fields) = reply else { return None };
            let fields = roster::with_shared_contacts(fields, &account, lists);
            let items = fields.iter().filter_map(|(jid, json)| item(jid, json));
            let field = Field::new(FieldKind::JidMulti, "accountjids").value(account.as_str());
            let query = el("query", ns::ROSTER).children_of(items);
            Some(result().field(field).to_element().child(query))
        });
        Ok(())
    }
}

/// A roster item as RFC 6121 §2.1.2 writes it; `None` if it cannot be read.
fn item(jid: &str, json: &[u8]) -> Option<Element> {
    let item: Item = serde_json::from_slice(json).ok()?;
    let subscription = match (item.to, item.from) {
        (true, true) => "both",
        (true, false) => "to",
        (false, true) => "from",
        (false, false) => "none",
    };
    let element = el("item", ns::ROSTER)
        .with("jid", jid)
        .with_some("name", item.name)
        .with("subscription", subscription)
        .with_some("ask", item.ask.then_some("subscribe"));
    Some(element.children_of(item.groups.into_iter().map(|group| el("group", ns::ROSTER).text_of(group))))
}
