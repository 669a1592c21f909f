//! Commands that tell about accounts (XEP-0133 §4.8, §4.13, §4.14, §4.18, §4.19).

use minidom::Element;
use muster_proto::accounts::{AccountQuery, Selection};
use muster_proto::authorization::Scope;
use muster_proto::form::{Field, FieldKind, Form, FormKind};
use muster_proto::hooks::{Cx, Responder};
use muster_proto::machine::{Env, Read};
use muster_proto::ns;
use muster_proto::options::Domain;
use muster_proto::session::Item;
use muster_proto::stanza::StanzaError;
use muster_proto::store::{FieldRange, Key, Query, Reply, StoreError, collection};
use muster_proto::xml::{Build, el};

use super::call::Call;
use super::{Command, accounts, bad};

/// Most accounts in one list: it goes out as one stanza.
const LIST_MAX: usize = 1_000;

/// Tells how many accounts the domain has.
pub(super) struct Count {
    node: &'static str,
    name: &'static str,
    selection: Selection,
    var: &'static str,
    label: &'static str,
}

/// Lists the accounts of the domain.
pub(super) struct List {
    node: &'static str,
    name: &'static str,
    selection: Selection,
    var: &'static str,
    label: &'static str,
}

/// §4.13.
pub(super) static REGISTERED_COUNT: Count = Count {
    node: "http://jabber.org/protocol/admin#get-registered-users-num",
    name: "Get Number of Registered Users",
    selection: Selection::All,
    var: "registeredusersnum",
    label: "The number of registered users",
};

/// §4.14.
pub(super) static DISABLED_COUNT: Count = Count {
    node: "http://jabber.org/protocol/admin#get-disabled-users-num",
    name: "Get Number of Disabled Users",
    selection: Selection::Disabled,
    var: "disabledusersnum",
    label: "The number of disabled users",
};

/// §4.18.
pub(super) static REGISTERED_LIST: List = List {
    node: "http://jabber.org/protocol/admin#get-registered-users-list",
    name: "Get List of Registered Users",
    selection: Selection::All,
    var: "registereduserjids",
    label: "The list of all users",
};

/// §4.19.
pub(super) static DISABLED_LIST: List = List {
    node: "http://jabber.org/protocol/admin#get-disabled-users-list",
    name: "Get List of Disabled Users",
    selection: Selection::Disabled,
    var: "disableduserjids",
    label: "The list of all disabled users",
};

/// Shows a roster.
pub(super) struct ShowRoster;

/// Asks how many items a list may have.
pub(super) fn list_form(title: &str) -> Form {
    let options = ["25", "50", "100", "200", "500", "1000"].map(|number| (number, number));
    let number = Field::choice("max_items", &options).label("Maximum number of items to show").value("100");
    let form = Form::new(FormKind::Form, ns::ADMIN).title(title);
    form.instructions("Fill out this form to request the list.").field(number)
}

fn result() -> Form {
    Form::new(FormKind::Result, ns::ADMIN)
}

/// Completes the command with what `show` makes of the store's reply. `show` returns `None` for a reply of another shape.
fn report(
    cx: &mut Cx<'_, '_, impl Responder>,
    call: Call,
    query: impl Into<Read>,
    show: impl FnOnce(Reply) -> Option<Element> + Send + 'static,
) {
    cx.out.ask(query, move |_, reply, _, out| {
        let unexpected = || StoreError::Failed("an answer of another shape".into());
        match reply.and_then(|reply| show(reply).ok_or_else(unexpected)) {
            Ok(result) => call.report(result, out),
            Err(error) => call.away(&error, out),
        }
    });
}

impl<M: Responder> Command<M> for Count {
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
        let field = Field::text(self.var).label(self.label);
        let query = AccountQuery::Count(call.domain().to_owned(), self.selection);
        report(cx, call, query, move |reply| {
            let Reply::Count(count) = reply else { return None };
            Some(result().field(field.value(count.to_string())).to_element())
        });
        Ok(())
    }
}

impl<M: Responder> Command<M> for List {
    fn node(&self) -> &'static str {
        self.node
    }

    fn name(&self) -> &'static str {
        self.name
    }

    fn form(&self, _: &Domain, _: &Env<'_>) -> Option<Form> {
        Some(list_form(self.name))
    }

    fn run(&self, cx: &mut Cx<'_, '_, M>, call: Call, form: &Form) -> Result<(), StanzaError> {
        let most = match form.value("max_items") {
            None | Some("" | "none") => LIST_MAX,
            Some(number) => {
                number.parse().map_err(|_| bad("bad-payload").text("max_items is not a number"))?
            }
        };
        let field = Field::new(FieldKind::TextMulti, self.var).label(self.label);
        let names = FieldRange { limit: most.min(LIST_MAX), ..FieldRange::default() };
        let query = AccountQuery::List(call.domain().to_owned(), self.selection, names);
        report(cx, call, query, move |reply| {
            let Reply::Map(accounts) = reply else { return None };
            let jids = accounts.into_iter().map(|(jid, _)| jid);
            Some(result().field(field.values(jids)).to_element())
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
        let field = Field::new(FieldKind::JidMulti, "accountjids");
        let form = Form::new(FormKind::Form, ns::ADMIN).title("Getting a User's Roster");
        let form = form.instructions("Fill out this form to get a user's roster: one at a time.");
        Some(form.field(field.label("The Jabber ID for which to retrieve the roster").required()))
    }

    fn run(&self, cx: &mut Cx<'_, '_, M>, call: Call, form: &Form) -> Result<(), StanzaError> {
        let accounts = accounts::accounts_in(&call, form)?;
        let [account] = &accounts[..] else { return Err(bad("bad-payload").text("One roster at a time.")) };
        let (roster, account) = (Key::new(collection::ROSTER, account.as_str()), account.clone());
        report(cx, call, Query::Map(roster), move |reply| {
            let Reply::Map(fields) = reply else { return None };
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
