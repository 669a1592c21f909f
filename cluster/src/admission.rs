//! Decides before a node starts whether the node may use its store, and repairs a view
//! whose members are gone.
//!
//! A *stand-alone* node has no network, and must be the only user of its store. The view's
//! *identity* says which cluster or stand-alone node the store belongs to.
//!
//! The calling process has no links to the members. It learns whether a member is alive from a lock
//! of the operating system, or from `probe::ask`. That function writes a question into the
//! [register](crate::ViewRegister), and waits for answers there.
//!
//! `probe::ask` waits for all members that are not down, but returns as soon as a member that
//! satisfies its second argument has answered. A lock's `is_held` means that *this* process got the
//! lock, so no earlier process holds it.

pub(crate) mod probe;

use std::time::Duration;

use crate::tls::Tls;
use crate::{
    Config, Conflict, Epoch, Identity, Member, NodeId, ProcessLock, RecoverError, RegisterError,
    StartError, State, View, ViewRegister,
};

// queue: Reads of the view by a starting node | one | – | every {RETRY_AFTER} | –

/// The pause before the next attempt while the register is unavailable.
const RETRY_AFTER: Duration = Duration::from_secs(1);
/// Recovery raises the epoch by this number. Paused members and a separate store for archives may
/// know epochs that are newer than a restored backup.
const RECOVERY_EPOCHS: u64 = 1_000_000;

/// Waits until the register answers, checks that the node may use the store, and removes a dead
/// stand-alone node from the view. Call this before [`Cluster::start`](crate::Cluster::start). A
/// refused node changes no view.
///
/// # Errors
/// The store belongs to other nodes, or the node's key or certificate cannot be used.
pub async fn admit(config: &Config, register: &dyn ViewRegister) -> Result<(), StartError> {
    let outage = muster_metrics::Outage::of("start", "");
    loop {
        match try_admit(config, register).await {
            Ok(true) => {
                if let Some(seconds) = outage.ends() {
                    tracing::info!(seconds, "the store is available again");
                }
                return Ok(());
            }
            Ok(false) => {}
            Err(StartError::Register(error)) => {
                if outage.begins() {
                    tracing::warn!(%error, "the store cannot be reached; this node tries again each second");
                }
                tokio::time::sleep(RETRY_AFTER).await;
            }
            Err(error) => return Err(error),
        }
    }
}

/// Checks the view, and removes the members that cannot share a cluster with this node. Returns
/// false if another node changed the view meanwhile.
async fn try_admit(config: &Config, register: &dyn ViewRegister) -> Result<bool, StartError> {
    let view = checked_view(config, register, load(register).await?).await?;

    // A member without a link address is stand-alone, and `checked_view` has found it dead. A
    // stand-alone node that passed that check shares its store with nobody.
    let is_obsolete = |member: &Member| member.link.is_none() || config.network.is_none();
    let members = view.members.iter().cloned().filter_map(|member| {
        if is_obsolete(&member) {
            // The node's own entry stays, because the next incarnation must be higher.
            (member.node == config.node).then(|| member.in_state(State::Down))
        } else {
            Some(member)
        }
    });

    let next = view.next(members.collect());
    Ok(next.members == view.members || replace(register, &view, &next).await?)
}

/// Finds the same faults as [`admit`], and changes no view. The node of this
/// configuration may be running.
///
/// # Errors
/// As [`admit`], or the register is unavailable.
pub async fn check(config: &Config, register: &dyn ViewRegister) -> Result<(), StartError> {
    let mut view = load(register).await?;
    // The node of this configuration can be running, and must not count as a conflict.
    if has_same_lock(config, &view) {
        view.members.retain(|member| member.node != config.node);
    }

    checked_view(config, register, view).await.map(drop)
}

/// Checks the node's certificate, and that the store does not belong to other nodes. Returns the
/// view, which may be newer than `view`. A stand-alone member of the returned view is dead.
async fn checked_view(
    config: &Config,
    register: &dyn ViewRegister,
    mut view: View,
) -> Result<View, StartError> {
    if let Some(network) = &config.network {
        // Only the error matters: the certificate must be usable and name this node or its cluster.
        Tls::new(&network.tls, &config.node, &network.cluster_id)?;
    }

    let mut running = view.stand_alone().cloned();
    if has_same_lock(config, &view) {
        running = running.filter(|_| is_locked(config, &view));
    } else if let Some(member) = &running {
        tracing::info!(member = %member.node, "a stand-alone node has used this store; this node checks whether it still runs");
        let found = probe::ask(register, |_| true).await?;
        view = found.view;
        running = found.alive.into_iter().find(|member| member.link.is_none());
    }

    if let Some(member) = running {
        return Err(Conflict::StandAlone(member.node).into());
    }

    match Conflict::find(config, &view) {
        // `Conflict::find` assumes that a stand-alone member is alive, but it was found dead above.
        None | Some(Conflict::StandAlone(_)) => Ok(view),
        Some(conflict) => Err(conflict.into()),
    }
}

/// Whether the stand-alone node of the view took the lock of this configuration.
fn has_same_lock(config: &Config, view: &View) -> bool {
    matches!(
        (&view.identity, &config.lock),
        (Some(Identity::StandAlone { lock: Some(id) }), Some(lock)) if *id == lock.id
    )
}

/// Whether the stand-alone node of the view still holds the lock of this configuration.
fn is_locked(config: &Config, view: &View) -> bool {
    has_same_lock(config, view) && config.lock.as_ref().is_some_and(|lock| !lock.is_held)
}

/// Removes all dead members from the view, assigns the store to the identity of `config`,
/// and returns the removed nodes. Running nodes that wait to join stay in the view and
/// form the new cluster.
///
/// With `is_copy`, members that listen at their addresses but do not use this store count as dead.
///
/// # Errors
/// An old member is alive, or the register is unavailable.
pub async fn recover(
    config: &Config,
    register: &dyn ViewRegister,
    is_copy: bool,
) -> Result<Vec<NodeId>, RecoverError> {
    recover_with(config, register, is_copy, async { Ok(()) }).await
}

/// As [`recover`]. `prepare` runs after all checks, and before a waiting node can become ready.
///
/// # Errors
/// As [`recover`], or the error of `prepare`.
pub async fn recover_with(
    config: &Config,
    register: &dyn ViewRegister,
    is_copy: bool,
    prepare: impl Future<Output = Result<(), RegisterError>>,
) -> Result<Vec<NodeId>, RecoverError> {
    let names = |members: &[Member]| {
        members
            .iter()
            .map(|member| member.node.clone())
            .collect::<Vec<_>>()
    };

    let identity = Identity::of(config);
    // A running node that is not active is still waiting to join. It may stay if it
    // fits the identity.
    let probe::ProbeResult { view, alive } = probe::ask(register, Member::is_active).await?;
    // A stand-alone node that holds the lock is alive even if it has not answered.
    if let Some(paused) = view.stand_alone().filter(|_| is_locked(config, &view)) {
        return Err(RecoverError::Alive(vec![paused.node.clone()]));
    }

    let may_stay = Conflict::find(config, &view).is_none();
    let (waiting, old): (Vec<_>, Vec<_>) = alive
        .into_iter()
        .partition(|member| may_stay && !member.is_active());
    if !old.is_empty() {
        return Err(RecoverError::Alive(names(&old)));
    }

    let gone: Vec<_> = view
        .members
        .iter()
        .filter(|member| !waiting.contains(member))
        .cloned()
        .collect();

    if !is_copy {
        // A paused member does not answer in the register, but its port still accepts connections.
        // A new node may have the address of an old member.
        let may_listen = |member: &&Member| {
            member.is_active() && waiting.iter().all(|new| new.link != member.link)
        };
        let listening = probe::listening(gone.iter().filter(may_listen).cloned().collect()).await;
        if !listening.is_empty() {
            return Err(RecoverError::Listening(names(&listening)));
        }
    }

    prepare.await?;
    let next = View {
        epoch: Epoch(view.epoch.0 + RECOVERY_EPOCHS),
        members: waiting
            .into_iter()
            // A waiting node gets its vote when it goes up in the new cluster. `trail`, the history
            // of the last views, begins anew.
            .map(|member| Member {
                voter: false,
                ..member
            })
            .collect(),
        trail: Vec::new(),
        identity: Some(identity),
    };

    if replace(register, &view, &next).await? {
        Ok(names(&gone))
    } else {
        Err(RecoverError::Changed)
    }
}

/// The members that are alive, or may be paused. An import calls this to learn whether nodes use
/// the store. Writes nothing if all members have left the view.
///
/// # Errors
/// The register is unavailable.
pub async fn running(
    register: &dyn ViewRegister,
    lock: Option<&ProcessLock>,
) -> Result<Vec<NodeId>, RegisterError> {
    let view = load(register).await?;
    let present: Vec<_> = view
        .members
        .iter()
        .filter(|member| member.state != State::Down)
        .cloned()
        .collect();

    // The lock decides for a stand-alone node that took the same lock. Otherwise the
    // members are asked through the register. If none answers, those whose ports accept
    // connections count as paused.
    let found = match (&view.identity, lock) {
        _ if present.is_empty() => present,
        (Some(Identity::StandAlone { lock: Some(id) }), Some(lock)) if *id == lock.id => {
            present.into_iter().filter(|_| !lock.is_held).collect()
        }
        _ => match probe::ask(register, |_| true).await?.alive {
            alive if alive.is_empty() => probe::listening(present).await,
            alive => alive,
        },
    };

    Ok(found.into_iter().map(|member| member.node).collect())
}

/// Whether the store needs [`recover`] before exactly these nodes form a cluster with the
/// identity of `config`.
///
/// # Errors
/// The register is unavailable.
pub async fn needs_recovery(
    config: &Config,
    register: &dyn ViewRegister,
    nodes: &[&str],
) -> Result<bool, RegisterError> {
    let view = load(register).await?;
    let has_others = view
        .members
        .iter()
        .any(|member| !nodes.contains(&member.node.as_str()));
    Ok(has_others || Conflict::find(config, &view).is_some())
}

/// Reads the view. A store that has never had a view yields an empty one.
/// The stored view. Its epoch rises when a node starts.
///
/// # Errors
/// The register is unavailable.
pub async fn load(register: &dyn ViewRegister) -> Result<View, RegisterError> {
    Ok(probe::Record::load(register)
        .await?
        .map(|record| record.view)
        .unwrap_or_default())
}

/// Stores `next` if the register still holds `view`. Returns whether it did.
async fn replace(
    register: &dyn ViewRegister,
    view: &View,
    next: &View,
) -> Result<bool, RegisterError> {
    register
        .compare_and_set(view.epoch, next.epoch, next.to_bytes())
        .await
}
