//! Permissions to read, publish and configure (XEP-0060 §4).

use jid::{BareJid, Jid};

use super::config::{Access, Publishers};
use super::container::NodeContainer;
use super::managed::{is_colleague, is_restricted};
use super::nodes::{Affiliation, Node, Subscription};
use crate::entities::hooks::Cx;
use crate::entities::machine::Env;
use crate::entities::session::Item;
use crate::model::authorization::Requester;
use crate::ns;
use crate::stanza::{Condition, Stanza, StanzaError};

/// `condition` with a condition of XEP-0060.
pub(super) fn error(condition: Condition, detail: &str, text: impl Into<String>) -> StanzaError {
    StanzaError::from(condition)
        .detail(detail, ns::PUBSUB_ERRORS)
        .text(text)
}

/// `feature-not-implemented`, with the feature that is missing (§11).
pub(super) fn unsupported(feature: &'static str, text: &str) -> StanzaError {
    error(Condition::FeatureNotImplemented, "unsupported", text).attribute("feature", feature)
}

/// Whether an address always owns a node: users own the nodes of their accounts; creators and
/// administrators own those of a service.
fn is_implicit_owner<C: NodeContainer>(
    session: &C,
    env: &Env<'_>,
    node: &Node,
    user: &Requester,
) -> bool {
    if session.is_service() {
        let options = env.options;
        let service = session.address().domain().as_str();
        node.config.creator.as_ref() == Some(&user.account)
                || options.administers(user, service)
                // The server deletes the nodes of a removed domain.
                || (options.unavailability(service).is_some() && options.is_host_address(user))
    } else {
        user.account == *session.address()
    }
}

/// The affiliation of an address with a node.
pub(super) fn affiliation<C: NodeContainer>(
    session: &C,
    env: &Env<'_>,
    node: &Node,
    user: &Jid,
) -> Affiliation {
    let user = Requester::of(user);
    match is_implicit_owner(session, env, node, &user) {
        true => Affiliation::Owner,
        false if node.config.is_private => Affiliation::None,
        false => node.members.get(&user.account).copied().unwrap_or_default(),
    }
}

/// The owners of a node without the administrators: first the account or the creator, then those
/// that an owner has added.
pub(super) fn owners<'a, C: NodeContainer>(
    session: &'a C,
    node: &'a Node,
) -> impl Iterator<Item = &'a BareJid> {
    let added = node
        .members
        .iter()
        .filter(|(_, affiliation)| **affiliation == Affiliation::Owner);
    [node.config.creator.as_ref().unwrap_or(session.address())]
        .into_iter()
        .chain(added.map(|(jid, _)| jid))
}

/// Whether the address has a subscription that needs no further approval.
pub(super) fn is_subscribed(node: &Node, user: &Jid) -> bool {
    let state = |jid: &Jid| node.subscribers.get(jid) == Some(&Subscription::Subscribed);
    !node.subscribers.is_empty() && (state(user) || state(&user.to_bare()))
}

/// Whether an address may read and subscribe (§4.5).
pub(super) fn may_read<C: NodeContainer>(
    session: &C,
    env: &Env<'_>,
    node: &Node,
    user: &Jid,
) -> Result<(), StanzaError> {
    may_read_as(session, env, node, user, session.contact(user).as_deref())
}

/// Whether an address may get events: it may read the node, and the account does not block it
/// (XEP-0163 §4.3.3).
pub(super) fn may_be_notified<C: NodeContainer>(
    session: &C,
    env: &Env<'_>,
    node: &Node,
    user: &Jid,
) -> bool {
    may_read(session, env, node, user).is_ok()
        && session
            .account()
            .is_none_or(|account| !account.hides_presence(&user.to_bare(), env))
}

/// As [`may_read`], for an address with this roster item.
pub(super) fn may_read_as<C: NodeContainer>(
    session: &C,
    env: &Env<'_>,
    node: &Node,
    user: &Jid,
    item: Option<&Item>,
) -> Result<(), StanzaError> {
    let mut own = affiliation(session, env, node, user);
    // An administrative role counts only with the scope `content`. A bare address has no role.
    if own == Affiliation::Owner
        && !env
            .options
            .reads_content(&Requester::of(user), session.address().domain().as_str())
    {
        own = affiliation(session, env, node, &user.to_bare());
    }
    match own {
        Affiliation::Outcast | Affiliation::PublishOnly => {
            return Err(Condition::Forbidden.text("You may not read this."));
        }
        Affiliation::None => {}
        Affiliation::Member | Affiliation::Publisher | Affiliation::Owner => return Ok(()),
    }
    let is_in_group = |groups: &[String]| {
        item.is_some_and(|item| {
            groups.is_empty() || groups.iter().any(|group| item.groups.contains(group))
        })
    };
    let account = session.address();
    let access = if is_restricted(node, account, env.options) && !is_colleague(user, account) {
        Access::Presence
    } else {
        node.config.access
    };
    match access {
        Access::Open => Ok(()),
        Access::Presence if session.is_service() => {
            let service = session.address().domain().as_str();
            if env.options.is_outsider(&Requester::of(user), service) {
                let text = "Only the users of this domain can read this.";
                Err(error(Condition::NotAllowed, "closed-node", text))
            } else {
                Ok(())
            }
        }
        Access::Presence if item.is_some_and(|item| item.from) => Ok(()),
        Access::Roster if is_in_group(&node.config.groups) => Ok(()),
        Access::Authorize if is_subscribed(node, user) => Ok(()),
        Access::Presence => {
            let text = "Only contacts who may see this user's presence can read this.";
            Err(error(
                Condition::NotAuthorized,
                "presence-subscription-required",
                text,
            ))
        }
        Access::Roster => {
            let text = "Only some of the contacts of this user can read this.";
            Err(error(Condition::NotAuthorized, "not-in-roster-group", text))
        }
        Access::Authorize => {
            let text = "Only subscribers can read this. The owner has to approve a subscription.";
            Err(error(Condition::NotAuthorized, "not-subscribed", text))
        }
        Access::Whitelist => Err(error(
            Condition::NotAllowed,
            "closed-node",
            "Only listed users can read this.",
        )),
    }
}

/// Audits the request of an administrator whose own affiliation does not permit reading a
/// node of a service.
pub(super) fn audit_role<C: NodeContainer>(
    cx: &Cx<'_, '_, C>,
    node: &Node,
    name: &str,
    iq: &Stanza,
) {
    let Some(user) = iq.from.as_ref().map(Requester::of) else {
        return;
    };
    let service = cx.session.address();
    if cx.session.is_service()
        && cx
            .step
            .options
            .administers(&user, service.domain().as_str())
        && may_read(cx.session, cx.step, node, &user.account).is_err()
    {
        let kind = iq.kind.type_name().unwrap_or_default();
        let payload = iq.children();
        let action = payload
            .first()
            .and_then(|it| it.children().next())
            .map_or("", |it| it.name());
        cx.step
            .options
            .audit_access(&user, service, &format!("{kind} {action} of node {name}"));
    }
}

/// Whether an address may publish (§7.1.3.1).
pub(super) fn may_publish<C: NodeContainer>(
    cx: &Cx<'_, '_, C>,
    node: &Node,
    user: &Jid,
) -> Result<(), StanzaError> {
    let affiliation = affiliation(cx.session, cx.step, node, user);
    let may = match node.config.publishers {
        _ if affiliation >= Affiliation::PublishOnly => true,
        Publishers::Affiliated => false,
        Publishers::Subscribed => affiliation != Affiliation::Outcast && is_subscribed(node, user),
        Publishers::Open => affiliation != Affiliation::Outcast,
    };
    if may {
        Ok(())
    } else {
        Err(Condition::Forbidden.text("You may not publish here."))
    }
}

/// Only owners configure, purge and delete.
pub(super) fn require_owner<C: NodeContainer>(
    cx: &Cx<'_, '_, C>,
    node: &Node,
    user: &Jid,
) -> Result<(), StanzaError> {
    match affiliation(cx.session, cx.step, node, user) {
        Affiliation::Owner => Ok(()),
        _ => Err(Condition::Forbidden.text("Only an owner can do this.")),
    }
}

/// Whether the sender may create nodes: users at their accounts, and everybody with an account here
/// at a service. Returns the creator for a node of a service.
pub(super) fn may_create<C: NodeContainer>(
    cx: &Cx<'_, '_, C>,
    iq: &Stanza,
) -> Result<Option<BareJid>, StanzaError> {
    let from = iq.from.as_ref().ok_or(Condition::BadRequest)?;
    if let Some(account) = cx.session.account() {
        return if account.is_own(from) && !account.anonymous {
            Ok(None)
        } else {
            Err(Condition::Forbidden.text("Only the user of this account can do this."))
        };
    }
    match cx.step.options.domain(from.domain().as_str()) {
        Some(_) => Ok(Some(from.to_bare())),
        None => Err(Condition::Forbidden.text("Only users of this server can create nodes.")),
    }
}
