//! Claims of names, the grants of a [registrar](muster_proto::site::SiteTable::registrar), and the
//! check that precedes the loading of an account or a room.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use jid::BareJid;
use muster_actors::other_sites::{Residence, SiteError};
use muster_actors::requests::{Request, SiteSenders};
use muster_actors::{now, sabotage};
use muster_backoff::Backoff;
use muster_cluster::clock;
use muster_cluster::simulation;
use muster_proto::accounts::{self, AccountError, Outcome};
use muster_proto::room::{DESTROYED_ROOMS, ROOM};
use muster_proto::site::homes::decisions::{self, Grant};
use muster_proto::site::homes::moves::MoveStep;
use muster_proto::site::homes::stored::{self, Decision, Progress, StoredHome};
use muster_proto::site::homes::{HomeEntry, HomeRecord, HomeState};
use muster_proto::site::table::SITES;
use muster_proto::site::trust::Senders;
use muster_proto::site::{Location, SiteId, SiteTable};
use muster_proto::store::CLUSTER;
use muster_proto::token_bucket::Rate;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::{Homes, POLL};
use crate::error::HomeError;

// queue: Loads at a site that is being recovered | {RECOVERY_TIME_MAX} | – | {RECOVERY_CHECK} | The inputs are refused.

/// The queries of one node to other registrars, about rooms that nobody wants to create.
const LOOKUP_RATE: Rate = Rate {
    tokens: 100,
    period: Duration::from_secs(1),
};
/// A claim waits this long for a registrar that is still completing its registry.
const COMPLETION_TIME_MAX: Duration = Duration::from_secs(5);
/// An entity waits this long for a recovered site to learn which addresses have moved.
const RECOVERY_TIME_MAX: Duration = Duration::from_secs(60);
/// The pauses between its checks.
const RECOVERY_CHECK: Backoff = Backoff::millis(50, 1_000);

/// Asks a registrar for the home of a name. The response is none if the name is free.
#[derive(Serialize, Deserialize)]
pub(crate) struct Claim {
    address: BareJid,
    is_room: bool,
    /// Whether a free name is granted to the asking site.
    creates: bool,
    /// The record that the asking site has. The registrar can lack a recent removal.
    known: Option<HomeRecord>,
}

impl Request for Claim {
    const NAME: &'static str = "claim-name";
    const SENDERS: SiteSenders<Self> = Some(|_| Senders::Checked);
    type State = Homes;
    type Response = Option<HomeRecord>;

    async fn answer(self, homes: Arc<Homes>, from: SiteId) -> Result<Self::Response, String> {
        homes.homes_loaded().await;
        let options = &homes.options.load();
        let address = &self.address;
        if self.creates
            && !options.trusts(from)
            && options.has_role(address)
            && options.home_record(address).is_none()
        {
            return Err(format!(
                "{address} has an administrative role. {}",
                homes.refuse_site(from, Self::NAME)
            ));
        }

        Ok(homes.answer_claim(self, from).await?)
    }
}

fn localpart(address: &BareJid) -> &str {
    address.node().map_or("", |node| node.as_str())
}

impl Homes {
    /// Makes this site the home of a new account. The caller holds the lock of the account.
    ///
    /// # Errors
    /// The name has another home, its registrar cannot decide now, or a site has not confirmed the
    /// removal of the previous account.
    pub(crate) async fn claim_account(self: &Arc<Self>, address: &BareJid) -> Outcome {
        let table = self.table_of_sites()?;
        let found = self.read_home(address).await?;
        if Progress::generation(&table) > 0 && self.is_lost_in_recovery(address, &found).await? {
            // The check removes the rights of the lost account, which a new one must not get.
            self.write_unfenced(vec![stored::check(address, now())])
                .await?;
            return Err(AccountError::NotPurged);
        }

        // A name that was released has had the same confirmation.
        let is_kept = found
            .record()
            .is_some_and(|it| (it.home, it.state) == (table.me, HomeState::Active));
        if is_kept
            && accounts::removed_at(&self.accounts.service(), address)
                .await?
                .is_some()
        {
            self.await_forgotten(address).await?;
        }

        self.become_home(address, false).await
    }

    /// Makes sure that this site is the home of an address that an import or a restore has marked.
    ///
    /// A release that has read the decision before this claim fails, and a later
    /// one finds the mark.
    ///
    /// # Errors
    /// As for [`Homes::claim_account`]. Or the address is moving.
    pub(crate) async fn claim_for_maintenance(
        self: &Arc<Self>,
        address: &BareJid,
        is_room: bool,
    ) -> Outcome {
        if !is_room && self.providers.exists(address).await?.is_none() {
            self.claim_account(address).await
        } else {
            self.become_home(address, is_room).await
        }
    }

    /// Claims the name, and fails unless this site is then its active home.
    async fn become_home(self: &Arc<Self>, address: &BareJid, is_room: bool) -> Outcome {
        match self.claim(address, is_room, true).await? {
            Some(record) if record.home != self.options.sites.me() => {
                Err(AccountError::Elsewhere(record.home))
            }
            Some(record) if record.state == HomeState::Active => Ok(()),
            _ => Err(AccountError::Busy),
        }
    }

    /// Asks the registrar about a room without a record. With `creates`, a free name is claimed.
    pub(crate) async fn locate_room(
        self: &Arc<Self>,
        room: &BareJid,
        creates: bool,
    ) -> Result<Residence, HomeError> {
        self.claim(room, true, creates).await?;
        Ok(self.recorded_residence(room).unwrap_or(Residence::Unknown))
    }

    /// Decides whether this site may load the entity of an address, by its stored record. A
    /// recovered site first waits until it knows which addresses have moved.
    pub(crate) async fn residence(
        self: &Arc<Self>,
        address: &BareJid,
        is_room: bool,
    ) -> Result<Residence, HomeError> {
        let since = Instant::now();
        while !self.knows_homes() || !self.is_loaded.load(Ordering::Acquire) {
            if since.elapsed() > RECOVERY_TIME_MAX {
                return Err(HomeError::busy("This site is being recovered."));
            }
            sleep(RECOVERY_CHECK.pause_after(since.elapsed(), simulation::random())).await;
        }

        let found = self.decide(address, |_| None).await?;
        self.check_copied(&found)?;

        // The stanzas that the home has accepted before it began to hold them
        // must still be handled.
        let is_stopping = found
            .decision
            .moving
            .as_ref()
            .is_some_and(|it| it.step == MoveStep::Stopping);
        if is_stopping && found.decision.record == self.record_in_use(address) {
            return Ok(Residence::Here);
        }

        self.check_cleaned(address, &found)?;
        let is_adopting = self.options.sites.homes().is_adopting();
        let residence = self.recorded_residence(address);

        if is_room
            && (matches!(residence, Some(Residence::Here)) || residence.is_none() && is_adopting)
        {
            if self.is_stored_room(address).await? {
                return Ok(Residence::Here);
            }
            // The name of a temporary room can be released at this moment.
            self.renew_name(address, true).await?;
        }

        let table = self.table_of_sites()?;
        Ok(match self.recorded_residence(address) {
            Some(residence) => residence,
            None if is_room => Residence::Unknown,
            None if self.options.load().location(address) != Location::Here => Residence::Elsewhere,
            None if is_adopting || self.progress.lock().is_complete(&table) => Residence::Here,
            None => Residence::Unknown,
        })
    }

    /// Whether the record in memory places the address at this site. `None`: no site has the name.
    fn recorded_residence(&self, address: &BareJid) -> Option<Residence> {
        let record = self.record_in_use(address)?;
        let is_here = record.home == self.options.sites.me() && record.state != HomeState::Copying;
        Some(if is_here {
            Residence::Here
        } else {
            Residence::Elsewhere
        })
    }

    /// Fails if this site still has the data of an address that has moved, and was
    /// removed at its new home.
    fn check_cleaned(&self, address: &BareJid, found: &StoredHome) -> Result<(), HomeError> {
        if found.decision.moving.is_some() && self.record_in_use(address).is_none() {
            Err(HomeError::busy(
                "This site has not finished a move of this name.",
            ))
        } else {
            Ok(())
        }
    }

    pub(super) async fn is_stored_room(&self, room: &BareJid) -> Result<bool, HomeError> {
        // A destroyed room can still have messages for its subscribers.
        let destroyed = DESTROYED_ROOMS.contains(room.domain().as_str(), room);
        Ok(ROOM.raw().get(room).read(&*self.storage).await?.is_some()
            || destroyed.read(&*self.storage).await?)
    }

    /// Returns the record of a name. If this site has none in use, the name's registrar is asked.
    /// With `creates`, the registrar grants a free name to this site.
    async fn claim(
        self: &Arc<Self>,
        address: &BareJid,
        is_room: bool,
        creates: bool,
    ) -> Result<Option<HomeRecord>, HomeError> {
        let table = self.table_of_sites()?;
        let found = self.renew_name(address, is_room).await?;
        self.check_cleaned(address, &found)?;
        let known = found.record();
        if known.is_some_and(|known| known.is_in_use(&table)) {
            return Ok(known);
        }

        let registrar = if sabotage::is_on(sabotage::SITE_GRANTS_TWICE) {
            table.me
        } else {
            table.registrar(localpart(address))
        };
        let claim = Claim {
            address: address.clone(),
            is_room,
            creates,
            known,
        };
        if registrar == table.me {
            return self.answer_claim(claim, registrar).await;
        }

        if !creates && !self.lookups.lock().take(1, &LOOKUP_RATE, clock::now()) {
            return Err(HomeError::busy(
                "Too many requests name rooms that this site does not know.",
            ));
        }

        let answer = self.sites.ask(registrar, claim).await;
        let Some(record) = answer.map_err(|error| unanswered(&table, registrar, creates, error))?
        else {
            return Ok(None);
        };

        // This site has asked about a free name, so the registrar decides.
        let entry = HomeEntry {
            address: address.clone(),
            is_room,
            record,
        };
        self.keep_records(table.me, vec![entry]).await?;

        let renewed = self.renew_name(address, is_room).await?;
        match renewed.record().filter(|it| it.is_in_use(&table)) {
            None => Err(HomeError::busy("This name has just been released.")),
            record => Ok(record),
        }
    }

    /// If this site is the active home of the name, stores that the name is needed now. The record
    /// is then sent to the other sites, so it arrives there before the next stanzas of the address.
    async fn renew_name(
        self: &Arc<Self>,
        address: &BareJid,
        is_room: bool,
    ) -> Result<StoredHome, HomeError> {
        let me = self.options.sites.me();
        let own = |found: &StoredHome| {
            found
                .record()
                .filter(|it| (it.home, it.state) == (me, HomeState::Active))
        };
        let renew = |found: &StoredHome| {
            Some(Decision {
                record: Some(own(found)?),
                is_room,
                used: now(),
                ..found.decision.clone()
            })
        };

        let found = self.decide(address, renew).await?;
        if let Some(record) = own(&found) {
            self.announce_record(&HomeEntry {
                address: address.clone(),
                is_room,
                record,
            })
            .await?;
        }
        Ok(found)
    }

    /// Answers a claim as the registrar of the name. A free name is granted to the site `from`.
    ///
    /// A name that was removed recently is granted only after all sites have confirmed the removal.
    async fn answer_claim(
        self: &Arc<Self>,
        claim: Claim,
        from: SiteId,
    ) -> Result<Option<HomeRecord>, HomeError> {
        let Claim {
            address,
            is_room,
            creates,
            known,
        } = claim;
        let entry = |record| HomeEntry {
            address: address.clone(),
            is_room,
            record,
        };

        if let Some(known) = known.filter(|_| from != self.options.sites.me()) {
            self.keep_records(from, vec![entry(known)]).await?;
        }

        let table = self.table_as_registrar(&address, from).await?;
        let mut confirmed = None;
        // After a grant or a confirmation, the next round reads the stored result.
        for _ in 0..3 {
            let answer = |found: &StoredHome| {
                decisions::grant(found.record(), confirmed, from, &table, now())
            };
            let grant = |found: &StoredHome| match answer(found) {
                Grant::Free(record) if creates => Some(Decision {
                    record: Some(record),
                    is_room,
                    used: now(),
                    ..found.decision.clone()
                }),
                _ => None,
            };

            match answer(&self.decide(&address, grant).await?) {
                Grant::InUse(record) => return Ok(Some(record)),
                _ if !creates => return Ok(None),
                Grant::Free(_) => {}
                Grant::Unconfirmed(removed) => {
                    self.confirm_release(&entry(removed)).await.map_err(|error| {
                        let text = "This name was removed recently, and is free when all sites know that.";
                        HomeError::Busy(format!("{text} {error}"))
                    })?;
                    confirmed = Some(removed);
                }
            }
        }

        Err(HomeError::busy(
            "Another change of this name is in progress.",
        ))
    }

    /// The table of sites, if this site may decide about this name now.
    async fn table_as_registrar(
        &self,
        address: &BareJid,
        from: SiteId,
    ) -> Result<Arc<SiteTable>, HomeError> {
        // The store knows a new site before this node does.
        let stored = SITES.get(CLUSTER).read(&*self.storage).await?;
        let table = stored.map_or_else(|| self.table_of_sites(), |table| Ok(Arc::new(table)))?;
        if table.registrar(localpart(address)) != table.me
            && !sabotage::is_on(sabotage::SITE_GRANTS_TWICE)
        {
            return Err(HomeError::busy(
                "The sites do not agree yet which of them grants this name.",
            ));
        }

        let until = Instant::now() + COMPLETION_TIME_MAX;
        let me = table.name(table.me);
        loop {
            let progress: Progress = *self.progress.lock();
            let sources = progress.sources(&table);
            let is_down = |site: &&SiteId| self.options.sites.is_down(**site);
            if sources.is_empty() && (from == table.me || !progress.is_adopting(&table)) {
                return Ok(table);
            }

            if let Some(site) = sources.iter().find(is_down).map(|site| table.name(*site)) {
                let text = format!(
                    "The site {me} grants no names until it has read the homes of the site {site}."
                );
                return Err(HomeError::busy(&text));
            }

            if Instant::now() > until {
                return Err(HomeError::busy(&format!(
                    "The site {me} is still preparing its home registry."
                )));
            }
            sleep(POLL).await;
        }
    }
}

/// The error for a claim that its registrar has not decided.
fn unanswered(table: &SiteTable, registrar: SiteId, creates: bool, error: SiteError) -> HomeError {
    let prefix = table.get(table.me).map_or("", |site| &site.prefix);
    let advice = if creates && !prefix.is_empty() {
        format!(" A name that begins with \"{prefix}\" can be created at this site.")
    } else {
        String::new()
    };

    match error {
        SiteError::Unreachable(_) => HomeError::Unreachable(format!(
            "The site {}, which grants this name, cannot be reached now.{advice}",
            table.name(registrar)
        )),
        error => HomeError::Busy(format!("{error}{advice}")),
    }
}
