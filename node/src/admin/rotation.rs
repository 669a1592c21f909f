//! Rotates the cluster key, and optionally all certificates, while the nodes run. The node that gets the command coordinates.
//!
//! New secrets travel only over links. They never pass the store, so a removed node cannot learn them.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use muster_actors::System;
use muster_cluster::{Identity, Keyring, Member, Secret, State, View};
use muster_proto::audit;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::rpc::Topic;
use crate::runtime::credentials::{Authority, Credentials, Rotation, Step};
use crate::runtime::data_dir::random_secret;
use crate::runtime::setup;

/// The timeout for the fingerprint of the new key to reach the store.
const STORE_TIME_MAX: Duration = Duration::from_secs(20);
/// The interval at which the store is read meanwhile.
const READ_EVERY: Duration = Duration::from_millis(100);

/// The extent of a rotation.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct RotationOptions {
    /// Whether the certificate authority and the certificates of all nodes are replaced, too.
    #[serde(default)]
    pub(crate) certificates: bool,
    /// Whether to continue although nodes are down. Those nodes need `muster join --rejoin` afterwards.
    #[serde(default)]
    pub(crate) force: bool,
}

/// A completed rotation.
#[derive(Serialize, Deserialize, ToSchema)]
pub(crate) struct RotationResult {
    /// The fingerprint of the new key.
    pub(crate) key: String,
    /// The nodes that have the new credentials.
    pub(crate) nodes: Vec<String>,
    /// The nodes that were down.
    pub(crate) skipped: Vec<String>,
}

/// Runs all steps on all nodes. After an error the cluster keeps working, and a new rotation completes the change.
pub(crate) async fn rotate(system: &System, options: &RotationOptions) -> Result<RotationResult, String> {
    let authority = options.certificates.then(|| Authority::generate()?.to_pem()).transpose();
    let mut rotation = Rotation {
        number: muster_cluster::Incarnation::now().0,
        step: Step::Check,
        key: random_secret(),
        authority: authority.map_err(|error| error.to_string())?,
    };
    let key = Keyring::fingerprint(&Secret(rotation.key.clone().into()));
    let (first, down) = members(system);
    if !options.force && !down.is_empty() {
        return Err(format!(
            "nothing was changed, because these nodes are down and would be locked out: {}. Start them, remove them \
             with `muster node remove`, or add --force",
            down.join(", ")
        ));
    }
    system.storage().register().load().await.map_err(|error| format!("nothing was changed: {error}"))?;
    send(system, &first, &rotation).await.map_err(|error| format!("nothing was changed: {error}"))?;
    let steps = async {
        for step in [Step::Install, Step::Switch, Step::Retire] {
            if step == Step::Retire {
                wait_for_store(system, &key).await?;
            }
            let is_known =
                |member: &Member| first.iter().any(|known| known.incarnation == member.incarnation);
            if let Some(new) = members(system).0.iter().find(|member| !is_known(member)) {
                return Err(format!("{} has started meanwhile", new.node));
            }
            rotation.step = step;
            send(system, &first, &rotation).await?;
        }
        Ok(())
    };
    steps.await.map_err(|error: String| {
        format!("the rotation has stopped: {error}. The cluster keeps working. Run the command again")
    })?;
    Ok(RotationResult {
        key,
        nodes: first.iter().map(|member| member.node.to_string()).collect(),
        skipped: down,
    })
}

/// The running members, and the names of those that are down.
fn members(system: &System) -> (Vec<Member>, Vec<String>) {
    let all = system.members().into_iter().map(|seen| seen.member);
    let (down, running): (Vec<_>, Vec<_>) = all.partition(|member| member.state == State::Down);
    (running, down.iter().map(|member| member.node.to_string()).collect())
}

/// Sends a step to the members, and waits for all answers.
async fn send(system: &System, members: &[Member], rotation: &Rotation) -> Result<(), String> {
    let text = &format!("{} {}", Topic::Rotation.name(), serde_json::json!(rotation));
    let requests = members.iter().map(|member| async move {
        let answer = system.request_node(member.incarnation.0, text).await.map_err(|error| error.to_string());
        let done = answer.and_then(|answer| {
            serde_json::from_str::<Result<(), String>>(&answer)
                .unwrap_or_else(|_| Err("it runs an older version; upgrade it first".to_owned()))
        });
        done.map_err(|error| format!("{}: {error}", member.node))
    });
    join_all(requests).await.into_iter().collect()
}

/// Waits until the stored view names the new key. From then on, a starting node with only the old key is refused.
async fn wait_for_store(system: &System, key: &str) -> Result<(), String> {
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
        .map_err(|_| "the store has not recorded the new key".to_owned())
}

/// Executes the step that a coordinator has sent.
pub(super) fn execute(
    system: &System,
    credentials: Option<&Arc<Credentials>>,
    request: &str,
) -> Result<(), String> {
    let credentials = credentials.ok_or("the node belongs to no cluster")?;
    let rotation: Rotation =
        serde_json::from_str(request).map_err(|_| "the request is unknown to this version")?;
    credentials.rotate(&rotation).map_err(|error| error.to_string())?;
    let certificates = rotation.authority.is_some();
    if certificates
        && let Some(links) = setup::link_certificates(&credentials.config).map_err(|e| e.to_string())?
    {
        system.reload_links(&links).map_err(|error| error.to_string())?;
    }
    audit!(system.options(), None, "cluster key", step = ?rotation.step, certificates, "rotation of the cluster's credentials");
    Ok(())
}
