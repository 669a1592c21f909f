//! The requests of the administration between nodes, and their responses.

use muster_proto::groups::GroupId;
use muster_proto::runtime_settings::{NodeBroadcast, OnlineUsers};

use super::samples::message;
use crate::admin_rpc::{Request, Response};

pub(super) fn requests() -> Vec<Request> {
    vec![
        Request::Barrier,
        Request::Notify(NodeBroadcast::Announce("capulet.lit".into(), message())),
        Request::Notify(NodeBroadcast::Changed("capulet.lit".into(), "admins".into(), Some("[]".into()))),
        Request::OnlineUsers("capulet.lit".into()),
        Request::Admin("traffic".into()),
        Request::ReloadGroup(GroupId::new("capulet.lit", "household")),
        Request::Sites(crate::site::table::SitesRequest::Links),
        Request::Homes("\"Rooms\"".into()),
        Request::SiteLogs(super::site_logs::request()),
        Request::CopyChanges("capulet.lit".into()),
        Request::Repair((muster_proto::site::SiteId(1), Default::default())),
    ]
}

pub(super) fn responses() -> Vec<Response> {
    let accounts = vec![("juliet@capulet.lit".into(), true)];
    let users = OnlineUsers { active: 1, idle: 2, accounts, unanswered: vec![] };
    vec![Response::Done, Response::OnlineUsers(users), Response::Text("[]".into())]
}
