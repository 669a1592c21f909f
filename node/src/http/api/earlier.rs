//! The routes of the API before it had versions, under `/admin`. Scripts, and the command line of the version before, still use
//! them. Their answers do not change any more.

use actix_web::HttpResponse;
use actix_web::web::{self, Data, Json, Query, ReqData};
use serde::Deserialize;
use serde_json::json;

use super::accounts::{self, NewAccount, users};
use super::caller::Caller;
use super::{Answer, NODES, Operation, READ, Scope, by_handler, cluster};
use crate::http::state::Shared;

pub(super) static OPERATIONS: &[Operation] = operations! {
    get "/admin/status" READ => cluster::status;
    get "/admin/ring" READ => cluster::ring;
    post "/admin/drain" NODES => cluster::drain;
    get "/admin/users" by_handler(Scope::Read) => list;
    post "/admin/users" by_handler(Scope::Accounts) => accounts::create;
    put "/admin/users" by_handler(Scope::Accounts) => set_password;
    delete "/admin/users" by_handler(Scope::Accounts) => remove;
    post "/admin/users/import" by_handler(Scope::Accounts) => accounts::import;
};

/// An account in the query.
#[derive(Deserialize)]
struct Which {
    jid: String,
}

/// All accounts, sorted.
async fn list(caller: ReqData<Caller>, shared: Data<Shared>) -> Answer {
    let mut accounts = users(&shared)?.1.list().await?;
    accounts.retain(|account| caller.may_list(account));
    Ok(HttpResponse::Ok().json(accounts))
}

/// Changes the password of an account, and ends its streams.
async fn set_password(caller: ReqData<Caller>, shared: Data<Shared>, account: Json<NewAccount>) -> Answer {
    caller.authorize(&account.jid)?;
    users(&shared)?.1.set_password(&account.jid, &account.password).await?;
    Ok(HttpResponse::Ok().json(json!({})))
}

/// Deletes an account with all its data, and ends its sessions.
async fn remove(caller: ReqData<Caller>, shared: Data<Shared>, which: Query<Which>) -> Answer {
    caller.authorize(&which.jid)?;
    users(&shared)?.1.remove(&which.jid).await?;
    Ok(HttpResponse::Ok().json(json!({})))
}
