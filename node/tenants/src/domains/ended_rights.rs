//! The rights of a domain in the [record of its removal](muster_proto::ended_rights). A damaged
//! value counts as no right, because it must not prevent the removal.

use jid::BareJid;
use muster_proto::accounts::AccountEnvironment;
use muster_proto::domains::DomainState;
use muster_proto::ended_rights::{EndedRights, GroupRight, Identity, Right};
use muster_proto::groups::{GROUP_MEMBERS, GROUPS, Group, GroupId, Role};
use muster_proto::rules::{Action, RULES, Rule};
use muster_proto::runtime_settings::SETTINGS;
use muster_proto::store::{CLUSTER, StoreError, Write};
use muster_tenant_state::domains::DomainRecord;
use serde_json::{Map, Value};

/// The name of the list of administrators, in the record of a domain and among its settings.
pub const ADMINS: &str = "admins";
/// The name of the list of blocked addresses.
pub const BLOCKED: &str = "blocked";
/// The settings that give a right, and whose defaults give none to users.
pub const CLOSED_BY_DEFAULT: [&str; 7] = [
    "anonymous",
    "anonymous_federation",
    "anonymous_only",
    "invitations",
    "registration",
    "room_creators",
    "search",
];
/// The settings that decide about access, and have no closed value.
pub const WITHOUT_CLOSED_VALUE: [&str; 3] = ["accounts", "allowed", "web_url"];

/// Decodes fields of [`SETTINGS`].
pub fn decode<'a>(fields: impl Iterator<Item = (&'a str, &'a [u8])>) -> Map<String, Value> {
    let decode = |(name, json): (&str, _)| Some((name.into(), serde_json::from_slice(json).ok()?));
    fields.filter_map(decode).collect()
}

/// The entries of a list among some settings.
pub fn entries<'a>(
    settings: &'a Map<String, Value>,
    name: &str,
) -> impl Iterator<Item = &'a str> + use<'a> {
    let list = settings.get(name).and_then(Value::as_array);
    list.into_iter().flatten().filter_map(Value::as_str)
}

/// A setting of the record, or one of the decoded `fields`.
pub fn setting<'a>(
    record: &'a DomainRecord,
    fields: &'a Map<String, Value>,
    name: &'a str,
) -> Right<'a> {
    let value = record.settings.get(name).or_else(|| fields.get(name));
    Right::Setting(name, value.unwrap_or(&Value::Null))
}

/// The right or the restriction of each rule. `None`: the rule only counts.
pub fn of_rules(rules: &[Rule]) -> impl Iterator<Item = Option<Right<'_>>> {
    let mut earlier = 0;

    rules.iter().map(move |rule| match rule.action {
        _ if rule.count_only => None,
        Action::Pass => Some(Right::Exemption(rule, earlier)),
        Action::Refuse | Action::Drop | Action::Ask => {
            earlier += 1;
            Some(Right::Rule(rule))
        }
    })
}

/// The write that records a domain before its removal begins.
pub(super) async fn of_domain(
    host: &impl AccountEnvironment,
    name: &str,
    record: &DomainRecord,
) -> Result<Write, StoreError> {
    let fields = SETTINGS.table.map().all(name).read(host).await?;
    let fields = decode(fields.iter().map(|(name, json)| (&name[..], &json[..])));
    let rules = RULES.raw().get(CLUSTER, name).read(host).await?;
    let rules: Vec<Rule> = serde_json::from_slice(&rules.unwrap_or_default()).unwrap_or_default();

    let identity = Identity::of_domain(host.options(), name, record.created);
    let mut rights = EndedRights::default();
    let mut add = |right: Right<'_>| rights.add(&identity, right);

    if record.state == DomainState::Active {
        add(Right::Active);
    }
    for name in CLOSED_BY_DEFAULT.into_iter().chain(WITHOUT_CLOSED_VALUE) {
        add(setting(record, &fields, name));
    }
    let admins = entries(&record.settings, ADMINS).chain(entries(&fields, ADMINS));
    for admin in admins.filter_map(|text| BareJid::new(text).ok()) {
        add(Right::Administrator(&admin));
    }
    for blocked in entries(&fields, BLOCKED) {
        add(Right::Block(blocked));
    }
    for right in of_rules(&rules).flatten() {
        add(right);
    }
    Ok(identity.write(&rights))
}

/// The write that adds the remaining groups to that record. The erasure can repeat it.
pub(super) async fn of_groups(
    host: &impl AccountEnvironment,
    name: &str,
    created: u64,
) -> Result<Option<Write>, StoreError> {
    let groups = GROUPS.table.map().all(name).read(host).await?;
    if groups.is_empty() {
        return Ok(None);
    }
    let identity = Identity::of_domain(host.options(), name, created);
    let mut rights = match identity.select().read(host).await {
        Ok(Some(rights)) => rights,
        Ok(None) | Err(StoreError::Damaged(_)) => return Ok(None),
        Err(error) => return Err(error),
    };

    for (id, json) in groups {
        let group = serde_json::from_slice::<Group>(&json).ok();
        let Some(group) = group.filter(|group| !group.is_from_directory) else {
            continue;
        };
        let owner = GroupId::new(name, &id).to_string();
        let members = GROUP_MEMBERS.table.map().all(&owner).read(host).await?;

        let is_admin = group.role == Some(Role::DomainAdmin);
        let all = members.iter().map(|(it, _)| GroupRight::Member(it));
        let all = all
            .chain(group.rooms.iter().map(GroupRight::Room))
            .chain(group.sees.iter().map(|it| GroupRight::Sees(it)))
            .chain(group.members_see_each_other.then_some(GroupRight::Contacts))
            .chain(is_admin.then_some(GroupRight::Administration));
        for right in all {
            rights.add(&identity, Right::Group(&id, right));
        }
    }
    Ok(Some(identity.write(&rights)))
}
