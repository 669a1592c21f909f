//! *Managed* nodes: the parts of a profile that the server has published for a user, for example
//! from a directory.
//!
//! The user has not chosen to make them public. So the access model `open` admits only contacts and
//! *colleagues* there: the users of the same domain, except guests. Other readers cannot tell that
//! the node exists. The user ends that state by setting `open` in a publication or a configuration.
//!
//! Forms show the model of such a node as `colleagues`. Apps return a form with all its values, so
//! `open` would make the node public, and `presence` would lock the colleagues out.

use jid::{BareJid, Jid};
use minidom::Element;

use super::config::Access;
use super::container::NodeContainer;
use super::nodes::Node;
use super::rights::may_read;
use crate::entities::hooks::Cx;
use crate::form::Form;
use crate::model::options::Options;
use crate::model::sasl::is_guest;
use crate::ns;
use crate::stanza::Stanza;
use crate::xml::el;

/// The nodes of a profile.
pub const PROFILE_NODES: [&str; 4] = [
    ns::VCARD4_NODE,
    ns::NICK,
    ns::AVATAR_DATA,
    ns::AVATAR_METADATA,
];
/// The namespace of the server's own elements about profiles.
pub const NAMESPACE: &str = "urn:muster:profile:0";
/// The mark of a request that a room relays for a colleague.
const COLLEAGUE: &str = "colleague";
/// The field of the access model, and its value for a [restricted](is_restricted) node.
const ACCESS_MODEL: &str = "pubsub#access_model";
const COLLEAGUES: &str = "colleagues";

/// Whether the nodes of this account's profile are managed, unless they say otherwise.
pub(super) fn is_default(account: &BareJid, options: &Options) -> bool {
    options
        .domain(account.domain().as_str())
        .is_some_and(|domain| domain.provider.has_directory)
}

/// Whether a node of this account is managed.
pub fn is_managed(node: &Node, account: &BareJid, options: &Options) -> bool {
    node.is_managed
        .unwrap_or_else(|| node.config.is_profile && is_default(account, options))
}

/// Whether a node has the model `open`, but admits only contacts and colleagues.
pub(super) fn is_restricted(node: &Node, account: &BareJid, options: &Options) -> bool {
    node.config.access == Access::Open && is_managed(node, account, options)
}

/// Whether an address is a colleague of an account.
pub fn is_colleague(user: &Jid, account: &BareJid) -> bool {
    user.domain() == account.domain() && user.node().is_some_and(|name| !is_guest(name.as_str()))
}

/// Makes a form of this node show the access model that is in force.
pub(super) fn show_model<C: NodeContainer>(cx: &Cx<'_, '_, C>, node: &Node, form: &mut Form) {
    if is_restricted(node, cx.session.address(), cx.step.options)
        && let Some(field) = form.fields.iter_mut().find(|it| it.var == ACCESS_MODEL)
    {
        field.values = vec![COLLEAGUES.into()];
        if !field.options.is_empty() {
            field
                .options
                .insert(0, (COLLEAGUES.into(), Some(COLLEAGUES.into())));
        }
    }
}

/// Removes the value of [`show_model`] from a returned form, because it changes nothing.
pub(super) fn keep_model<C: NodeContainer>(cx: &Cx<'_, '_, C>, node: &Node, form: &mut Form) {
    if is_restricted(node, cx.session.address(), cx.step.options) {
        form.fields
            .retain(|it| it.var != ACCESS_MODEL || it.first() != COLLEAGUES);
    }
}

/// The new [`Node::is_managed`] after a request with this form.
pub(super) fn after_request<C: NodeContainer>(
    cx: &Cx<'_, '_, C>,
    iq: &Stanza,
    name: &str,
    form: Option<&Form>,
) -> Option<bool> {
    let is_opened = form?.value(ACCESS_MODEL) == Some("open")
        && cx.session.is_user(iq.from.as_ref()?)
        && is_managed(
            cx.session.node(name)?,
            cx.session.address(),
            cx.step.options,
        );
    is_opened.then_some(false)
}

/// The node that a request names. A managed node does not exist for a stranger, because a refusal
/// would show that the account exists.
pub(super) fn find<'a, C: NodeContainer>(
    cx: &'a Cx<'_, '_, C>,
    iq: &Stanza,
    name: &str,
) -> Option<&'a Node> {
    let node = cx.session.node(name)?;
    let is_known = |user: &Jid| {
        may_read(cx.session, cx.step, node, user).is_ok()
            || node.members.contains_key(&user.to_bare())
            || !node.subscriptions_of(&user.to_bare()).is_empty()
            || cx.session.contact(user).is_some_and(|item| item.from)
    };

    let is_hidden = is_managed(node, cx.session.address(), cx.step.options)
        && !iq.from.as_ref().is_some_and(is_known);
    (!is_hidden).then_some(node)
}

/// Tells an account whether a colleague has sent the request that a room relays to it.
pub(crate) fn mark_relayed(iq: &mut Stanza, is_colleague: bool) {
    let mut children = iq.children();
    for payload in &mut children {
        while payload.remove_child(COLLEAGUE, NAMESPACE).is_some() {}
    }

    if let Some(payload) = children.first_mut().filter(|_| is_colleague) {
        payload.append_child(el(COLLEAGUE, NAMESPACE));
    }
    iq.set_children(&children);
}

/// Whether a room of this server has relayed this request for a colleague.
pub fn is_relayed_for_colleague(iq: &Stanza, options: &Options) -> bool {
    let is_marked = |payload: &Element| payload.has_child(COLLEAGUE, NAMESPACE);

    iq.from
        .as_ref()
        .is_some_and(|from| options.conference(from.domain().as_str()).is_some())
        && iq.children().iter().any(is_marked)
}
