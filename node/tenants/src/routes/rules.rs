//! Delivery rules: their lists, their counters, and the explanation of a decision.

use actix_web::web::{Data, Json, Query, ReqData};
use jid::{BareJid, Jid};
use muster_actors::System;
use muster_api::addresses::GivenAddress;
use muster_api::caller::Caller;
use muster_api::error::{ApiError, malformed};
use muster_api::rpc::query_all;
use muster_api::state::Shared;
use muster_api::{ApiResult, system};
use muster_proto::accounts::references::is_local;
use muster_proto::authorization::{Scope, Target};
use muster_proto::domains::DomainState;
use muster_proto::options::HostKind;
use muster_proto::revisions::Revision;
use muster_proto::rules::{self, ALL_DOMAINS, Match, RULES, RuleList, Traffic};
use muster_proto::session::roster::ROSTER;
use muster_proto::stanza::{IqType, MessageType, Payload, Stanza};
use muster_proto::store::{CLUSTER, StoreError};
use muster_proto::xml::{Build, el};
use muster_proto::{groups, ns};
use muster_tenant_state::settings::SettingsError;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

/// The choice of a list.
#[derive(Deserialize, IntoParams)]
pub(super) struct ListOwner {
    /// The domain of the list. Default: the list of the cluster.
    domain: Option<String>,
}

/// A rule. It matches if all given conditions hold. A list holds if one of its entries matches.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct DeliveryRule {
    /// A name that is unique in the list.
    name: String,
    /// Senders: a bare address, one with `*` in its name such as `app1_*@DOMAIN`, `DOMAIN`,
    /// `*.DOMAIN`, `host:DOMAIN`, `group:DOMAIN/ID`, `any:hosted` or `any:external`.
    #[serde(default)]
    from: Vec<String>,
    /// Receivers, in the same forms.
    #[serde(default)]
    to: Vec<String>,
    /// Whether the rule also matches with `from` and `to` exchanged.
    #[serde(default)]
    both_ways: bool,
    #[serde(default)]
    kinds: Vec<RuleKind>,
    /// Whether the two have a presence subscription, or the receiver has asked for one.
    contact: Option<bool>,
    /// Whether the two belong to one hosted domain.
    same_domain: Option<bool>,
    /// Parts of the text, in any case. Each has at most 100 bytes. Only administrators of the
    /// cluster can set them.
    #[serde(default)]
    text: Vec<String>,
    /// Namespaces of the payload of a request, or of a child of another stanza.
    #[serde(default)]
    namespace: Vec<String>,
    /// Names of `[[block_list]]` settings. One of these lists has the sender.
    #[serde(default)]
    on_list: Vec<String>,
    action: RuleAction,
    /// The name of the `[[filter]]` setting for the action `ask`.
    filter: Option<String>,
    /// Whether service discovery lists the namespaces of a rule with the action `ask`.
    /// Default: true.
    announce: Option<bool>,
    /// The text of a refusal, which the sender sees.
    reason: Option<String>,
    /// Whether the rule only counts its matches.
    #[serde(default)]
    count_only: bool,
}

/// A kind of traffic.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
enum RuleKind {
    Message,
    Groupchat,
    Call,
    Invitation,
    Subscription,
    Request,
    Presence,
    Room,
    NewRoom,
}

/// The effect of a rule.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
#[allow(missing_docs)] // comments would enter the OpenAPI document
pub enum RuleAction {
    Pass,
    Refuse,
    Drop,
    Ask,
}

/// A list of rules.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct DeliveryRules {
    /// The rules in their order: at most 2,000, and 512 KiB as JSON.
    rules: Vec<DeliveryRule>,
}

/// The counters of a list at one site.
#[derive(Serialize, ToSchema)]
pub(super) struct RuleCounters {
    counters: Vec<RuleCounter>,
    /// The nodes that have not answered. They read a changed list by themselves.
    unanswered: Vec<String>,
}

/// The counter of a rule.
#[derive(Serialize, ToSchema)]
struct RuleCounter {
    name: String,
    /// The stanzas that the rule has matched since the start of each running node.
    matches: u64,
}

/// The traffic whose decision is explained. The default is a chat message.
#[derive(Deserialize, IntoParams)]
pub(super) struct Question {
    /// The sender.
    #[param(value_type = String)]
    from: GivenAddress,
    /// The receiver.
    #[param(value_type = String)]
    to: GivenAddress,
    /// The text of the message.
    text: Option<String>,
    /// A stanza as XML, in place of the message.
    stanza: Option<String>,
    /// A kind of traffic in place of the message, such as `presence`, `room` or `new_room`.
    kind: Option<String>,
    /// The namespace of a request, in place of the message.
    namespace: Option<String>,
    /// Whether the two are contacts. Default: as the contact lists at this site say.
    contact: Option<bool>,
}

/// A decision with its reasons.
#[derive(Serialize, Deserialize, ToSchema)]
#[allow(missing_docs)] // comments would enter the OpenAPI document
pub struct RuleExplanation {
    pub action: RuleAction,
    /// The matching rules in their order, from the lists that the caller may read.
    pub matches: Vec<RuleMatch>,
}

/// A rule that matches.
#[derive(Serialize, Deserialize, ToSchema)]
#[allow(missing_docs)] // comments would enter the OpenAPI document
pub struct RuleMatch {
    /// The domain, or `*` for the cluster.
    pub list: String,
    pub name: String,
    pub action: RuleAction,
    /// Whether the rule decides for its list.
    pub decides: bool,
}

/// Converts between a type of the API and the type of [`rules`] with the same JSON.
fn convert<T: DeserializeOwned>(value: &impl Serialize) -> Result<T, ApiError> {
    serde_json::to_value(value)
        .and_then(serde_json::from_value)
        .map_err(|error| malformed(&error))
}

fn unavailable(error: impl ToString) -> ApiError {
    ApiError::unavailable(error.to_string())
}

impl ListOwner {
    /// The owner of the list, if the caller may perform the requested operation there.
    fn authorized(&self, caller: &Caller, system: &System) -> Result<String, ApiError> {
        match &self.domain {
            Some(name) => muster_api::guards::hosted(caller, system, name),
            None => caller
                .require(Target::Cluster)
                .map(|()| ALL_DOMAINS.to_owned()),
        }
    }
}

pub(super) async fn list(
    shared: Data<Shared>,
    caller: ReqData<Caller>,
    owner: Query<ListOwner>,
) -> ApiResult<DeliveryRules> {
    let system = system(&shared)?;
    let stored = RULES
        .get(CLUSTER, &owner.authorized(&caller, &system)?)
        .read(&system.accounts())
        .await;
    Ok(Json(DeliveryRules {
        rules: convert(&stored.map_err(unavailable)?.unwrap_or_default())?,
    }))
}

pub(super) async fn replace(
    shared: Data<Shared>,
    caller: ReqData<Caller>,
    owner: Query<ListOwner>,
    new: Json<DeliveryRules>,
) -> ApiResult<RuleCounters> {
    let system = system(&shared)?;
    let owner = owner.authorized(&caller, &system)?;
    store(
        &shared,
        &caller,
        owner,
        convert(&new.rules)?,
        &mut caller.draft(),
    )
    .await
}

/// Applies and completes the draft of an undo. Returns the nodes that have not answered.
pub(super) async fn revert(
    shared: &Shared,
    caller: &Caller,
    draft: &mut Revision,
) -> Result<Vec<String>, ApiError> {
    let system = system(shared)?;
    let owner = ListOwner {
        domain: draft.domain.clone(),
    }
    .authorized(caller, &system)?;
    let now = RULES
        .get(CLUSTER, &owner)
        .read(&system.accounts())
        .await
        .map_err(unavailable)?;
    let earlier =
        rules::reverted(&now.unwrap_or_default(), draft).map_err(SettingsError::Conflict)?;
    Ok(store(shared, caller, owner, earlier, draft)
        .await?
        .0
        .unanswered)
}

/// Checks and stores a list. Each change of rules passes here.
async fn store(
    shared: &Shared,
    caller: &Caller,
    owner: String,
    given: Vec<rules::Rule>,
    draft: &mut Revision,
) -> ApiResult<RuleCounters> {
    let system = system(shared)?;
    let host = system.accounts();
    if system
        .options()
        .domain(&owner)
        .is_some_and(|domain| domain.state == DomainState::Removing)
    {
        return Err(ApiError::not_found(format!("{owner} is being removed")));
    }
    let config = shared.settings.config();
    given
        .iter()
        .try_for_each(|rule| config.check_rule(rule, &owner))
        .map_err(ApiError::bad_request)?;
    // Counters and refusals would reveal the text of other users.
    if given.iter().any(|rule| !rule.text.is_empty())
        && muster_api::guards::require_all_scopes(caller, shared).is_err()
    {
        return Err(ApiError::bad_request(
            "only administrators of the cluster can set a list with `text`",
        ));
    }
    let newer = given.iter().find(|rule| !rule.is_of_first_version());
    let newer = newer.map(|rule| format!("the rule {:?}", rule.name));
    let list = RuleList::new(&owner, given).map_err(ApiError::bad_request)?;
    if let Some(rule) = newer {
        crate::cluster_settings::require_readers(&system, &rule)?;
    }
    // A misspelt group would leave a wall without effect.
    for id in list.groups() {
        let group = groups::get(&host, id).await.map_err(unavailable)?;
        group.ok_or_else(|| ApiError::bad_request(format!("the group {id} does not exist")))?;
    }
    for it in BareJid::new(&owner)
        .into_iter()
        .filter(|_| owner != ALL_DOMAINS)
    {
        caller.record(it);
    }
    rules::replace(&host, &list, draft)
        .await
        .map_err(super::revisions::failure)?;
    caller.record_revision(draft.number, draft.values.keys());
    Ok(Json(count(&system, owner).await))
}

pub(super) async fn counters(
    shared: Data<Shared>,
    caller: ReqData<Caller>,
    owner: Query<ListOwner>,
) -> ApiResult<RuleCounters> {
    let system = system(&shared)?;
    Ok(Json(
        count(&system, owner.authorized(&caller, &system)?).await,
    ))
}

/// Lets all nodes read the rules, and adds their counters.
async fn count(system: &System, owner: String) -> RuleCounters {
    let nodes = query_all(system, &crate::requests::ReadRules(owner.clone())).await;
    let counter = |(name, _): (String, u64)| RuleCounter {
        matches: nodes
            .values()
            .flatten()
            .filter_map(|it| it.get(&name))
            .sum(),
        name,
    };
    let list = system.options().rules.list(&owner).unwrap_or_default();
    let counters = list.counts().map(counter).collect();
    let unanswered = nodes
        .into_iter()
        .filter(|(_, counts)| counts.is_none())
        .map(|(node, _)| node)
        .collect();
    RuleCounters {
        counters,
        unanswered,
    }
}

pub(super) async fn explain(
    shared: Data<Shared>,
    caller: ReqData<Caller>,
    question: Query<Question>,
) -> ApiResult<RuleExplanation> {
    let system = system(&shared)?;
    let parse = |given: &GivenAddress| given.parsed().map_err(|error| malformed(&error));
    let from = parse(&question.from)?;
    let to = parse(&question.to)?;
    if !caller.may(Target::Cluster) && !caller.may(Target::Domain(from.domain().as_str())) {
        caller.require(Target::Domain(to.domain().as_str()))?;
    }
    let is_request = question.kind.as_deref().is_none_or(|it| it == "request");
    let stanza = match (&question.stanza, &question.namespace) {
        (Some(xml), None) => parse_stanza(xml)
            .ok_or_else(|| ApiError::bad_request("`stanza` is not a valid stanza"))?,
        (None, Some(name)) if is_request && question.text.is_none() => {
            let mut iq = Stanza::iq(IqType::Get, "1", None);
            iq.payload = Some(Payload {
                ns: name.as_str().into(),
                name: "query".into(),
            });
            iq
        }
        (_, Some(_)) => {
            return Err(ApiError::bad_request(
                "`namespace` describes a request, and excludes `stanza`, `text` and other kinds",
            ));
        }
        (None, None) => Stanza::message(MessageType::Chat)
            .with(&el("body", ns::CLIENT).text_of(question.text.as_deref().unwrap_or_default())),
    };
    let stanza = stanza.with_from(from.clone()).with_to(to.clone());
    let traffic = match &question.kind {
        Some(kind) if question.namespace.is_none() => {
            Some(Traffic::new(convert(kind)?, &from, &to))
        }
        _ => Traffic::of(&stanza, &system.options()),
    };
    let Some(mut traffic) = traffic else {
        return Ok(Json(RuleExplanation {
            action: RuleAction::Pass,
            matches: vec![],
        }));
    };
    let is_service = |jid: &Jid| {
        system
            .options()
            .host(jid.domain().as_str())
            .is_some_and(|it| it != HostKind::Users)
    };
    let is_account = |jid: &Jid| is_local(&jid.to_bare(), &system.options());
    if question.kind.as_deref() == Some("groupchat") && is_account(&from) && is_account(&to) {
        return Err(ApiError::bad_request(
            "the receiver of a room message is the room; name that room",
        ));
    }
    traffic.is_contact = match question.contact {
        _ if is_service(&from) || is_service(&to) || question.kind.as_deref() == Some("room") => {
            None
        }
        None => Some(
            are_contacts(&system, &from.to_bare(), &to.to_bare())
                .await
                .map_err(unavailable)?,
        ),
        given => given,
    };
    let decision = traffic.decide(&system.options());
    let describe = |it: &Match| {
        let list = it.list.owner.clone();
        let rule = it.rule();
        convert(&rule.action).map(|action| RuleMatch {
            list,
            name: rule.name.clone(),
            action,
            decides: rule.decides(),
        })
    };
    let readable = decision
        .matches
        .iter()
        .filter(|it| may_read(&caller, &it.list));
    let matches = readable.map(describe).collect::<Result<_, _>>()?;
    let asking = decision
        .matches
        .iter()
        .map(Match::rule)
        .find(|rule| rule.asks().is_some());
    let action = asking
        .or(decision.stopped_by())
        .map_or(Ok(RuleAction::Pass), |rule| convert(&rule.action))?;
    Ok(Json(RuleExplanation { action, matches }))
}

/// Whether the caller may read the rules of a list, whichever operation it has requested.
fn may_read(caller: &Caller, list: &RuleList) -> bool {
    let target = if list.owner == ALL_DOMAINS {
        Target::Cluster
    } else {
        Target::Domain(&list.owner)
    };
    caller.has_scope_on(Scope::Read, target)
}

/// A note for the delivery status, if the rules now stop a message without a text. Like
/// `explain`, it names only a readable rule.
pub async fn note_if_stopped(
    system: &System,
    caller: &Caller,
    from: &BareJid,
    to: &BareJid,
) -> Result<Option<String>, StoreError> {
    let options = system.options();
    let [from_host, to_host] = [from, to].map(|address| options.host(address.domain().as_str()));
    // The rules decide on the author of a room's message, and not on the room.
    if from_host == Some(HostKind::Rooms) {
        return Ok(None);
    }

    let kind = if to_host == Some(HostKind::Rooms) {
        MessageType::Groupchat
    } else {
        MessageType::Chat
    };
    let message = Stanza::message(kind)
        .with(&el("body", ns::CLIENT))
        .with_from(from.clone())
        .with_to(to.clone());
    let Some(mut traffic) = Traffic::of(&message, &options) else {
        return Ok(None);
    };
    if [from_host, to_host]
        .into_iter()
        .flatten()
        .all(|host| host == HostKind::Users)
    {
        traffic.is_contact = Some(are_contacts(system, from, to).await?);
    }
    let decision = traffic.decide(&options);
    let Some(stopping) = decision.matches.last().filter(|it| it.rule().stops()) else {
        return Ok(None);
    };

    let name = &stopping.rule().name;
    let subject = match stopping.list.owner.as_str() {
        _ if !may_read(caller, &stopping.list) => "A delivery rule".to_owned(),
        ALL_DOMAINS => format!("The delivery rule {name:?} of the cluster"),
        domain => format!("The delivery rule {name:?} of {domain}"),
    };
    Ok(Some(format!(
        "{subject} now stops messages from {from} to {to}. The list can lack such messages."
    )))
}

/// Reads a stanza, which may omit its namespace.
fn parse_stanza(xml: &str) -> Option<Stanza> {
    let stream = muster_proto::xml::parse(
        format!("<stream xmlns='{}'>{xml}</stream>", ns::CLIENT).as_bytes(),
    )?;
    Stanza::from_element(stream.children().next()?).ok()
}

/// [`Traffic::is_contact`], from the stored contact lists.
async fn are_contacts(system: &System, from: &BareJid, to: &BareJid) -> Result<bool, StoreError> {
    for (own, other) in [(to, from), (from, to)]
        .into_iter()
        .filter(|(own, _)| is_local(own, &system.options()))
    {
        for contact in [other, &other.to_domain()] {
            let item = ROSTER.get(own, contact).read(&system.accounts()).await?;
            if item.is_some_and(|item| item.to || item.from || item.ask && own == to) {
                return Ok(true);
            }
        }
    }
    Ok(system
        .options()
        .visible_groups(to)
        .iter()
        .any(|list| list.member(from).is_some()))
}
