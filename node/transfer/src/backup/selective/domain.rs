//! The data of a domain apart from its addresses: its record, its settings, its
//! rules and its groups.

use std::collections::{BTreeMap, BTreeSet};

use jid::BareJid;
use muster_proto::accounts::files::UPLOADS;
use muster_proto::ended_rights::{GroupRight, Right};
use muster_proto::groups::{self, GROUP_MEMBERS, GROUPS, Group, GroupError, GroupId, Member};
use muster_proto::rules::{self, RULES, Rule, RuleList};
use muster_proto::runtime_settings::SETTINGS;
use muster_proto::store::CLUSTER;
use muster_tenant_state::domains::{DomainRecord, add_in_store};
use muster_tenants::domains::ended_rights::{self, ADMINS};

use super::Restore;
use super::ended::Removal;
use super::ended_domain::SavedDomain;
use super::plan::Plan;
use super::saved::Row;
use crate::backup::{BackupError, refused, secret};

/// The settings that give no right. An existing domain gets no others.
const WITHOUT_RIGHTS: [&str; 3] = ["motd", "welcome", "imported"];

fn unusable_rules(name: &str, why: &str) -> BackupError {
    refused(format!(
        "the saved rules of {name} cannot be used ({why}). Use an earlier backup"
    ))
}

fn failed(id: &GroupId, error: &GroupError) -> BackupError {
    refused(format!("the group {id} cannot be written: {error}"))
}

impl Restore<'_> {
    /// Restores the record, the settings and the rules of a domain. `record` is its saved record if
    /// the cluster lacks the domain.
    pub(super) async fn domain(
        &self,
        name: &str,
        record: Option<&DomainRecord>,
        plan: &mut Plan,
    ) -> Result<(), BackupError> {
        let mut settings = self
            .missing(SETTINGS.table, name, self.saved.all(name, SETTINGS.table)?)
            .await?;
        let is_right =
            |row: &mut Row| record.is_none() && !WITHOUT_RIGHTS.contains(&row.field.as_str());
        for Row { field, value, .. } in settings.extract_if(.., is_right) {
            let value = String::from_utf8_lossy(&value);
            plan.leave_out(
                name,
                format!("the setting {field}, which was {value}"),
                None,
            );
        }
        plan.count(SETTINGS.name, settings.len());
        let rules = self.missing_rules(name).await?;

        if let Some(record) = record {
            let fields = settings.iter().map(|it| (&it.field[..], &it.value[..]));
            let domain = SavedDomain {
                name,
                record: record.clone(),
                fields: ended_rights::decode(fields),
                rules,
            };
            self.add_domain(domain, settings, plan).await?;
        } else {
            if !rules.is_empty() {
                plan.leave_out(name, "its rules", None);
            }
            let writes = settings
                .into_iter()
                .map(|row| row.into_write(SETTINGS.table, name));
            self.write(name, writes.collect()).await?;
        }
        self.files_without_account(name, plan).await
    }

    /// Adds a removed domain again, with its saved `settings`.
    async fn add_domain(
        &self,
        mut domain: SavedDomain<'_>,
        settings: Vec<Row>,
        plan: &mut Plan,
    ) -> Result<(), BackupError> {
        let name = domain.name;
        plan.domains.push(name.to_owned());
        self.limit_domain(&mut domain, plan).await?;
        self.note_old_secrets(name, &domain.record, plan)?;

        let mut writes = vec![];
        for mut row in settings {
            if let Some(admins) = domain.fields.get(ADMINS).filter(|_| row.field == ADMINS) {
                row.value = admins.to_string().into_bytes();
            }
            writes.push(row.into_write(SETTINGS.table, name));
        }
        if !domain.rules.is_empty() {
            let list =
                RuleList::new(name, domain.rules).map_err(|why| unusable_rules(name, &why))?;
            plan.count(RULES.name, 1);
            writes.extend(rules::writes(&self.target.host, &list));
        }

        if self.is_dry_run {
            return Ok(());
        }
        add_in_store(&self.target.host, self.config, name, &domain.record, writes)
            .await
            .map_err(|error| refused(format!("{name} cannot be added again: {error}")))
    }

    fn note_old_secrets(
        &self,
        name: &str,
        record: &DomainRecord,
        plan: &mut Plan,
    ) -> Result<(), BackupError> {
        let has_secrets = !record.secrets.is_empty() || record.uploaded.is_some();
        let saved = self.backup.summary.secret.as_ref().map(|secret| &secret.0);

        if has_secrets && saved != secret::current(self.config)?.as_ref() {
            plan.note(name, "The server secret has changed since the backup. Enter the passwords and the certificate of the domain again.");
        }
        Ok(())
    }

    /// The saved rules of a domain that has none.
    async fn missing_rules(&self, name: &str) -> Result<Vec<Rule>, BackupError> {
        let Some(row) = self
            .missing(RULES.table, CLUSTER, self.saved.all(name, RULES.table)?)
            .await?
            .pop()
        else {
            return Ok(vec![]);
        };

        serde_json::from_slice(&row.value).map_err(|error| unusable_rules(name, &error.to_string()))
    }

    /// Restores the index of the imported files whose uploader is unknown.
    async fn files_without_account(&self, name: &str, plan: &mut Plan) -> Result<(), BackupError> {
        let mut rows = self.saved.rows(name, UPLOADS.table);

        while let Some(batch) = rows.next_batch()? {
            let missing = self.missing(UPLOADS.table, name, batch).await?;
            plan.count(UPLOADS.name, missing.len());
            self.write(
                name,
                missing
                    .into_iter()
                    .map(|row| row.into_write(UPLOADS.table, name))
                    .collect(),
            )
            .await?;
        }
        Ok(())
    }

    /// Restores the missing groups of the chosen domains, with their `returning` members and rooms.
    /// `accepted` also has the chosen addresses that still exist.
    pub(super) async fn groups(
        &self,
        accepted: &BTreeSet<BareJid>,
        returning: &BTreeSet<BareJid>,
        plan: &mut Plan,
    ) -> Result<(), BackupError> {
        let mut created = BTreeSet::new();
        let mut removals = BTreeMap::new();
        for domain in self.scope.domains.keys() {
            let removal = self.removal_of_domain(domain).await?;
            for row in self
                .missing(GROUPS.table, domain, self.saved.all(domain, GROUPS.table)?)
                .await?
            {
                let id = GroupId::new(domain, &row.field);
                let group = self.returning_group(&id, &row, &removal, returning, plan);
                let Some(group) = group.await? else {
                    continue;
                };
                plan.count(GROUPS.name, 1);
                if !self.is_dry_run {
                    groups::put(&self.target.host, &id, &group)
                        .await
                        .map_err(|error| failed(&id, &error))?;
                }
                created.insert(id);
            }
            removals.insert(domain, removal);
        }

        for owner in self.saved.owners(GROUP_MEMBERS.table) {
            let Some(id) = owner
                .split_once('/')
                .map(|(domain, id)| GroupId::new(domain, id))
            else {
                continue;
            };
            let removal = removals.get(&id.domain).filter(|_| created.contains(&id));
            self.members(&id, accepted, returning, removal, plan)
                .await?;
        }

        // The domain changes from now on, so its record must not confirm a later restore.
        for (domain, removal) in removals {
            self.write(domain, Vec::from_iter(removal.clear())).await?;
        }
        Ok(())
    }

    /// Names the saved groups of the chosen accounts. A branch cannot change them.
    pub(super) fn note_groups_of_primary(&self, plan: &mut Plan) {
        for group in self.saved.owners(GROUP_MEMBERS.table) {
            plan.note(
                group,
                "Only the primary site changes this group. Add its missing members there.",
            );
        }
    }

    /// The settings with which a group returns. `None`: it does not return.
    async fn returning_group(
        &self,
        id: &GroupId,
        saved: &Row,
        removal: &Removal,
        returning: &BTreeSet<BareJid>,
        plan: &mut Plan,
    ) -> Result<Option<Group>, BackupError> {
        let Ok(mut group) = serde_json::from_slice::<Group>(&saved.value) else {
            plan.note(id, "The backup has a damaged record of this group.");
            return Ok(None);
        };
        if group.is_from_directory {
            plan.note(
                id,
                "The synchronisation with the directory creates this group again, without its rooms.",
            );
            return Ok(None);
        }

        self.limit_group(id, &mut group, removal, returning, plan)
            .await?;
        let checked = self.config.options.check_group(id, &group);
        Ok(checked
            .map_err(|error| plan.note(id, format!("The group does not return. {error}")))
            .ok()
            .map(|()| group))
    }

    /// Adds the `returning` members that the `removal` of the domain confirms, and names the other
    /// missing ones. Only a group that this run has restored has a `removal`.
    async fn members(
        &self,
        id: &GroupId,
        accepted: &BTreeSet<BareJid>,
        returning: &BTreeSet<BareJid>,
        removal: Option<&Removal>,
        plan: &mut Plan,
    ) -> Result<(), BackupError> {
        let host = &self.target.host;
        let owner = id.to_string();
        let present = groups::get(host, id).await?;
        if removal.is_none() && present.is_none_or(|group| group.is_from_directory) {
            return Ok(());
        }

        let mut rows = self.saved.rows(&owner, GROUP_MEMBERS.table);
        while let Some(batch) = rows.next_batch()? {
            let member = |row: Row| {
                let address = BareJid::stored(&row.field)
                    .ok()
                    .filter(|it| accepted.contains(it))?;
                Some(Member {
                    address,
                    name: String::from_utf8(row.value)
                        .ok()
                        .filter(|name| !name.is_empty()),
                })
            };
            let missing = self.missing(GROUP_MEMBERS.table, &owner, batch).await?;
            let mut members: Vec<_> = missing.into_iter().filter_map(member).collect();

            members.retain(|Member { address, .. }| {
                let text = format!("{address} as member");
                let right = Right::Group(&id.id, GroupRight::Member(address.as_str()));
                let joins = returning.contains(address) && removal.is_some_and(|it| it.had(right));
                if joins {
                    plan.add_right(id, text);
                } else {
                    let domain = muster_shell::quote(&id.domain);
                    let names = muster_shell::operands(&[&id.id, address.as_str()]);
                    let command = format!("muster group add-member --domain {domain} {names}");
                    plan.leave_out(id, text, Some(command));
                }
                joins
            });
            plan.count(GROUP_MEMBERS.name, members.len());
            if !self.is_dry_run && !members.is_empty() {
                groups::change_members(host, id, &members, &[])
                    .await
                    .map_err(|error| failed(id, &error))?;
            }
        }
        Ok(())
    }
}
