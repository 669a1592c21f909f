//! Commands that edit lists (XEP-0133 §4.11, §4.12, §4.29): blocked addresses, permitted addresses,
//! and administrators.

use std::collections::BTreeSet;

use jid::BareJid;
use minidom::Element;
use muster_proto::accounts::{AccountError, Operation};
use muster_proto::authorization::{Principal, Scope, Target};
use muster_proto::form::{Field, FieldKind, Form, FormKind};
use muster_proto::hooks::{Cx, Responder};
use muster_proto::machine::{Env, Step};
use muster_proto::ns;
use muster_proto::options::Domain;
use muster_proto::revisions::Revision;
use muster_proto::runtime_settings::{LIST_MAX, Settings};
use muster_proto::stanza::StanzaError;

use super::call::Call;
use super::{Command, bad_request, form};

/// Edits a list of addresses.
pub(super) struct EditList {
    instructions: &'static str,
    /// The name of the form's field.
    var: &'static str,
    /// The name of the field of [`Settings`].
    field: &'static str,
    get: fn(&Settings) -> &BTreeSet<String>,
}

/// §4.11.
pub(super) static BLACKLIST: EditList = EditList {
    instructions: "Local users cannot talk with these addresses and domains.",
    var: "blacklistjids",
    field: "blocked",
    get: |settings| &settings.blocked,
};

/// §4.12.
pub(super) static WHITELIST: EditList = EditList {
    instructions: "If the list has entries, these are the only remote addresses and domains that local users can reach.",
    var: "whitelistjids",
    field: "allowed",
    get: |settings| &settings.allowed,
};

/// §4.29.
pub(super) static ADMINS: EditList = EditList {
    instructions: "These accounts administer the domain. Those that the configuration file names stay.",
    var: "adminjids",
    field: "admins",
    get: |settings| &settings.admins,
};

/// The answer of a command that has set a field.
fn result(var: &str, values: impl IntoIterator<Item = String>) -> Option<Element> {
    let field = Field::new(FieldKind::JidMulti, var).values(values);
    (!field.values.is_empty()).then(|| {
        Form::new(FormKind::Result, ns::ADMIN)
            .field(field)
            .to_element()
    })
}

/// Stores a field of the settings at the primary site, and answers when it is in
/// force on every node.
pub(super) fn change(
    call: Call,
    field: &'static str,
    json: Option<String>,
    result: Option<Element>,
    step: &mut Step<'_, impl Responder>,
) {
    let (Ok(domain), Some(requester)) = (BareJid::stored(call.domain()), call.requester()) else {
        return call.fail("The domain is not valid.", step);
    };
    let is_tenant = step
        .options
        .domain(call.domain())
        .is_some_and(|it| it.is_stored)
        && !step.options.role_allows(
            Principal::Client(&requester),
            Scope::Accounts,
            Target::Cluster,
        );
    let draft = Box::new(Revision {
        is_tenant,
        ..Revision::by(requester.account.as_str())
    });
    step.operate(domain, Operation::Configure(field.into(), json, draft), move |_, outcome, step| match (outcome, result) {
        (Ok(()), Some(result)) => call.report(result, step),
        (Ok(()), None) => call.complete("Done.", step),
        (Err(AccountError::Unconfirmed), _) => call.warn(
            "The change is stored, but not all nodes have confirmed it. They apply it within a minute after they can be reached.",
            step,
        ),
        (Err(error), _) => call.refuse(error, step),
    });
}

impl<M: Responder> Command<M> for EditList {
    fn form(&self, name: &str, domain: &Domain, env: &Env<'_>) -> Option<Form> {
        let settings = env.options.runtime_settings.for_domain(&domain.name);
        let mut current = (self.get)(&settings).clone();
        if self.field == "admins" {
            current.extend(domain.admins.iter().map(ToString::to_string));
        }
        let field = Field::new(FieldKind::JidMulti, self.var)
            .label("Addresses")
            .values(current);
        Some(form(name, self.instructions).field(field))
    }

    fn run(&self, cx: &mut Cx<'_, '_, M>, call: Call, form: &Form) -> Result<(), StanzaError> {
        let jids = form
            .jids(self.var)
            .map_err(|_| bad_request("bad-payload").text("One entry is not a valid address."))?;
        let Some(jids) = jids else {
            call.warn("The form has no list, so nothing was changed.", cx.step);
            return Ok(());
        };
        if jids.len() > LIST_MAX {
            return Err(
                bad_request("bad-payload").text(format!("The list may have {LIST_MAX} entries."))
            );
        }
        let list: BTreeSet<String> = match self.field {
            "admins" => jids
                .iter()
                .map(|jid| Ok(call.account(jid)?.to_string()))
                .collect::<Result<_, StanzaError>>()?,
            _ => jids.iter().map(ToString::to_string).collect(),
        };
        if self.field == "blocked" && list.contains(call.domain()) {
            return Err(bad_request("bad-payload").text("This is the server's own domain."));
        }
        // An administrator from the configuration is not stored, and so loses the right when the
        // operator removes the name.
        let domain = cx
            .step
            .options
            .domain(call.domain())
            .filter(|_| self.field == "admins");
        let is_configured = |entry: &str| {
            domain
                .as_ref()
                .is_some_and(|it| it.admins.iter().any(|admin| admin.as_str() == entry))
        };
        let stored: Vec<_> = list.iter().filter(|entry| !is_configured(entry)).collect();
        let json = if stored.is_empty() {
            None
        } else {
            serde_json::to_string(&stored).ok()
        };
        change(call, self.field, json, result(self.var, list), cx.step);
        Ok(())
    }
}
