//! Limits the saved rights of a removed domain and its groups to those that it still had at its
//! removal.

use std::collections::BTreeSet;

use jid::BareJid;
use muster_proto::domains::DomainState;
use muster_proto::ended_rights::{GroupRight, Identity, Right};
use muster_proto::groups::{Group, GroupId, Role};
use muster_proto::rules::Rule;
use muster_tenant_state::domains::DomainRecord;
use muster_tenants::domains::ended_rights::{
    ADMINS, BLOCKED, CLOSED_BY_DEFAULT, WITHOUT_CLOSED_VALUE, entries, of_rules, setting,
};
use serde_json::{Map, Value};

use super::Restore;
use super::ended::Removal;
use super::plan::Plan;
use crate::backup::BackupError;

/// The parts of a removed domain that give rights.
pub(super) struct SavedDomain<'a> {
    pub(super) name: &'a str,
    pub(super) record: DomainRecord,
    /// The settings that administrators have changed at run time.
    pub(super) fields: Map<String, Value>,
    pub(super) rules: Vec<Rule>,
}

impl SavedDomain<'_> {
    /// Why the domain cannot be served before the operator has checked it.
    fn doubts(&self, removal: &Removal) -> Vec<String> {
        if !removal.is_recorded() {
            return vec!["Muster has no record of its rights at the removal".to_owned()];
        }
        let mut doubts = vec![];

        if !removal.had(Right::Active) {
            doubts.push("it was suspended at its removal".to_owned());
        }
        for name in WITHOUT_CLOSED_VALUE {
            if !removal.had(setting(&self.record, &self.fields, name)) {
                doubts.push(format!("its setting {name} was changed after the backup"));
            }
        }
        let blocks = entries(&self.fields, BLOCKED).map(Right::Block);
        let lost = removal.lost_restrictions(blocks.chain(of_rules(&self.rules).flatten()));
        if lost > 0 {
            doubts.push(format!(
                "the backup lacks {lost} of its later rules and blocks"
            ));
        }
        doubts
    }

    fn limit_state(&mut self, removal: &Removal, plan: &mut Plan) {
        let doubts = self.doubts(removal).join(", and ");
        if doubts.is_empty() {
            return;
        }

        // A billing system must not end this suspension.
        self.record.is_for_billing = false;
        self.record.state = DomainState::Suspended;
        plan.note(
            self.name,
            format!("It returns suspended, because {doubts}. Check it before you resume it."),
        );
        let domain = muster_shell::operands(&[self.name]);
        let command = format!("muster domain resume {domain}");
        plan.leave_out(self.name, "the logins of its users", Some(command));
    }

    fn limit_settings(&mut self, removal: &Removal, plan: &mut Plan) {
        // This value permits less than the default, so it stays if the record or the backup has it.
        let (creators, admins) = ("room_creators", Value::from("admins"));
        if removal.had(Right::Setting(creators, &admins)) {
            self.record.settings.insert(creators.into(), admins);
        }

        for name in CLOSED_BY_DEFAULT {
            let Some(value) = self.record.settings.get(name) else {
                continue;
            };
            let value = value.as_str().map_or_else(|| value.to_string(), From::from);
            let assignment = format!("{name}={value}");
            let text = format!("the setting {assignment}");

            // These values permit no more than a default.
            if value == "false" || value == "nobody" || name == creators && value == "admins" {
                continue;
            }
            if removal.had(setting(&self.record, &self.fields, name)) {
                plan.add_right(self.name, text);
            } else {
                self.record.settings.remove(name);
                let assignment = muster_shell::quote(&assignment);
                let domain = muster_shell::operands(&[self.name]);
                let command = format!("muster domain set --set {assignment} {domain}");
                plan.leave_out(self.name, text, Some(command));
            }
        }
    }

    fn limit_rules(&mut self, removal: &Removal, plan: &mut Plan) {
        let saved = std::mem::take(&mut self.rules);

        for (rule, right) in saved.iter().zip(of_rules(&saved)) {
            let text = format!("the rule {:?}", rule.name);
            if right.is_some_and(|it| !it.is_restriction() && !removal.had(it)) {
                plan.leave_out(self.name, text, None);
            } else {
                plan.add_right(self.name, text);
                self.rules.push(rule.clone());
            }
        }
    }
}

impl Restore<'_> {
    /// The record of the removal of a saved domain. A domain of the configuration file has none.
    pub(super) async fn removal_of_domain(&self, name: &str) -> Result<Removal, BackupError> {
        let created = self.holders.domains.get(name).copied().flatten();
        let identity = Identity::of_domain(&self.config.options, name, created.unwrap_or(0));
        self.removal(identity).await
    }

    /// Limits a domain that the cluster lacks.
    pub(super) async fn limit_domain(
        &self,
        domain: &mut SavedDomain<'_>,
        plan: &mut Plan,
    ) -> Result<(), BackupError> {
        let removal = self.removal_of_domain(domain.name).await?;

        domain.limit_state(&removal, plan);
        domain.limit_settings(&removal, plan);
        domain.limit_rules(&removal, plan);
        self.limit_administrators(domain, &removal, plan).await
    }

    async fn limit_administrators(
        &self,
        domain: &mut SavedDomain<'_>,
        removal: &Removal,
        plan: &mut Plan,
    ) -> Result<(), BackupError> {
        let name = domain.name;
        let mut remaining = BTreeSet::new();
        let mut unconfirmed = BTreeSet::new();

        for settings in [&mut domain.fields, &mut domain.record.settings] {
            remaining = entries(settings, ADMINS)
                .filter_map(|text| BareJid::new(text).ok())
                .collect();
            let gone = self.gone(&remaining).await?;
            remaining.retain(|admin| {
                let text = format!("{admin} as administrator");
                if gone.contains(admin) {
                    plan.leave_out(name, text, None);
                } else if removal.had(Right::Administrator(admin)) {
                    plan.add_right(name, text);
                    return true;
                } else {
                    unconfirmed.insert(admin.clone());
                }
                false
            });
            if let Some(list) = settings.get_mut(ADMINS) {
                *list = remaining.iter().map(|admin| admin.as_str()).collect();
            }
        }

        // The command replaces the list of the record, so one command has all names.
        if !unconfirmed.is_empty() {
            let quoted = |admin| muster_shell::quote(&format!("--admin={admin}"));
            let option = Vec::from_iter(remaining.union(&unconfirmed).map(quoted)).join(" ");
            let domain = muster_shell::operands(&[name]);
            let command = format!("muster domain set {option} {domain}");
            let admins = Vec::from_iter(unconfirmed.iter().map(|it| it.as_str())).join(", ");
            plan.leave_out(name, format!("{admins} as administrator"), Some(command));
        }
        Ok(())
    }

    /// Limits a group that the cluster lacks. `removal` is that of its domain.
    pub(super) async fn limit_group(
        &self,
        id: &GroupId,
        group: &mut Group,
        removal: &Removal,
        returning: &BTreeSet<BareJid>,
        plan: &mut Plan,
    ) -> Result<(), BackupError> {
        let had = |right: GroupRight<'_>| removal.had(Right::Group(&id.id, right));
        let command = |option: &str| {
            let domain = muster_shell::quote(&id.domain);
            let option = muster_shell::quote(option);
            let group = muster_shell::operands(&[&id.id]);
            format!("muster group set --domain {domain} {option} {group}")
        };
        let mut report = |text: String, is_added: bool, option: Option<&str>| {
            if is_added {
                plan.add_right(id, text);
            } else {
                plan.leave_out(id, text, option.map(command));
            }
            is_added
        };

        if let Some(role) = group.role {
            let name = serde_json::json!(role);
            let name = name.as_str().unwrap_or_default();
            let is_added = role == Role::DomainAdmin && had(GroupRight::Administration);
            let option = format!("--role={name}");
            if !report(format!("the role {name}"), is_added, Some(&option)) {
                group.role = None;
            }
        }
        if group.members_see_each_other {
            let text = "its members as each other's contacts".to_owned();
            group.members_see_each_other =
                report(text, had(GroupRight::Contacts), Some("--contacts=true"));
        }

        // Each of the next two options replaces a whole list.
        let others = Vec::from_iter(group.sees.iter().map(String::as_str));
        let option = format!("--sees={}", others.join(","));
        group.sees.retain(|other| {
            let text = format!("the members of the group {other:?} as contacts");
            report(text, had(GroupRight::Sees(other)), Some(&option))
        });

        let rooms = Vec::from_iter(group.rooms.intersection(returning).map(|it| it.as_str()));
        let option = format!("--rooms={}", rooms.join(","));
        for room in std::mem::take(&mut group.rooms) {
            let returns = returning.contains(&room);
            // A lost ban can be that of a member of the group.
            let is_added =
                returns && had(GroupRight::Room(&room)) && !self.may_lack_bans(&room).await?;
            let text = format!("the room {room} for its members");
            if report(text, is_added, returns.then_some(option.as_str())) {
                group.rooms.insert(room);
            }
        }
        Ok(())
    }
}
