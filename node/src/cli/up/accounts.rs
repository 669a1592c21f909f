//! The accounts of a development cluster: random passwords, kept in a file, made through the first node.

use data_encoding::HEXLOWER;
use muster_proto::uri;

use super::directory::write_secret;
use super::plan::Plan;
use super::{Failure, demo, to_failure};
use crate::admin::dev_cluster::{ACCOUNTS_FILE, DEMO_USERS};
use crate::admin::users;
use crate::cli::remote::{Remote, Response};
use crate::http::api::NewAccount;

/// Creates the accounts that are missing, and returns all with their passwords. `with_demo` adds contacts and a room.
pub(super) fn create(plan: &Plan, with_demo: bool) -> Result<Vec<(String, String)>, Failure> {
    let file = plan.dir.join(ACCOUNTS_FILE);
    let text = std::fs::read_to_string(&file).unwrap_or_default();
    let mut accounts =
        users::parse_accounts(&text).map_err(|error| to_failure(format!("{}: {error}", file.display())))?;
    let mut fresh = Vec::new();
    for name in DEMO_USERS.into_iter().chain(["admin"]) {
        let jid = format!("{name}@{}", plan.domain);
        if !accounts.iter().any(|(known, _)| *known == jid) {
            accounts.push((jid.clone(), password()));
            fresh.push(jid);
        }
    }
    let ours = |jid: &str| jid.rsplit_once('@').is_some_and(|(_, domain)| domain == plan.domain);
    // Accounts of a domain that used this directory before are kept at the end of the file.
    accounts.sort_by_key(|(jid, _)| !ours(jid));
    let lines: String = accounts.iter().map(|(jid, password)| format!("{jid} {password}\n")).collect();
    write_secret(&file, lines.as_bytes())?;

    let Some(first) = plan.nodes.first() else { return Ok(accounts) };
    let token =
        std::fs::read_to_string(first.directory.join("data").join("admin-token")).map_err(to_failure)?;
    let node = Remote::over_tcp(first.http, token.trim());
    for (jid, password) in accounts.iter().filter(|(jid, _)| ours(jid)) {
        let user = NewAccount { jid: jid.clone(), password: password.clone() };
        match node.post("/accounts", &user)? {
            Response::Success(_) => {}
            // The account exists. If its password was generated just now, nobody knows the one in the store.
            Response::Error(409, _) if fresh.contains(jid) => {
                let change = serde_json::json!({ "password": password });
                drop(node.patch(&format!("/accounts/{}", uri::encode(jid)), &change)?.into_result()?);
            }
            Response::Error(409, _) => {}
            Response::Error(_, why) => return Err(to_failure(format!("{jid} could not be created: {why}"))),
        }
    }
    accounts.retain(|(jid, _)| ours(jid));
    let room = format!("/rooms/{}", uri::encode(&demo::room(plan)));
    // The cluster is useful without the demonstration, which other settings or a changed password can prevent.
    if with_demo
        && matches!(node.get(&room)?, Response::Error(404, _))
        && let Err(error) = demo::create(plan, first, &accounts)
    {
        say!("The contacts and the room of romeo and juliet could not be created: {error}");
    }
    Ok(accounts)
}

/// 96 random bits that a user can type.
fn password() -> String {
    HEXLOWER.encode(&rand::random::<[u8; 12]>())
}
