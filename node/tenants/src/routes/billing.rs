//! The limits of the scope `domains`, with which a billing system manages tenants. A caller with
//! all scopes has none of them.
//!
//! Most settings of a domain lead to its accounts. `admins` and `accounts` decide who logs in,
//! `web_url` receives password links, and `push` receives the text of messages. So this scope may
//! set only the keys that are listed here.

use jid::BareJid;
use muster_actors::PageRange;
use muster_api::asking::ask_nodes;
use muster_api::caller::Caller;
use muster_api::error::ApiError;
use muster_api::guards::require_all_scopes;
use muster_api::state::Shared;
use serde_json::{Map, Value};

/// The keys of `quota` that a plan sells. The other keys protect the memory of the nodes.
const QUOTA_KEYS: [&str; 3] = ["accounts_max", "rooms_max", "upload_bytes_max"];

/// Refuses all settings except the title and [`QUOTA_KEYS`].
pub(super) fn authorize_settings(
    caller: &Caller,
    settings: &Map<String, Value>,
) -> Result<(), ApiError> {
    let is_permitted = |key: &str, value: &Value| match (key, value) {
        ("title", _) => true,
        ("quota", Value::Object(quota)) => {
            quota.keys().all(|key| QUOTA_KEYS.contains(&key.as_str()))
        }
        _ => false,
    };
    let Some((key, _)) = settings
        .iter()
        .find(|(key, value)| !is_permitted(key, value))
    else {
        return Ok(());
    };

    Err(caller.forbidden(&format!(
        "this change of {key} needs the scope \"all\". The scope \"domains\" sets only title, quota.{}",
        QUOTA_KEYS.join(", quota.")
    )))
}

/// Checks the settings of a new domain, and refuses a name that the cluster knows in another use.
///
/// Each addition also checks the names of hosted domains, their services and components.
pub(super) async fn authorize_addition(
    caller: &Caller,
    shared: &Shared,
    name: &str,
    settings: &Map<String, Value>,
) -> Result<(), ApiError> {
    if require_all_scopes(caller, shared).is_ok() {
        return Ok(());
    }
    authorize_settings(caller, settings)?;

    let options = shared.options();
    // The addition itself answers with a conflict, which a repeated request expects.
    if options.host(name).is_some() {
        return Ok(());
    }

    let config = shared.settings.config();
    let web_host = jid::dns_name(name);
    let mut listener_hosts = config.listeners.iter().flat_map(|listener| &listener.hosts);
    let other_use = if options.domains.at_web_host(&web_host).is_some()
        || listener_hosts.any(|host| host.eq_ignore_ascii_case(&web_host))
    {
        "a web address of this server"
    } else if has_staff(shared, name) {
        "the domain of an account with a role in the cluster"
    } else if hides_other_server(shared, name).await? {
        "the name of another server that this cluster knows"
    } else {
        return Ok(());
    };
    Err(caller.forbidden(&format!(
        "{name} is {other_use}, so adding it needs the scope \"all\""
    )))
}

/// Refuses to suspend or resume a domain of the operator's own staff. A suspension
/// would end their access.
pub(super) fn authorize_state(
    caller: &Caller,
    shared: &Shared,
    name: &str,
) -> Result<(), ApiError> {
    if require_all_scopes(caller, shared).is_ok() || !has_staff(shared, name) {
        return Ok(());
    }
    let why =
        format!("an account of {name} has a role in the cluster, so this needs the scope \"all\"");
    Err(caller.forbidden(&why))
}

/// Whether an address of this domain has a role that covers all domains.
fn has_staff(shared: &Shared, name: &str) -> bool {
    let options = shared.options();
    let in_groups = options.groups.role_holders();
    let mut holders = options
        .roles
        .admins
        .iter()
        .chain(&options.roles.viewers)
        .chain(&in_groups);
    holders.any(|account: &BareJid| {
        account.domain().as_str() == name && options.has_cluster_role(account)
    })
}

/// Whether a new domain or one of its services would have the name of another server.
async fn hides_other_server(shared: &Shared, name: &str) -> Result<bool, ApiError> {
    for prefix in ["", "conference.", "pubsub.", "upload."] {
        if is_other_server(shared, &format!("{prefix}{name}")).await? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Whether a `[[peer]]` has this name, or a node lists it among the other servers.
///
/// # Errors
/// Status 503: a node has not answered, so its connections are unknown.
async fn is_other_server(shared: &Shared, name: &str) -> Result<bool, ApiError> {
    if shared
        .settings
        .config()
        .peers
        .iter()
        .any(|peer| peer.name.eq_ignore_ascii_case(name))
    {
        return Ok(true);
    }

    // The name sorts before all longer names with this prefix.
    let range = PageRange {
        prefix: name.to_owned(),
        after: String::new(),
        limit: 1,
        domains: vec![],
    };
    let (answers, unanswered) = ask_nodes(shared, &muster_api::requests::Servers(range)).await?;
    if let Some(node) = unanswered.first() {
        return Err(ApiError::unavailable(format!(
            "the node {node} has not answered; please repeat the request"
        )));
    }
    Ok(answers
        .iter()
        .any(|(_, servers)| servers.contains_key(name)))
}
