//! Shared groups. Only the changes since the last run are applied, so members that were added or
//! removed on Muster stay so.

use std::collections::BTreeSet;

use jid::{BareJid, Jid};
use muster_import::Address;
use muster_proto::groups::{self, Group, GroupError, GroupId, Member, clean_name};
use muster_proto::imported::IMPORTED;
use muster_proto::store::Codec;
use serde::{Deserialize, Serialize};

use super::accounts::Successor;
use super::ledger::{self, CHANGED_ON_BOTH};
use super::report::{Kind, Outcome};
use super::store::patiently;
use super::{Import, ImportError, Refusal, Result};

/// The beginning of the field of a group in the ledger of its domain.
const PREFIX: &str = "group ";

const NOT_YET: &str = "It has no account yet. Import again when the directory has created it.";

const ONE_WAY: &str = "It does not display this group in return. In Muster both would see each other, \
                       so neither does. `muster group set GROUP --sees OTHER` connects them.";

/// A group as it was imported.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct Imported {
    format: String,
    /// `None`: a run has begun to create the group.
    settings: Option<Group>,
    members: BTreeSet<BareJid>,
}

impl From<GroupError> for ImportError {
    fn from(error: GroupError) -> Self {
        match error {
            GroupError::Store(error) => error.into(),
            other => Self::Refused(other.to_string()),
        }
    }
}

fn id_of(source: &muster_import::Group) -> GroupId {
    let domain =
        BareJid::new(&source.domain).map_or_else(|_| source.domain.clone(), |jid| jid.to_string());
    GroupId::new(domain, clean_name(&source.id))
}

/// The groups that the members see. A group of another domain keeps its `@`.
fn displayed(source: &muster_import::Group) -> impl Iterator<Item = String> {
    let suffix = format!("@{}", source.domain);
    let shown = source.displayed.iter();
    shown.map(move |shown| clean_name(shown.strip_suffix(&suffix).unwrap_or(shown)))
}

/// Why a group is left out. `old` is its entry in the ledger.
fn refusal(old: Option<&Imported>, current: Option<&Group>) -> Option<&'static str> {
    match (old, current) {
        (None, Some(_)) => Some("Muster has a group with this id that no import created."),
        (Some(old), None) if old.settings.is_some() => Some(Refusal::RemovedHere.text()),
        _ => None,
    }
}

impl Import<'_> {
    /// Remembers whom a group sees. All groups are noted before the first one is imported.
    pub(super) fn note_displayed(&self, source: &muster_import::Group) {
        self.displayed
            .borrow_mut()
            .insert(id_of(source), displayed(source).collect());
    }

    /// A group as it was imported, and as Muster has it now.
    async fn stored_group(&self, id: &GroupId) -> Result<(Option<Imported>, Option<Group>)> {
        let field = format!("{PREFIX}{}", id.id);
        let ledger = IMPORTED.with(Codec::<Imported>::JSON);
        let old = self.target.read(ledger.get(&id.domain, &field)).await?;
        let current = patiently(async || groups::get(&self.target.host, id).await).await?;
        Ok((old, current))
    }

    pub(super) async fn group(&self, source: &muster_import::Group) -> Result {
        let leave_out = |reason: &str| {
            self.report.left_out(
                Kind::Group,
                1,
                Address::new(&source.id, &source.domain),
                reason,
            );
            Ok(())
        };
        if self.target.is_branch() {
            return leave_out(
                "Only the primary site changes shared groups. Create the group there.",
            );
        }
        let id = id_of(source);
        let host = &self.target.host;
        self.groups.borrow_mut().insert(id.clone());
        let settings = self.group_settings(&id, source).await?;
        if let Err(error) = self.options().check_group(&id, &settings) {
            return leave_out(&error.to_string());
        }
        let field = format!("{PREFIX}{}", id.id);
        let (old, current) = self.stored_group(&id).await?;
        if let Some(reason) = refusal(old.as_ref(), current.as_ref()) {
            return leave_out(reason);
        }
        let old = old.unwrap_or_default();
        let mut new = Imported {
            format: self.formats[0].clone(),
            settings: Some(settings),
            ..Imported::default()
        };
        new.members = self.group_members(&id, source, &old.members).await?;
        if !self.is_complete(&Address::new(&source.id, &source.domain).to_string()) {
            new.members.extend(old.members.iter().cloned());
        }
        if old.settings.is_some()
            && current != old.settings
            && current != new.settings
            && new.settings != old.settings
        {
            self.report
                .detail("settings of a shared group", &id, CHANGED_ON_BOTH);
            new.settings.clone_from(&old.settings);
        }
        let is_same = (&new.settings, &new.members) == (&old.settings, &old.members);
        let changed = if is_same {
            Outcome::Unchanged
        } else {
            Outcome::Changed
        };
        self.report.count(
            Kind::Group,
            if old.settings.is_none() {
                Outcome::New
            } else {
                changed
            },
            1,
        );
        if is_same || !self.target.begin().await? {
            return Ok(());
        }
        // The members must exist, and the ledger must claim the group before it exists.
        self.target
            .write(&id.domain, vec![ledger::write(&id.domain, &field, &old)]);
        self.target.flush().await?;
        if let Some(settings) = new
            .settings
            .as_ref()
            .filter(|_| new.settings != old.settings)
        {
            groups::put(host, &id, settings).await?;
        }
        let added: Vec<_> = new
            .members
            .difference(&old.members)
            .cloned()
            .map(Member::from)
            .collect();
        let removed: Vec<_> = old.members.difference(&new.members).cloned().collect();
        for user in groups::change_members(host, &id, &added, &removed)
            .await?
            .unknown
        {
            self.report
                .detail(format_args!("member {user}"), &id, NOT_YET);
            new.members.remove(&user);
        }
        self.target
            .write(&id.domain, vec![ledger::write(&id.domain, &field, &new)]);
        Ok(())
    }

    async fn group_settings(&self, id: &GroupId, source: &muster_import::Group) -> Result<Group> {
        let mut group = Group::named(clean_name(
            source
                .name
                .as_deref()
                .filter(|it| !it.is_empty())
                .unwrap_or(&id.id),
        ));
        group.description = source.description.clone().unwrap_or_default();
        group.members_see_each_other = false;
        for other in displayed(source) {
            if other == id.id {
                group.members_see_each_other = true;
            } else if let Some(reason) = self.view_refusal(id, &other).await? {
                self.report
                    .detail(format_args!("displayed group {other}"), id, reason);
            } else {
                group.sees.insert(other);
            }
        }
        Ok(group)
    }

    /// Why a group must not see another one. In Muster, such a view is always mutual.
    async fn view_refusal(&self, id: &GroupId, other: &str) -> Result<Option<&'static str>> {
        if other.contains('@') {
            return Ok(Some("It belongs to another domain."));
        }

        let other = GroupId::new(&id.domain, other);
        let is_mutual = self
            .displayed
            .borrow()
            .get(&other)
            .is_some_and(|it| it.contains(&id.id));
        if !is_mutual {
            return Ok(Some(ONE_WAY));
        }

        let (old, current) = self.stored_group(&other).await?;
        Ok(refusal(old.as_ref(), current.as_ref()))
    }

    /// The members that can be in the group. `old` has those of the last run.
    async fn group_members(
        &self,
        id: &GroupId,
        source: &muster_import::Group,
        old: &BTreeSet<BareJid>,
    ) -> Result<BTreeSet<BareJid>> {
        let mut members = BTreeSet::new();
        let is_here = |user: &BareJid| user.domain().as_str() == id.domain;
        for user in self
            .addresses("member", id, &source.members)
            .into_iter()
            .map(Jid::into_bare)
        {
            let is_known = old.contains(&user) || self.owner(&user).is_some();
            let reason = match self.successor(&user).await? {
                _ if !is_here(&user) => "It is no account of the group's domain.",
                Successor::Same if is_known || self.target.account(&user).await?.is_some() => {
                    members.insert(user);
                    continue;
                }
                Successor::Same => NOT_YET,
                other => other.reason(),
            };
            self.report
                .detail(format_args!("member {user}"), id, reason);
        }
        if source.has_all_users {
            self.report.warn(format!(
                "The group {id} has all imported users. New accounts do not join it by themselves."
            ));
            let owners = self.owners.borrow();
            members.extend(
                owners
                    .iter()
                    .filter(|(user, it)| is_here(user) && it.refusal.is_none())
                    .map(|it| it.0.clone()),
            );
        }
        Ok(members)
    }

    /// Removes the groups that the old server has deleted, unless they were changed on Muster.
    pub(super) async fn remove_missing_groups(&self, domain: &str) -> Result {
        let host = &self.target.host;
        let ledger = self.target.read(ledger::Ledger::select(domain)).await?;
        for field in ledger.sections.keys() {
            let Some(id) = field.strip_prefix(PREFIX) else {
                continue;
            };
            let Some(old) = ledger.get::<Imported>(field)? else {
                continue;
            };
            let id = GroupId::new(domain, id);
            if self.groups.borrow().contains(&id)
                || !self.formats.contains(&old.format)
                || !self.is_complete(domain)
                || !self.is_complete(&Address::new(&id.id, domain).to_string())
            {
                continue;
            }
            let current = patiently(async || groups::get(host, &id).await).await?;
            let members =
                patiently(async || groups::members(host, &id, "", old.members.len() + 1).await)
                    .await?;
            if current.is_some()
                && (current != old.settings
                    || members.iter().any(|it| !old.members.contains(&it.address)))
            {
                self.report.left_out(Kind::Group, 1, &id, CHANGED_ON_BOTH);
                continue;
            }
            self.report.count(Kind::Group, Outcome::Removed, 1);
            if self.target.begin().await? {
                groups::remove(host, &id).await?;
                self.target
                    .write(domain, vec![IMPORTED.remove(domain, field)]);
            }
        }
        Ok(())
    }
}
