//! Who is connected to the cluster: accounts, other servers and components. Each node reports one
//! page, and the pages are merged.

use std::collections::{BTreeMap, BTreeSet};

use actix_web::web::{Data, Json, Query, ReqData};
use muster_actors::requests::Request;
use muster_actors::{OnlineAccount, PeerStatus};
use muster_api::asking::ask_nodes;
use muster_api::caller::Caller;
use muster_api::paging::{Cursor, DomainFilter};
use muster_api::site_calls::own_name;
use muster_api::state::Shared;
use muster_api::{ApiResult, system};
use serde::Serialize;
use utoipa::ToSchema;

/// A page of the accounts that have a session.
#[derive(Serialize, ToSchema)]
pub(super) struct OnlinePage {
    accounts: Vec<OnlineUser>,
    /// The number of all online accounts in the selected domains, whatever the prefix.
    total: usize,
    /// The value of `after` for the next page.
    next: Option<String>,
    /// The nodes that have not answered, as `SITE/NODE` at other sites. Their accounts are missing.
    unanswered: Vec<String>,
    /// The sites that have not answered. Their entries are missing. Omitted if there are none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    unanswered_sites: Vec<String>,
}

#[derive(Serialize, ToSchema)]
struct OnlineUser {
    jid: String,
    /// The home site. Omitted if the cluster is no site.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    site: Option<String>,
    sessions: usize,
    /// The number of sessions that have lost their connection and can be resumed.
    resumable: usize,
    /// The nodes that hold its connections.
    nodes: Vec<String>,
    /// The start of its oldest session, in seconds since 1970. Null if the account was too busy
    /// to report details.
    since: Option<u64>,
    /// Whether the user has logged in without an account.
    guest: bool,
}

/// A page of other servers or of components.
#[derive(Serialize, ToSchema)]
pub(super) struct PeerPage {
    peers: Vec<Peer>,
    /// The value of `after` for the next page.
    next: Option<String>,
    /// The nodes that have not answered. Their connections and errors are missing.
    unanswered: Vec<String>,
}

#[derive(Default, Serialize, ToSchema)]
struct Peer {
    domain: String,
    state: PeerState,
    /// The number of established connections.
    connections: usize,
    /// The number of stanzas that the peer has not confirmed.
    queued: usize,
    /// The time of the oldest of these stanzas, in seconds since 1970.
    queued_since: Option<u64>,
    /// The last error within a day. A later connection does not remove it.
    error: Option<LastError>,
}

/// `connecting`: stanzas wait for a connection.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
enum PeerState {
    #[default]
    Disconnected,
    Connected,
    Connecting,
}

#[derive(PartialEq, Eq, PartialOrd, Ord, Serialize, ToSchema)]
struct LastError {
    /// In seconds since 1970.
    at: u64,
    /// The node that saw the error.
    node: String,
    /// The reason. The peer can have written parts of it, so escape it before you show it.
    text: String,
}

pub(super) async fn online(
    caller: ReqData<Caller>,
    shared: Data<Shared>,
    cursor: Query<Cursor>,
    filter: Query<DomainFilter>,
) -> ApiResult<OnlinePage> {
    let range = cursor.range(filter.select(caller.domains()));
    let (answers, unanswered) = ask_nodes(&shared, &crate::requests::Online(range)).await?;
    let members = system(&shared)?.members();
    let user = |(jid, account): (String, OnlineAccount)| {
        let OnlineAccount {
            sessions,
            resumable,
            nodes,
            since,
            is_guest: guest,
        } = account;
        let holders = members
            .iter()
            .filter(|seen| nodes.contains(&seen.member.incarnation));
        let nodes: BTreeSet<_> = holders.map(|seen| seen.member.node.to_string()).collect();
        let nodes = Vec::from_iter(nodes);
        let site = own_name(&shared.options());
        (
            jid.clone(),
            OnlineUser {
                jid,
                site,
                sessions,
                resumable,
                nodes,
                since,
                guest,
            },
        )
    };
    let total = answers.iter().map(|(_, (total, _))| total).sum();
    let (accounts, next) = cursor.page(
        answers
            .into_iter()
            .flat_map(|(_, (_, page))| page)
            .map(user)
            .collect(),
    );
    Ok(Json(OnlinePage {
        accounts,
        total,
        next,
        unanswered,
        unanswered_sites: vec![],
    }))
}

pub(super) async fn servers(shared: Data<Shared>, cursor: Query<Cursor>) -> ApiResult<PeerPage> {
    peers(
        &shared,
        &muster_api::requests::Servers(cursor.range(vec![])),
        &cursor,
    )
    .await
}

pub(super) async fn components(shared: Data<Shared>, cursor: Query<Cursor>) -> ApiResult<PeerPage> {
    peers(
        &shared,
        &crate::requests::Components(cursor.range(vec![])),
        &cursor,
    )
    .await
}

/// The owner of a domain knows its connections and its queue. Each node knows the errors
/// of its own sockets.
async fn peers(
    shared: &Shared,
    request: &impl Request<Response = BTreeMap<String, PeerStatus>>,
    cursor: &Cursor,
) -> ApiResult<PeerPage> {
    let (answers, unanswered) = ask_nodes(shared, request).await?;
    let mut peers = BTreeMap::new();
    for (node, page) in answers {
        for (domain, status) in page {
            let peer = peers.entry(domain.clone()).or_insert_with(|| Peer {
                domain,
                ..Peer::default()
            });
            peer.state = peer.state.max(match status {
                PeerStatus { waiting: 1.., .. } => PeerState::Connecting,
                PeerStatus {
                    connections: 1.., ..
                } => PeerState::Connected,
                _ => PeerState::Disconnected,
            });
            peer.connections += status.connections;
            peer.queued += status.queued;
            peer.queued_since = peer
                .queued_since
                .into_iter()
                .chain(status.oldest.map(|at| at.0 / 1_000))
                .min();
            let error = status.error.map(|it| LastError {
                at: it.at.0 / 1_000,
                node: node.clone(),
                text: it.text,
            });
            peer.error = peer.error.take().max(error);
        }
    }
    let (peers, next) = cursor.page(peers);
    Ok(Json(PeerPage {
        peers,
        next,
        unanswered,
    }))
}
