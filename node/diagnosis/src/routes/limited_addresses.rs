//! The IP addresses that have reached a limit. Each node counts for itself, so each
//! operation asks all nodes.

use std::collections::BTreeMap;
use std::net::IpAddr;

use actix_web::web::{Data, Json, Path};
use muster_actors::{AddressLimit, LimitedAddress};
use muster_api::asking::ask_nodes;
use muster_api::error::ApiError;
use muster_api::state::Shared;
use muster_api::{ApiResult, Done};
use serde::Serialize;
use utoipa::ToSchema;

/// The limits that have delayed or refused an IP address in the last minute.
#[derive(Serialize, ToSchema)]
pub(super) struct LimitedAddressList {
    /// Sorted by address. Each node reports at most 1000 entries.
    addresses: Vec<LimitedAddressEntry>,
    /// The nodes that have not answered. Their entries are missing.
    unanswered: Vec<String>,
}

/// One limit that one IP address has reached.
#[derive(Serialize, ToSchema)]
struct LimitedAddressEntry {
    /// The IP address. An IPv6 address stands for its network of 64 bits.
    address: String,
    /// The key of the limit in `[limits]`.
    limit: AddressLimit,
    /// The account, if the limit applies to only one. The client chooses this name, so escape it
    /// before you show it.
    account: Option<String>,
    /// The nodes at which the address has reached the limit.
    nodes: Vec<String>,
}

pub(super) async fn list(shared: Data<Shared>) -> ApiResult<LimitedAddressList> {
    let (answers, unanswered) = ask_nodes(&shared, &crate::requests::LimitedAddresses).await?;

    let mut merged: BTreeMap<LimitedAddress, Vec<String>> = BTreeMap::new();
    for (node, addresses) in answers {
        for limited in addresses {
            merged.entry(limited).or_default().push(node.clone());
        }
    }

    let entries = merged
        .into_iter()
        .map(|(limited, nodes)| LimitedAddressEntry {
            address: limited.address.to_string(),
            limit: limited.limit,
            account: limited.account,
            nodes,
        });
    Ok(Json(LimitedAddressList {
        addresses: entries.collect(),
        unanswered,
    }))
}

pub(super) async fn release(shared: Data<Shared>, address: Path<String>) -> ApiResult {
    let text = address.into_inner();
    let Ok(address) = text.parse::<IpAddr>() else {
        let why =
            format!("{text:?} is not an IP address: name one such as 192.0.2.1 or 2001:db8::1");
        return Err(ApiError::bad_request(why));
    };

    let (_, unanswered) = ask_nodes(&shared, &crate::requests::ReleaseAddress(address)).await?;
    if !unanswered.is_empty() {
        let nodes = unanswered.join(", ");
        let why =
            format!("{address} may still be limited at {nodes}, which did not answer; try again");
        return Err(ApiError::unavailable(why));
    }
    Ok(Json(Done {}))
}
