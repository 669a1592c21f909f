//! The accounts of a development cluster: random passwords, kept in a file, made through the first
//! node of their home site.

use anyhow::{Result, anyhow, bail};
use data_encoding::HEXLOWER;
use muster_demo::processes::{ACCOUNTS_FILE, DEMO_USERS};
use serde_json::json;

use super::demo;
use super::files::write_secret;
use super::plan::Plan;
use super::server::{Server, api_path};

/// The addresses and the passwords of the accounts of the domain.
pub(super) struct Passwords {
    pub(super) accounts: Vec<(String, String)>,
    /// The accounts whose passwords were generated at this start.
    fresh: Vec<String>,
}

impl Passwords {
    /// The password of the account with this name.
    pub(super) fn of(&self, plan: &Plan, name: &str) -> &str {
        let jid = format!("{name}@{}", plan.domain);
        self.accounts
            .iter()
            .find(|(known, _)| *known == jid)
            .map_or("", |(_, password)| password)
    }

    /// Whether the password of this address was generated at this start.
    pub(super) fn is_new(&self, jid: &str) -> bool {
        self.fresh.iter().any(|fresh| fresh == jid)
    }
}

/// Reads the file of passwords, and adds those that are missing.
pub(super) fn passwords(server: &dyn Server, plan: &Plan) -> Result<Passwords> {
    let file = plan.root.join(ACCOUNTS_FILE);
    let text = std::fs::read_to_string(&file).unwrap_or_default();
    let mut accounts = server
        .parse_accounts(&text)
        .map_err(|error| anyhow!("{}: {error}", file.display()))?;
    let mut fresh = Vec::new();
    for name in DEMO_USERS.into_iter().chain(["admin"]) {
        let jid = format!("{name}@{}", plan.domain);
        if !accounts.iter().any(|(known, _)| *known == jid) {
            accounts.push((jid.clone(), password()));
            fresh.push(jid);
        }
    }
    let ours = |jid: &str| {
        jid.rsplit_once('@')
            .is_some_and(|(_, domain)| domain == plan.domain)
    };
    // Accounts of a domain that used this directory before are kept at the end of the file.
    accounts.sort_by_key(|(jid, _)| !ours(jid));
    let lines: String = accounts
        .iter()
        .map(|(jid, password)| format!("{jid} {password}\n"))
        .collect();
    write_secret(&file, lines.as_bytes())?;
    accounts.retain(|(jid, _)| ours(jid));
    Ok(Passwords { accounts, fresh })
}

/// Creates the local accounts that are missing. `with_demo` adds contacts and a room.
pub(super) fn create(
    server: &dyn Server,
    plans: &[Plan],
    passwords: &Passwords,
    with_demo: bool,
) -> Result<()> {
    for plan in plans {
        create_at(server, plan, passwords)?;
    }
    let room = api_path("rooms", &demo::room(&plans[0]));
    // The cluster is useful without the demonstration, which other settings or a changed
    // password can prevent.
    if with_demo
        && matches!(
            plans[0].first().call(server, "GET", &room, None)?,
            Err((404, _))
        )
        && let Err(error) = demo::create(plans, &passwords.accounts)
    {
        say!("The contacts and the room of romeo and juliet could not be created: {error}");
    }
    Ok(())
}

/// Creates the local accounts that have their home at this site.
fn create_at(server: &dyn Server, plan: &Plan, passwords: &Passwords) -> Result<()> {
    let node = plan.first();
    let is_local = |jid: &str| {
        let name = jid.split('@').next().unwrap_or_default();
        plan.is_home_of(name) && (plan.ldap.is_none() || !DEMO_USERS.contains(&name))
    };
    for (jid, password) in passwords.accounts.iter().filter(|(jid, _)| is_local(jid)) {
        match node.call(
            server,
            "POST",
            "/accounts",
            Some(json!({ "jid": jid, "password": password })),
        )? {
            Ok(_) => {}
            // The account exists. If its password was generated just now, nobody knows
            // the one in the store.
            Err((409, _)) if passwords.is_new(jid) => {
                let change = json!({ "password": password });
                node.call(server, "PATCH", &api_path("accounts", jid), Some(change))?
                    .map_err(|(_, why)| anyhow!(why))?;
            }
            Err((409, _)) => {}
            Err((_, why)) => bail!("{jid} could not be created: {why}"),
        }
    }
    Ok(())
}

/// 96 random bits that a user can type.
pub(super) fn password() -> String {
    HEXLOWER.encode(&rand::random::<[u8; 12]>())
}
