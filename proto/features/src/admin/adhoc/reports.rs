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
use muster_proto::session::roster::ROSTER;
use muster_proto::session::{Item, roster};
use muster_proto::stanza::StanzaError;
use muster_proto::store::{FieldRange, Select};
use muster_proto::xml::{Build, el};

use super::call::Call;
use super::{Command, accounts, accounts_field, bad_request, form};

/// Counts or lists the stored accounts of the domain.
pub(super) struct StoredAccounts {
    selection: Selection,
    lists: bool,
    var: &'static str,
    label: &'static str,
}

macro_rules! stored {
    ($($name:ident $selection:ident $lists:literal $var:literal $label:literal;)*) => {
        $(pub(super) static $name: StoredAccounts = StoredAccounts {
            selection: Selection::$selection,
            lists: $lists,
            var: $var,
            label: $label,
        };)*
    };
}

// §4.13, §4.14, §4.18, §4.19.
stored! {
    REGISTERED_COUNT All false "registeredusersnum" "The number of registered users";
    DISABLED_COUNT Disabled false "disabledusersnum" "The number of disabled users";
    REGISTERED_LIST All true "registereduserjids" "The list of all users";
    DISABLED_LIST Disabled true "disableduserjids" "The list of all disabled users";
}

/// Shows a roster.
pub(super) struct ShowRoster;

/// The form that asks for the maximum length of a list.
pub(super) fn list_form(title: &str) -> Form {
    let options = ["25", "50", "100", "200", "500", "1000"].map(|number| (number, number));
    let number = Field::choice("max_items", &options)
        .label("Maximum number of items to show")
        .value("100");
    form(title, "Fill out this form to request the list.").field(number)
}

/// The number of items that the submitted form asks for. It is limited, because the list is
/// sent as one stanza.
pub(super) fn max_items(form: &Form) -> Result<usize, StanzaError> {
    let Some(number) = form.filled("max_items").filter(|it| *it != "none") else {
        return Ok(LIST_MAX);
    };
    Ok(LIST_MAX.min(
        number
            .parse()
            .map_err(|_| bad_request("bad-payload").text("max_items is not a number"))?,
    ))
}

fn result() -> Form {
    Form::new(FormKind::Result, ns::ADMIN)
}

/// Queries the stores of the sites, and completes the command with the result of `show`. `show`
/// returns `None` for an unexpected type of reply.
fn report(cx: &mut Cx<'_, '_, impl Responder>, call: Call, form: Select<Element, impl Into<Read>>) {
    cx.step
        .gather(form, move |_, gathered, step| match gathered {
            Ok(all) => call.report_of_sites(all.reply, &all.unanswered, step),
            Err(error) => call.store_failed(&error, step),
        });
}

impl<M: Responder> Command<M> for StoredAccounts {
    fn form(&self, name: &str, _: &Domain, _: &Env<'_>) -> Option<Form> {
        self.lists.then(|| list_form(name))
    }

    fn run(&self, cx: &mut Cx<'_, '_, M>, call: Call, form: &Form) -> Result<(), StanzaError> {
        let names = FieldRange {
            limit: max_items(form)?,
            ..FieldRange::default()
        };
        let (kind, values) = if self.lists {
            (
                FieldKind::TextMulti,
                AccountQuery::list(call.domain(), self.selection, names),
            )
        } else {
            (
                FieldKind::TextSingle,
                AccountQuery::count(call.domain(), self.selection)
                    .map(|count| vec![count.to_string()]),
            )
        };
        let field = Field::new(kind, self.var).label(self.label);
        report(
            cx,
            call,
            values.map(|values| result().field(field.values(values)).to_element()),
        );
        Ok(())
    }
}

impl<M: Responder> Command<M> for ShowRoster {
    fn scope(&self) -> Scope {
        Scope::Read
    }

    fn form(&self, _: &str, _: &Domain, _: &Env<'_>) -> Option<Form> {
        let form = form(
            "Getting a User's Roster",
            "Fill out this form to get a user's roster: one at a time.",
        );
        Some(form.field(accounts_field(
            "The Jabber ID for which to retrieve the roster",
        )))
    }

    fn run(&self, cx: &mut Cx<'_, '_, M>, call: Call, form: &Form) -> Result<(), StanzaError> {
        let accounts = accounts::accounts_in(&call, form)?;
        let [account] = &accounts[..] else {
            return Err(bad_request("bad-payload").text("One roster at a time."));
        };
        let roster = ROSTER.all(account);
        let account = account.clone();
        call.require_reachable(&account, cx.step)?;
        let lists = cx.step.options.visible_groups(&account);
        let form = roster.map(move |contacts| {
            let items = roster::with_shared_contacts(contacts, &account, lists)
                .into_iter()
                .map(item);
            let field = Field::new(FieldKind::JidMulti, "accountjids").value(account.as_str());
            let query = el("query", ns::ROSTER).children_of(items);
            result().field(field).to_element().child(query)
        });
        report(cx, call, form);
        Ok(())
    }
}

/// A roster item as RFC 6121 §2.1.2 writes it; `None` if it cannot be read.
fn item((jid, item): (jid::BareJid, Item)) -> Element {
    let subscription = match (item.to, item.from) {
        (true, true) => "both",
        (true, false) => "to",
        (false, true) => "from",
        (false, false) => "none",
    };
    let element = el("item", ns::ROSTER)
        .with("jid", jid.as_str())
        .with_some("name", item.name)
        .with("subscription", subscription)
        .with_some("ask", item.ask.then_some("subscribe"));
    element.children_of(
        item.groups
            .into_iter()
            .map(|group| el("group", ns::ROSTER).text_of(group)),
    )
}
