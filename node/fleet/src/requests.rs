//! The requests that drain a node, or replace its secrets.

use muster_actors::System;
use muster_api::rpc::requests;

use crate::credentials::Rotation;
use crate::state::Fleet;
use crate::{drain, rotation};

requests! {
    state: Fleet;

    /// The node begins or ends its drain. The response does not wait for that.
    "drain": SetDraining(is_draining: bool) -> () = |node| {
        actix_rt::spawn(set_draining(node.system.clone(), node.config().node.clone(), is_draining));
        Ok(())
    };
    /// A step of a rotation of the credentials. It contains the new secrets.
    "rotation": Rotate(step: Rotation) -> () = |node| {
        let done = rotation::execute(&node.system, &node.state, node.config(), step);
        done.map_err(|error| error.to_string())
    };
}

async fn set_draining(system: System, node: muster_config::Node, is_draining: bool) {
    if !is_draining {
        if let Err(error) = system.cancel_drain().await {
            tracing::warn!(%error, "the drain could not be ended");
        }
    } else if !drain::drain(&system, &node).await {
        tracing::warn!("the drain was cancelled, or stalled for node.drain_seconds_max");
    }
}
