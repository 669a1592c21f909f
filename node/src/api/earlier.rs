//! The routes of the API before it had versions, under `/admin`. Scripts, and the command line of the version before, still use
//! them. Their answers do not change any more.

use actix_web::HttpResponse;
use actix_web::web::{self, Data, Json, Query};
use muster_proto::session::Order;
use serde::Deserialize;
use serde_json::json;

use super::accounts::{self, NewAccount, users};
use super::{ACCOUNTS, Answer, NODES, Operation, READ, cluster};
use crate::shared::Shared;

pub(super) static OPERATIONS: &[Operation] = operations! {
    get "/admin/status" READ => cluster::status;
    get "/admin/ring" READ => cluster::ring;
    post "/admin/drain" NODES => cluster::drain;
    get "/admin/users" READ => list;
    post "/admin/users" ACCOUNTS => accounts::create;
    put "/admin/users" ACCOUNTS => set_password;
    delete "/admin/users" ACCOUNTS => remove;
    post "/admin/users/import" ACCOUNTS => accounts::import;
};

/// An account in the query.
#[derive(Deserialize)]
struct Which {
    jid: String,
}

/// All accounts, sorted.
async fn list(shared: Data<Shared>) -> Answer {
    Ok(HttpResponse::Ok().json(users(&shared)?.1.list().await?))
}

/// Changes the password of an account, and ends its streams.
async fn set_password(shared: Data<Shared>, account: Json<NewAccount>) -> Answer {
    let (system, users) = users(&shared)?;
    let jid = users.set_password(&account.jid, &account.password).await?;
    system.order(&jid, Order::EndStreams).await?;
    Ok(HttpResponse::Ok().json(json!({})))
}

/// Deletes an account with all its data, and ends its sessions.
async fn remove(shared: Data<Shared>, which: Query<Which>) -> Answer {
    let (system, users) = users(&shared)?;
    let jid = users.close(&which.jid).await?;
    system.order(&jid, Order::Remove).await?;
    Ok(HttpResponse::Ok().json(json!({})))
}
