//! Moves of accounts and rooms between sites: their start, their cancellation, and their status.
//!
//! The owner of the address's slot does the work at each site.
//! [`muster_proto::site::homes::moves`] lists the steps.

pub(crate) mod copy;
pub(crate) mod files;
pub(crate) mod held;
pub(crate) mod release;
pub(crate) mod steps;

use std::sync::Arc;
use std::time::Duration;

use jid::BareJid;
use muster_actors::other_sites::SiteError;
use muster_actors::requests::{Request, SiteSenders};
use muster_proto::accounts;
use muster_proto::audit;
use muster_proto::site::SiteId;
use muster_proto::site::homes::moves::{Move, MoveStatus, MoveStep, Position};
use muster_proto::site::homes::stored::{Decision, StoredHome};
use muster_proto::site::homes::{HomeRecord, HomeState};
use muster_proto::site::trust::Senders;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::POLL;
use crate::error::HomeError;
use crate::homes::Homes;

/// A move waits this long for the end of the previous move of its address.
const PREVIOUS_TIME_MAX: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum MoveCommand {
    Start(SiteId),
    Cancel,
    Status,
}

/// Why a move cannot begin. The texts are for administrators.
#[derive(Debug, thiserror::Error)]
enum MoveError {
    #[error("Another move of {0} is in progress. Wait for its end, or cancel it.")]
    OtherMove(BareJid),
    #[error("{0} has an administrative role, so it cannot leave a branch. Remove the role first.")]
    HasRole(BareJid),
    #[error("This site does not exist, or was removed.")]
    UnknownSite,
    #[error("A move needs all sites, and the site {name} cannot be reached now.")]
    SiteUnreachable { name: String },
    #[error("A move needs equal versions, and those of the sites {own} and {other} differ.")]
    VersionsDiffer { own: String, other: String },
    #[error("This site is still preparing its home registry. Please try again later.")]
    IncompleteRegistry,
    #[error(transparent)]
    Lock(#[from] accounts::AccountError),
    #[error(transparent)]
    Home(#[from] HomeError),
}

/// A command of an administrator for the home of an address. Another site answers with the
/// home that it knows.
#[derive(Serialize, Deserialize)]
pub(crate) struct ControlMove {
    address: BareJid,
    command: MoveCommand,
}

impl Request for ControlMove {
    const NAME: &'static str = "move";
    const TIME_MAX: Duration = Duration::from_secs(20);
    const SENDERS: SiteSenders<Self> = Some(|request| match request.command {
        MoveCommand::Status => Senders::All,
        MoveCommand::Start(_) | MoveCommand::Cancel => Senders::Primary,
    });
    type State = Homes;
    type Response = MoveStatus;

    async fn answer(self, homes: Arc<Homes>, from: SiteId) -> Result<MoveStatus, String> {
        let address = &self.address;
        let me = homes.options.sites.me();
        let table = homes.table_of_sites()?;
        let mut found = homes.decide(address, |_| None).await?;
        let record = found.record().filter(|record| record.is_in_use(&table));
        let record = record.ok_or_else(|| format!("{address} is no account and no room."))?;

        match self.command {
            MoveCommand::Start(to) if record.home == me => {
                let begun = homes.start_move(from, address, to).await;
                found = begun.map_err(|error| error.to_string())?;
            }
            MoveCommand::Cancel if record.home == me => found = homes.stop_move(address).await?,
            _ => {}
        }

        Ok(status(&found, found.record().unwrap_or(record)))
    }
}

/// The status of a move as administrators see it, from the stored decision and the record.
fn status(found: &StoredHome, record: HomeRecord) -> MoveStatus {
    let home = record.home;
    let moving = found.decision.moving.as_ref();
    let (to, step) = match (moving, record.state) {
        (
            Some(Move {
                step: MoveStep::Cancelling,
                ..
            }),
            _,
        ) => (Some(home), Some(MoveStep::Cancelling)),
        (Some(moving), _) => (Some(moving.to), Some(moving.step)),
        (None, HomeState::Active | HomeState::Removed) => (None, None),
        (None, _) => (Some(home), Some(MoveStep::Releasing)),
    };

    MoveStatus {
        home,
        to,
        step,
        rows: moving.map_or(0, |it| it.position.rows),
        problem: moving.and_then(|it| it.problem.clone()),
    }
}

impl Homes {
    /// Sends a command to the home of an address. If that site names another home, the command
    /// goes there once more.
    async fn control_move(
        &self,
        address: &BareJid,
        command: MoveCommand,
    ) -> Result<MoveStatus, SiteError> {
        let ask = |site| {
            self.sites.ask(
                site,
                ControlMove {
                    address: address.clone(),
                    command,
                },
            )
        };

        let asked = self.options.load().home(address);
        let first = ask(asked).await?;
        // The old home reports the move until it has removed its data.
        let is_answered =
            first.home == asked || matches!(command, MoveCommand::Status) && first.to.is_some();
        if is_answered {
            return Ok(first);
        }

        let second = ask(first.home).await?;
        if second.home == first.home || matches!(command, MoveCommand::Status) {
            Ok(second)
        } else {
            Err(SiteError::Failed(format!(
                "{address} has just moved. Please try again."
            )))
        }
    }

    /// Stores the beginning of a move to the site `to`. The call first waits briefly for the end of
    /// a previous move. It changes nothing if the same move has begun already.
    async fn start_move(
        self: &Arc<Self>,
        from: SiteId,
        address: &BareJid,
        to: SiteId,
    ) -> Result<StoredHome, MoveError> {
        let me = self.options.sites.me();
        let until = Instant::now() + PREVIOUS_TIME_MAX;
        let is_at_rest = |found: &StoredHome| {
            let is_active = found
                .record()
                .is_some_and(|it| (it.home, it.state) == (me, HomeState::Active));
            is_active && found.decision.moving.is_none()
        };
        let is_begun = |found: &StoredHome| {
            found
                .decision
                .moving
                .as_ref()
                .is_some_and(|it| it.to == to && it.step != MoveStep::Cancelling)
        };
        let other_move = || MoveError::OtherMove(address.clone());

        let found = loop {
            let found = self.read_home(address).await.map_err(HomeError::from)?;
            match is_at_rest(&found) {
                true if to == me => return Ok(found),
                true => break found,
                false if is_begun(&found) => return Ok(found),
                false if Instant::now() > until => return Err(other_move()),
                false => sleep(POLL).await,
            }
        };

        self.check_sites_for_move(to)?;
        if me != SiteId::PRIMARY && self.options.load().has_role(address) {
            return Err(MoveError::HasRole(address.clone()));
        }

        let begin = |found: &StoredHome| {
            is_at_rest(found).then(|| Decision {
                record: found
                    .record()
                    .map(|record| record.with_state(HomeState::Moving)),
                is_room: found.is_room(),
                moving: Some(Move {
                    to,
                    step: MoveStep::Draining,
                    position: Position::default(),
                    problem: None,
                }),
                ..found.decision.clone()
            })
        };

        // The lock excludes the creation and the removal of the account.
        let begun = accounts::with_lock(
            &self.accounts.service(),
            address.as_str(),
            async |condition| {
                if !found.is_room() && self.providers.exists(address).await?.is_none() {
                    return Err(HomeError::Busy(format!(
                        "The account {address} does not exist."
                    )));
                }
                if self.is_in_maintenance(address).await? {
                    return Err(HomeError::Busy(
                        accounts::AccountError::InMaintenance.to_string(),
                    ));
                }
                self.decide_if(Some(condition), address, begin).await
            },
        )
        .await;
        let found = begun??;

        let moved = self.accounts.redacted(address);
        let home = self.options.site_name(to);
        audit!(self.options, from, audit::SITE_CERTIFICATE, address = %moved, to = home, "a move has begun");

        if is_begun(&found) || found.record().is_some_and(|it| it.home == to) {
            Ok(found)
        } else {
            Err(other_move())
        }
    }

    /// Fails unless `to` is another site, all sites are reachable with the same version, and this
    /// site's registry is complete.
    fn check_sites_for_move(&self, to: SiteId) -> Result<(), MoveError> {
        let table = self.table_of_sites()?;
        if !table.peers().any(|(id, _)| id == to) {
            return Err(MoveError::UnknownSite);
        }

        for (id, site) in table.peers() {
            match self
                .links
                .site_version(id)
                .filter(|_| !self.options.sites.is_down(id))
            {
                None => {
                    return Err(MoveError::SiteUnreachable {
                        name: site.name.clone(),
                    });
                }
                Some(version) if version != self.links.own_version() => {
                    return Err(MoveError::VersionsDiffer {
                        own: table.name(table.me).to_owned(),
                        other: site.name.clone(),
                    });
                }
                Some(_) => {}
            }
        }

        if self.progress.lock().is_complete(&table) {
            Ok(())
        } else {
            Err(MoveError::IncompleteRegistry)
        }
    }

    /// Cancels a move that is not committed.
    async fn stop_move(self: &Arc<Self>, address: &BareJid) -> Result<StoredHome, HomeError> {
        let cancel = |found: &StoredHome| {
            let moving = found
                .decision
                .moving
                .clone()
                .filter(|it| it.step <= MoveStep::Copying)?;
            let record = found
                .decision
                .record
                .filter(|record| Some(*record) == found.record())?;
            Some(Decision {
                record: Some(record.with_state(HomeState::Releasing)),
                moving: Some(Move {
                    step: MoveStep::Cancelling,
                    problem: None,
                    ..moving
                }),
                ..found.decision.clone()
            })
        };

        self.decide(address, cancel).await
    }

    /// Begins to move an account or a room to another site, from its home or the primary site. The
    /// move is stored when this returns.
    ///
    /// A repeated call changes nothing. [`Homes::move_status`] shows the progress.
    ///
    /// # Errors
    /// The address does not exist, another move of it is in progress, a site is unreachable,
    /// or versions differ.
    pub async fn move_address(
        &self,
        address: &BareJid,
        to: SiteId,
    ) -> Result<MoveStatus, SiteError> {
        self.control_move(address, MoveCommand::Start(to)).await
    }

    /// Cancels the move of an address, unless the new home has taken over. The status shows which
    /// site keeps the address.
    ///
    /// # Errors
    /// The address does not exist, or its home is unreachable.
    pub async fn cancel_move(&self, address: &BareJid) -> Result<MoveStatus, SiteError> {
        self.control_move(address, MoveCommand::Cancel).await
    }

    /// The home of an address, and the progress of its move.
    ///
    /// # Errors
    /// The address does not exist, or its home is unreachable.
    pub async fn move_status(&self, address: &BareJid) -> Result<MoveStatus, SiteError> {
        self.control_move(address, MoveCommand::Status).await
    }
}
