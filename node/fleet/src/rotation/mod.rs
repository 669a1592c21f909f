//! Rotates the cluster key, and optionally all certificates or the server secret, while the nodes
//! run. The node that gets the command coordinates.
//!
//! New secrets travel only over links. They never pass the store, so a removed node
//! cannot learn them.

mod error;

use std::time::Duration;

use futures_util::future::join_all;
use muster_actors::System;
use muster_api::site_calls;
use muster_base::data_dir::random_secret;
use muster_base::secrets;
use muster_cluster::{Identity, Keyring, Member, Secret, State, View};
use muster_config::{Config, ServerSecret};
use muster_identity::refresh_tokens;
use muster_proto::accounts::AccountError;
use muster_proto::audit;
use muster_sites::{HasSite, SiteTls};
use muster_tenant_state::domains::StoredDomains;
use muster_tenant_state::settings::Editor;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use self::RotationError::Refused;
use crate::cluster_setup;
use crate::credentials::{Authority, Rotation, Step, Subject};
use crate::site_runtime::credentials::SiteCredentials;
use crate::state::Fleet;

pub use error::RotationError;

/// The timeout for the fingerprint of the new key to reach the store.
const STORE_TIME_MAX: Duration = Duration::from_secs(20);
/// The interval at which the store is read meanwhile.
const READ_EVERY: Duration = Duration::from_millis(100);
/// The number of passes over the sealed records. The last pass must find none with an old key.
const RESEAL_PASSES_MAX: usize = 8;

/// The extent of a rotation.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RotationOptions {
    /// Whether the certificate authority and the certificates of all nodes are replaced, too.
    #[serde(default)]
    pub certificates: bool,
    /// Whether to continue although nodes are down. Those nodes need
    /// `muster join --rejoin` afterwards.
    #[serde(default)]
    pub force: bool,
    /// The change of the server secret at all sites. Default: none.
    pub secret: Option<SecretChange>,
}

/// A change of the server secret.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum SecretChange {
    /// Replaces the secret, and keeps the login key.
    Replace,
    /// Replaces the login key too, which revokes all login tokens.
    RevokeTokens,
    /// Replaces nothing, and seals the stored records with the secret in use.
    Reseal,
}

/// A step of a rotation at another site. Only the primary site may send it.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RotationCall {
    /// For the server secret.
    Rotation(Rotation),
    /// For the certificates of the sites. Gives a public key, or an empty text.
    SiteRotation(super::sites::rotation::SiteRotation),
}

/// A completed rotation.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct RotationResult {
    /// The fingerprint of the new key.
    pub key: String,
    /// The nodes that have the new credentials.
    pub nodes: Vec<String>,
    /// The nodes that were down.
    pub skipped: Vec<String>,
}

/// Replaces the cluster key on all nodes. After an error the cluster keeps working, and a new
/// rotation completes the change.
///
/// # Errors
/// A node is down and the rotation is not forced, a node has started meanwhile, or a node or the
/// store has failed a step.
pub async fn rotate(
    system: &System,
    options: &RotationOptions,
) -> Result<RotationResult, RotationError> {
    let authority = options
        .certificates
        .then(|| Authority::generate()?.to_pem())
        .transpose();
    let mut rotation = Rotation {
        number: muster_cluster::incarnation_now().0,
        step: Step::Check,
        key: random_secret().into(),
        subject: Subject::ClusterKey(authority?),
    };
    let key = Keyring::fingerprint(&Secret(rotation.key.clone()));
    let (first, down) = members(system);
    if !options.force && !down.is_empty() {
        return Err(Refused(format!(
            "nothing was changed, because these nodes are down and would be locked out: {}. Start them, remove them \
             with `muster node remove`, or add --force",
            down.join(", ")
        )));
    }
    system
        .storage()
        .register()
        .load()
        .await
        .map_err(RotationError::not_begun)?;
    send(system, &first, &rotation)
        .await
        .map_err(RotationError::not_begun)?;
    let steps = async {
        for step in [Step::Install, Step::Switch, Step::Retire] {
            if step == Step::Retire {
                wait_for_store(system, &key).await?;
            }
            let is_known = |member: &Member| {
                first
                    .iter()
                    .any(|known| known.incarnation == member.incarnation)
            };
            if let Some(new) = members(system).0.iter().find(|member| !is_known(member)) {
                return Err(Refused(format!("{} has started meanwhile", new.node)));
            }
            rotation.step = step;
            send(system, &first, &rotation).await?;
        }
        Ok(())
    };
    steps.await.map_err(RotationError::stopped)?;
    Ok(RotationResult {
        key,
        nodes: first.iter().map(|member| member.node.to_string()).collect(),
        skipped: down,
    })
}

/// Changes the server secret at all sites. Each step begins at the primary site, whose
/// domains the others copy.
///
/// # Errors
/// This is not the primary site, the secret cannot be read, or a node or a site has failed a step.
pub async fn rotate_secret(
    system: &System,
    state: &Fleet,
    domains: &StoredDomains,
    options: &RotationOptions,
) -> Result<RotationResult, RotationError> {
    if !system.options().sites.is_primary() {
        return Err(Refused(
            "only the primary site changes the server secret. Run the command there".into(),
        ));
    }
    let old = secrets::reload_server_secret(&domains.config)?;
    let is_new = options.secret != Some(SecretChange::Reseal);
    let key = if is_new {
        Secret(random_secret().into())
    } else {
        old.keys[0].clone()
    };
    let login_key = match options.secret {
        Some(SecretChange::RevokeTokens) => ServerSecret::login_key_of(&key.0),
        _ => old.login_key,
    };
    let number = muster_cluster::incarnation_now().0;
    // Only nodes that the new cluster key locks out may miss a step. Resealing
    // alone changes no node.
    let (running, skipped) = members(system);
    let run = async |step| {
        let rotation = Rotation {
            number,
            step,
            key: key.0.clone(),
            subject: Subject::ServerSecret(login_key),
        };
        run_step(system, domains, &rotation, &skipped).await?;
        let table = system.options().sites.table();
        let call = RotationCall::Rotation(rotation);
        for (id, site) in table.iter().flat_map(|table| table.peers()) {
            site_calls::send::<()>(&call, &system.accounts(), id)
                .await
                .map_err(|error| RotationError::Site(site.name.clone(), error))?;
        }
        Ok::<_, RotationError>(())
    };
    if is_new {
        run(Step::Check).await.map_err(RotationError::not_begun)?;
        if state.credentials.get().is_some() {
            rotate(system, options).await?;
        }
        for step in [Step::Install, Step::Switch, Step::Reseal, Step::Retire] {
            run(step).await.map_err(RotationError::stopped)?;
        }
    } else {
        run(Step::Reseal).await.map_err(RotationError::stopped)?;
    }
    let nodes = running
        .iter()
        .map(|member| member.node.to_string())
        .collect();
    Ok(RotationResult {
        key: Keyring::fingerprint(&key),
        nodes,
        skipped,
    })
}

/// Executes the step that the primary site has sent.
///
/// # Errors
/// The step does not belong to a rotation of the server secret, or it has failed.
pub async fn answer_site(
    system: &System,
    domains: &StoredDomains,
    rotation: &Rotation,
) -> Result<(), RotationError> {
    match rotation.subject {
        Subject::ServerSecret(_) => run_step(system, domains, rotation, &[]).await,
        _ => Err(Refused("Each site rotates its own cluster key.".into())),
    }
}

/// Runs a step for the server secret on all nodes of this cluster. Only the `skipped`
/// nodes may be down.
async fn run_step(
    system: &System,
    domains: &StoredDomains,
    rotation: &Rotation,
    skipped: &[String],
) -> Result<(), RotationError> {
    let (running, down) = members(system);
    if let Some(node) = down.iter().find(|node| !skipped.contains(node)) {
        return Err(Refused(format!(
            "{node} is down. Start it, or remove it with `muster node remove`"
        )));
    }
    send(system, &running, rotation).await?;
    if rotation.step != Step::Reseal {
        return Ok(());
    }
    for _ in 0..RESEAL_PASSES_MAX {
        if reseal(system, domains).await? == 0 {
            return Ok(());
        }
    }
    Err(Refused(
        "some records are still sealed with an old secret".into(),
    ))
}

/// Seals each kind of sealed record with the secret in use. Returns the number of records
/// that had another one.
async fn reseal(system: &System, domains: &StoredDomains) -> Result<usize, AccountError> {
    let mut outdated = domains.reseal(system).await?;
    outdated += Editor::new(&domains.config, &*system.storage())
        .reseal()
        .await?;
    outdated += muster_tenant_state::settings::journal_coverage::reseal(
        &*system.storage(),
        &system.options(),
    )
    .await?;
    outdated += muster_acme::reseal(system).await?;
    outdated += muster_accounts::totp::sealing_key(&system.options())
        .reseal_accounts(system, muster_proto::accounts::records::TOTP)
        .await?;
    outdated += refresh_tokens::sealing_key(&system.options())
        .reseal_accounts(system, refresh_tokens::REFRESH_TOKEN)
        .await?;
    outdated += SiteCredentials::reseal(system).await?;
    Ok(outdated)
}

/// The running members, and the names of those that are down.
pub(super) fn members(system: &System) -> (Vec<Member>, Vec<String>) {
    let all = system.members().into_iter().map(|seen| seen.member);
    let (down, running): (Vec<_>, Vec<_>) = all.partition(|member| member.state == State::Down);
    (
        running,
        down.iter().map(|member| member.node.to_string()).collect(),
    )
}

/// Sends a step to the members, and waits for all answers.
pub(super) async fn send(
    system: &System,
    members: &[Member],
    rotation: &Rotation,
) -> Result<(), RotationError> {
    let request = &crate::requests::Rotate(rotation.clone());
    let requests = members.iter().map(|member| async move {
        let done = system.requests().ask(member.incarnation, request).await;
        done.map_err(|error| RotationError::Node(member.node.clone(), error))
    });
    join_all(requests).await.into_iter().collect()
}

/// Waits until the stored view names the new key. From then on, a starting node with only the
/// old key is refused.
async fn wait_for_store(system: &System, key: &str) -> Result<(), RotationError> {
    let is_stored = async || {
        let view = View::from_bytes(&system.storage().register().load().await.ok()??).ok()?;
        Some(
            !matches!(view.identity, Some(Identity::Cluster { key_fingerprint, .. }) if key_fingerprint != key),
        )
    };
    let wait = async {
        while is_stored().await != Some(true) {
            tokio::time::sleep(READ_EVERY).await;
        }
    };
    tokio::time::timeout(STORE_TIME_MAX, wait)
        .await
        .map_err(|_| Refused("the store has not recorded the new key".into()))
}

/// Executes the step that a coordinator has sent.
pub(super) fn execute(
    system: &System,
    state: &Fleet,
    config: &Config,
    rotation: Rotation,
) -> Result<(), RotationError> {
    if let Subject::Site { authorities, own } = &rotation.subject {
        system
            .site()
            .links
            .set_site_tls(SiteTls::new(authorities, &own.certificate, &own.key)?);
        audit!(system.options(), None, "cluster key", step = ?rotation.step, "rotation of the certificates of the sites");
        return Ok(());
    }
    if let Subject::ServerSecret(login_key) = rotation.subject {
        rotation.rotate_server_secret(config, login_key, &state.secret_rotation)?;
        audit!(system.options(), None, "cluster key", step = ?rotation.step, "rotation of the server secret");
        return Ok(());
    }
    let credentials = state
        .credentials
        .get()
        .ok_or_else(|| Refused("the node belongs to no cluster".into()))?;
    credentials.rotate(&rotation)?;
    let certificates = matches!(rotation.subject, Subject::ClusterKey(Some(_)));
    if certificates && let Some(links) = cluster_setup::link_certificates(&credentials.config)? {
        system.reload_links(&links)?;
    }
    audit!(system.options(), None, "cluster key", step = ?rotation.step, certificates, "rotation of the cluster's credentials");
    Ok(())
}
