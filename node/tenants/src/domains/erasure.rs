//! Erases the data of removed domains. The owner of a domain's name on the ring does it, and every
//! step can be repeated.
//!
//! The record of the domain goes last. So another node continues after a crash, and the name is
//! not free before. Each site erases its own part. The primary site removes the record after all
//! others have finished.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::{join_all, try_join_all};
use jid::{BareJid, Jid};
use muster_actors::System;
use muster_actors::storage::Batch;
use muster_actors::tasks::{Next, Singleton};
use muster_import_writer::IMPORTS;
use muster_import_writer::jobs::JOBS;
use muster_proto::accounts::files::{DISCARDED_FILES, UPLOADS};
use muster_proto::accounts::{self, AccountEnvironment, AccountError, Operation, REMOVALS};
use muster_proto::domains::DomainState;
use muster_proto::events::journal::JOURNAL_HEADS;
use muster_proto::names::{self, Name};
use muster_proto::options::Domain;
use muster_proto::pubsub::PUBSUB_NODES;
use muster_proto::room::{DESTROYED_ROOMS, ROOMS};
use muster_proto::rules::{self, RuleList};
use muster_proto::site::copy;
use muster_proto::stanza::{IqType, Stanza};
use muster_proto::store::catalogue::{self, Table};
use muster_proto::store::{CLUSTER, FieldRange, Page, Write, table};
use muster_proto::xml::{Build, el};
use muster_proto::{Element, audit, groups, ns};
use muster_tenant_state::domains::StoredDomains;

use super::{DomainAdmin, DomainError, ended_rights};

table! {
    /// The removed domains whose data this site has erased, each with the time of its creation.
    ERASED_DOMAINS: Map<str, u64> = "erased-domains", Codec::JSON,
    owner: Cluster, removal: Keep, moved: No, readers: All, damaged: Skip, flags: [Access];
}

const TASK: Singleton = Singleton {
    name: "domain-erasure",
    interval: Duration::from_secs(1),
    takes_turns: true,
};
/// After this time, the erasure of a domain gives way to those of the other domains.
const TIME_SLICE: Duration = Duration::from_secs(10);
/// The number of accounts, rooms or nodes that are erased at once.
const AT_ONCE: usize = 32;

/// Erases domains as long as the node runs.
pub fn start(system: &System, stored: Arc<StoredDomains>) {
    let removed = |system: &System| {
        let domains = &system.options().domains;
        let all = domains
            .has_inactive()
            .then(|| domains.iter())
            .into_iter()
            .flatten();
        all.filter(|it| it.state == DomainState::Removing)
            .map(|it| it.name.clone())
            .collect()
    };
    system.on_owner_of_each(TASK, removed, move |system, name| {
        let stored = stored.clone();
        async move || {
            let domain = system
                .options()
                .domain(&name)
                .map(|domain| Domain::clone(&domain));
            let Some((domain, record)) = domain.zip(stored.record(&name)) else {
                return Ok(Next::End);
            };
            let admin = DomainAdmin {
                system: system.clone(),
                stored: &stored,
            };
            let erasure = Erasure {
                admin: &admin,
                domain: &domain,
                created: record.created,
                began: Instant::now(),
            };
            if erasure.check().is_err() {
                return Ok(Next::End);
            }
            erasure.run().await?;
            Ok(Next::Interval)
        }
    });
}

struct Erasure<'a> {
    admin: &'a DomainAdmin<'a>,
    domain: &'a Domain,
    /// See [`muster_tenant_state::domains::DomainRecord::created`].
    created: u64,
    /// The start of this time slice.
    began: Instant,
}

fn unfinished(why: impl ToString) -> DomainError {
    DomainError::Unavailable(why.to_string())
}

/// The writes that remove everything that is stored under a name, except the heads of journals.
fn removals(owner: &str) -> Vec<Write> {
    catalogue::all()
        .filter(|table| table.name != JOURNAL_HEADS.name)
        .map(|table| Write::Remove(table.key(owner)))
        .collect()
}

impl Erasure<'_> {
    /// Fails during a legal hold, and if another node has the task or has finished it. The name can
    /// belong to a new domain by then.
    fn check(&self) -> Result<(), DomainError> {
        if self.admin.system.options().holds_part_of(self.domain) {
            return Err(unfinished(muster_proto::archive::HELD));
        }
        let record = self.admin.stored.record(&self.domain.name);
        let is_removing = record
            .is_some_and(|it| it.state == DomainState::Removing && it.created == self.created);
        let is_own = is_removing && self.admin.system.owns_name(&self.domain.name);
        is_own
            .then_some(())
            .ok_or_else(|| unfinished("another node has the task"))
    }

    /// Whether the time slice is over. Only a step that has erased something asks, so each
    /// time slice makes progress.
    fn is_time_slice_over(&self) -> bool {
        self.began.elapsed() >= TIME_SLICE
    }

    /// Erases the data of the domain, until nothing is left or the time slice is over.
    async fn run(&self) -> Result<(), DomainError> {
        let Domain {
            name,
            conference,
            pubsub,
            ..
        } = self.domain;
        let host = self.admin.system.accounts();
        let is_primary = host.options().sites.is_primary();
        if ERASED_DOMAINS.get(CLUSTER, name).read(&host).await? == Some(self.created) {
            return if is_primary {
                self.remove_record().await
            } else {
                Ok(())
            };
        }
        if !self.admin.notify().await {
            return Err(unfinished("a node has not confirmed the removal"));
        }
        self.check()?;
        // A command that begins its job after this query finds that the domain is being removed.
        if JOBS.contains(CLUSTER, name).read(&host).await? {
            return Err(unfinished(format!(
                "an import or a restore is unfinished; wait for its end, or run `muster import --cancel {name}`",
                name = muster_shell::quote(&name)
            )));
        }
        if is_primary {
            if let Some(record) = ended_rights::of_groups(&host, name, self.created).await? {
                self.write(vec![record]).await?;
            }
            groups::remove_all(&host, name).await.map_err(unfinished)?;
            rules::store(&host, &RuleList::new(name, vec![]).map_err(unfinished)?).await?;
        }
        // Otherwise the groups of other domains would create the rooms again.
        self.retire(conference).await?;
        let rooms = self
            .drain(ROOMS.table, conference, async |room, _| {
                self.destroy_room(room).await?;
                self.erase_missed_messages(room).await
            })
            .await?;
        if rooms.is_break() {
            return Ok(());
        }
        let destroyed = self
            .drain(DESTROYED_ROOMS.table, conference, async |room, _| {
                self.erase_missed_messages(room).await
            })
            .await?;
        if destroyed.is_break() {
            return Ok(());
        }
        let nodes = self
            .drain(PUBSUB_NODES.table, pubsub, async |node, listing| {
                self.delete_node(node, listing).await
            })
            .await?;
        if nodes.is_break() {
            return Ok(());
        }
        // The ledgers of imported rooms and nodes outlive them.
        for service in [conference, pubsub] {
            let rest = self
                .drain(IMPORTS.table, service, async |_, _| Ok(()))
                .await?;
            if rest.is_break() {
                return Ok(());
            }
        }
        if self.remove_accounts().await?.is_break() {
            return Ok(());
        }
        self.discard_imported_files().await?;
        accounts::resume(&host, name).await?;
        if REMOVALS.count(name).read(&host).await? > 0 {
            return Err(unfinished("the removal of an account is not complete"));
        }
        self.hand_over_files().await?;
        for service in [name, pubsub] {
            self.retire(service).await?;
        }
        if is_primary {
            self.write(muster_proto::revisions::forget(name)).await?;
        }
        for (owner, _) in self.domain.hosts() {
            let mut writes = removals(owner);
            writes.retain(|write| is_primary || !copy::is_copied(write.key().collection));
            self.write(writes).await?;
        }
        // Each node assigns the last counts of the domain to this tenant, before the name can
        // have another holder.
        if !self.admin.notify().await {
            return Err(unfinished("a node has not confirmed the erasure"));
        }
        if !host.options().sites.is_enabled() {
            return self.remove_record().await;
        }
        self.write(vec![ERASED_DOMAINS.set(CLUSTER, name, &self.created)])
            .await
    }

    /// Frees the name, unless another site still has data of the domain.
    async fn remove_record(&self) -> Result<(), DomainError> {
        let name = &self.domain.name;
        let host = self.admin.system.accounts();
        for (site, _) in host
            .options()
            .sites
            .table()
            .iter()
            .flat_map(|table| table.peers())
        {
            let erased = ERASED_DOMAINS.get(CLUSTER, name);
            if host
                .query_site(site, erased.query)
                .await
                .and_then(erased.decode)
                != Ok(Some(self.created))
            {
                return Ok(());
            }
        }
        self.admin
            .change(name, None, |record| {
                Ok(record.filter(|record| record.created != self.created))
            })
            .await?;
        audit!(
            host.options(),
            None,
            audit::SERVER,
            domain = name,
            "the data of a removed domain is erased"
        );
        Ok(())
    }

    async fn write(&self, writes: Vec<Write>) -> Result<(), DomainError> {
        self.check()?;
        Ok(self
            .admin
            .system
            .storage()
            .write(Batch::unfenced(writes))
            .await?)
    }

    /// The first fields of a map, also damaged ones.
    async fn page(
        &self,
        table: &'static Table,
        owner: &str,
    ) -> Result<Vec<(String, Vec<u8>)>, DomainError> {
        Ok(table
            .map()
            .pages(owner, AT_ONCE)
            .next(&*self.admin.system.storage())
            .await?
            .unwrap_or_default())
    }

    /// Erases the entities that an index names, and removes their entries. Breaks
    /// when the time slice is over.
    async fn drain(
        &self,
        index: &'static Table,
        owner: &str,
        erase: impl AsyncFn(&str, &[u8]) -> Result<(), DomainError>,
    ) -> Result<ControlFlow<()>, DomainError> {
        loop {
            let page = self.page(index, owner).await?;
            if page.is_empty() {
                return Ok(ControlFlow::Continue(()));
            }
            self.check()?;
            try_join_all(page.iter().map(|(name, value)| erase(name, value))).await?;
            try_join_all(page.iter().map(|(name, _)| self.write(removals(name)))).await?;
            self.write(
                page.into_iter()
                    .map(|(name, _)| index.map().remove(owner, &name))
                    .collect(),
            )
            .await?;
            if self.is_time_slice_over() {
                return Ok(ControlFlow::Break(()));
            }
        }
    }

    /// Removes the accounts of the domain. Breaks when the time slice is over.
    async fn remove_accounts(&self) -> Result<ControlFlow<()>, DomainError> {
        let host = self.admin.system.accounts();
        let remove = async |account: BareJid| {
            let outcome = muster_proto::accounts::run(&host, &account, Operation::Remove).await;
            match outcome {
                Ok(()) | Err(AccountError::Unknown) => Ok(()),
                Err(error) => Err(unfinished(error)),
            }
        };
        let mut range = FieldRange {
            limit: AT_ONCE,
            ..FieldRange::default()
        };
        while let Some(page) = host
            .providers
            .next_page(&self.domain.name, &mut range)
            .await?
        {
            self.check()?;
            // Each removal runs to its end, because a cancelled one keeps its lock for a minute.
            join_all(page.into_iter().map(&remove))
                .await
                .into_iter()
                .collect::<Result<(), _>>()?;
            if self.is_time_slice_over() {
                return Ok(ControlFlow::Break(()));
            }
        }
        Ok(ControlFlow::Continue(()))
    }

    /// Sends a request that removes an entity. An entity that does not exist is no error.
    async fn request(&self, to: &str, payload: &Element) -> Result<(), DomainError> {
        let Ok(to) = Jid::stored(to) else {
            return Ok(());
        };
        let request = Stanza::iq(IqType::Set, "", Some(payload)).with_to(to.clone());
        let answer = self
            .admin
            .system
            .request(request)
            .await
            .map_err(unfinished)?;
        match answer.child("error", ns::CLIENT) {
            Some(error)
                if !error
                    .children()
                    .any(|child| child.name() == "item-not-found") =>
            {
                Err(unfinished(format!(
                    "{to} has answered {}",
                    String::from(&error)
                )))
            }
            _ => Ok(()),
        }
    }

    async fn destroy_room(&self, room: &str) -> Result<(), DomainError> {
        self.request(
            room,
            &el("query", ns::MUC_OWNER).child(el("destroy", ns::MUC_OWNER)),
        )
        .await
    }

    /// Erases what destroyed rooms of this name keep. Their recipients can belong to other domains.
    async fn erase_missed_messages(&self, room: &str) -> Result<(), DomainError> {
        self.request(room, &el("erase", ns::INSPECTION)).await
    }

    async fn delete_node(&self, address: &str, listing: &[u8]) -> Result<(), DomainError> {
        let listing = PUBSUB_NODES.decode_value(&self.domain.pubsub, &address, listing.to_vec())?;
        let Some(listing) = listing else {
            return Ok(());
        };
        let delete = el("delete", ns::PUBSUB_OWNER).with("node", &listing.node);
        self.request(
            &self.domain.pubsub,
            &el("pubsub", ns::PUBSUB_OWNER).child(delete),
        )
        .await
    }

    /// Queues the imported files that have no account for deletion, as [`accounts::files`]
    /// does for an account.
    async fn discard_imported_files(&self) -> Result<(), DomainError> {
        let name = &self.domain.name;
        let storage = self.admin.system.storage();
        let oldest = || {
            UPLOADS.page(
                name,
                Page {
                    limit: AT_ONCE,
                    ..Page::default()
                },
            )
        };
        while let entries @ [.., (last, _)] = &oldest().read(&*storage).await?[..] {
            let due_now = entries.iter().map(|(_, path)| format!("{:016} {path}", 0));
            self.write(
                due_now
                    .map(|file| DISCARDED_FILES.set(name, &file, &()))
                    .collect(),
            )
            .await?;
            self.write(vec![UPLOADS.trim(name, *last)]).await?;
        }
        Ok(())
    }

    /// Waits for the files that are due. Deletions that must be repeated later, or wait for a legal
    /// hold, move to the queue of the first domain.
    async fn hand_over_files(&self) -> Result<(), DomainError> {
        let options = &*self.admin.system.options();
        let first = options
            .domains
            .first()
            .map(|first| first.name.clone())
            .unwrap_or_default();
        let own = &self.domain.name;
        loop {
            let page = self.page(DISCARDED_FILES.table, own).await?;
            let Some((oldest, _)) = page.first() else {
                return Ok(());
            };
            if options.upload.is_some()
                && !options.holds_files()
                && accounts::files::is_first_attempt(oldest)
            {
                return Err(unfinished("files remain to be deleted"));
            }
            self.write(
                page.iter()
                    .map(|(name, _)| DISCARDED_FILES.set(&first, name, &()))
                    .collect(),
            )
            .await?;
            self.write(
                page.into_iter()
                    .map(|(name, _)| DISCARDED_FILES.remove(own, &name))
                    .collect(),
            )
            .await?;
        }
    }

    /// Revokes the rights that the addresses of a host have outside the domain.
    async fn retire(&self, host: &str) -> Result<(), DomainError> {
        self.check()?;
        match Name::parse(host) {
            Some(name) => Ok(names::retire(&self.admin.system.accounts(), &name).await?),
            None => Ok(()),
        }
    }
}
