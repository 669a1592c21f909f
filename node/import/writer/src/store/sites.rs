//! At a site, a command changes only the addresses whose home is this site.
//!
//! The command leaves out the names that the store shows at another home. For all others, the node
//! that confirms the maintenance asks the registrar. While an address has its mark, it does not
//! move, and its name is not released.

use jid::BareJid;
use muster_actors::now;
use muster_proto::options::HostKind;
use muster_proto::site::homes::HomeState;
use muster_proto::site::homes::stored::{self, StoredHome};
use muster_proto::site::{SiteId, SiteTable};
use muster_proto::store::{CLUSTER, Write};
use muster_proto::versions::{SITE_VERSIONS, UNREPORTED};

use super::{Target, patiently};
use crate::jobs::JobKind;
use crate::{ImportError, Refusal, Result};

impl Target<'_> {
    /// Whether the store belongs to a site.
    pub fn is_site(&self) -> bool {
        self.sites.is_some()
    }

    /// Whether the store belongs to another site than the primary one. It then has only copies of
    /// domains and groups.
    pub fn is_branch(&self) -> bool {
        self.sites
            .as_ref()
            .is_some_and(|table| table.me != SiteId::PRIMARY)
    }

    /// Why this site must not change an address, as a text for the operator. A cluster that is no
    /// site refuses none.
    ///
    /// A name that seems free can still be refused by [`Target::begin_maintenance`], so the caller
    /// asks again afterwards.
    ///
    /// # Errors
    /// The store has failed.
    pub async fn site_refusal(&self, address: &BareJid) -> Result<Option<Refusal>> {
        let Some(table) = &self.sites else {
            return Ok(None);
        };
        let known = self.refusals.borrow().get(address).copied();
        if known.is_some() || self.marks.borrow().contains_key(address) {
            return Ok(known);
        }

        let refusal = if self.installation.options().host(address.domain().as_str())
            == Some(HostKind::PubSub)
        {
            self.is_branch().then_some(Refusal::ServiceAtPrimary)
        } else {
            match self
                .home(address)
                .await?
                .record()
                .filter(|record| record.is_in_use(table))
            {
                Some(record) if record.home != table.me => Some(Refusal::Elsewhere),
                Some(record) if record.state != HomeState::Active => Some(Refusal::Moving),
                _ => None,
            }
        };
        self.refusals
            .borrow_mut()
            .extend(refusal.map(|reason| (address.clone(), reason)));
        Ok(refusal)
    }

    /// Adds the stored reports of the other sites to [`Target::versions`].
    pub(super) async fn read_site_versions(&self) -> Result {
        for (id, site) in self.sites.iter().flat_map(SiteTable::peers) {
            let stored = SITE_VERSIONS.get(CLUSTER, &id.0.to_string());
            let version = self.read(stored).await?.unwrap_or(UNREPORTED);
            self.versions.set_site(id, &site.name, version);
        }
        Ok(())
    }

    async fn home(&self, address: &BareJid) -> Result<StoredHome> {
        patiently(async || {
            let [decision, listed] = StoredHome::queries(address);
            StoredHome::read(
                address,
                self.storage.query(decision).await?,
                self.storage.query(listed).await?,
            )
        })
        .await
    }

    /// Fails if a maintenance cannot begin while no node runs. A cancellation needs no new name.
    pub(super) fn check_without_nodes(&self) -> Result {
        let text = "this store belongs to a site, and only a running node can claim names from the other sites. \
                    Start a node, and run the command again";
        if self.is_site() && self.kind != JobKind::Cancellation {
            Err(ImportError::Refused(text.into()))
        } else {
            Ok(())
        }
    }

    /// The write that lets this site release the name, if the maintenance has left no
    /// account or room there.
    pub(super) fn name_check(&self, address: &BareJid) -> Option<Write> {
        self.is_site().then(|| stored::check(address, now()))
    }
}
