//! Both sides of `muster site join`. The new site sends its token and a public key, and gets a
//! certificate and the table.

use std::sync::Arc;

use muster_accounts::users::{Users, parse_address};
use muster_actors::System;
use muster_certificates::now;
use muster_proto::accounts::REMOVALS;
use muster_proto::archive::ARCHIVE;
use muster_proto::session::roster::ROSTER;
use muster_proto::site::greeting::SiteProfile;
use muster_proto::site::homes::HomeCounts;
use muster_proto::site::{Site, SiteId, SiteTable};
use muster_sites::{HasSite, SiteJoinRequest, read_site_table};
use openssl::pkey::PKey;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::MembershipError::{self, Refused};
use super::{
    EXAMPLES_MAX, check_new_site, check_nodes, local_names, next_serial, of_primary, primary_table,
    token_record,
};
use crate::credentials::PemPair;
use crate::credentials::authority::{new_key, text};
use crate::join::Proof;
use crate::join::token::{JoinToken, Purpose};
use crate::site_runtime::credentials::SiteCredentials;
use crate::state::Fleet;

/// The number of administrators' accounts that a joining cluster may have.
const ADMINISTRATORS_MAX: usize = 16;

/// The request of the joining cluster.
#[derive(Serialize, Deserialize)]
struct Application {
    name: String,
    proof: Proof,
    profile: SiteProfile,
    /// The table of a site that joins again for a new certificate.
    table: Option<SiteTable>,
    /// PEM. `None`: the primary site only checks the request, and the token stays valid.
    public_key: Option<String>,
}

/// The answer of the primary site. Certificates are PEM.
#[derive(Serialize, Deserialize)]
struct Grant {
    table: SiteTable,
    authority: String,
    certificate: String,
    serial: u64,
}

/// Answers the requests of joining clusters, one at a time.
pub(super) fn serve(system: System, state: Arc<Fleet>) {
    let mut requests = system.site().links.site_join_requests();
    system.tasks().clone().serve("site-joins", async move || {
        while let Some(SiteJoinRequest { body, reply }) = requests.recv().await {
            let answer = answer(&system, &state, body).await;
            drop(reply.send(answer.map_err(|error| error.to_string())));
        }
    });
}

async fn answer(system: &System, state: &Fleet, body: Value) -> Result<Value, MembershipError> {
    let why = "the primary site cannot read the request. Run the same version at both sites";
    let application: Application = serde_json::from_value(body).map_err(|_| Refused(why.into()))?;
    let record = token_record(system, state, &application.proof, &application.name);
    let site = record
        .check()
        .await?
        .ok_or_else(|| Refused("the stored token names no site".into()))?;
    let table = primary_table(system).await?;
    if let Err(why) = check_application(system, &table, &site, &application).await {
        tracing::warn!(
            site = application.name,
            "a cluster with a valid token was refused: {why}"
        );
        return Err(why);
    }
    let Some(public_key) = &application.public_key else {
        return Ok(Value::Null);
    };
    let existing = table.find(&application.name);
    let serial = next_serial(
        table
            .sites
            .iter()
            .max_by_key(|site| site.certificate)
            .unwrap_or(&site),
    );
    let credentials = SiteCredentials::load(system).await?;
    let key = PKey::public_key_from_pem(public_key.as_bytes())?;
    let certificate = credentials
        .signer()?
        .sign_site(&application.name, &key, serial);
    let certificate = text(certificate?.to_pem()?);
    record.spend(&application.name, None).await?;
    let mut me = SiteId::PRIMARY;
    let mut change = |table| {
        let mut table = of_primary(table)?;
        me = table
            .find(&application.name)
            .map_or_else(|| table.add(site.clone()), Ok)?;
        table.change(me, |site| {
            site.certificate = serial;
            // An empty store replaces the earlier one, as in a recovery.
            if existing.is_some() && application.table.is_none() {
                site.generation = now().max(site.generation.saturating_add(1));
            }
        });
        Ok(table)
    };
    let table = system.site().links.change_site_table(&mut change).await?;
    tracing::info!(site = application.name, "a site has joined");
    let grant = Grant {
        table: SiteTable { me, ..table },
        authority: credentials.authority,
        certificate,
        serial,
    };
    Ok(serde_json::to_value(grant)?)
}

async fn check_application(
    system: &System,
    table: &SiteTable,
    site: &Site,
    application: &Application,
) -> Result<(), MembershipError> {
    let name = &application.name;
    system
        .site()
        .links
        .site_profile()
        .check(table.name(table.me), &application.profile, name)
        .map_err(|refusal| Refused(refusal.text))?;
    match (table.find(name), &application.table) {
        (None, None) => check_new_site(system, table, site).await,
        (Some(id), None) => match system.options().sites.homes().counts(id) {
            HomeCounts {
                accounts: 0,
                rooms: 0,
            } => Ok(()),
            HomeCounts { accounts, rooms } => Err(Refused(format!(
                "{name} is the home of {accounts} accounts and {rooms} rooms, and this cluster does not have its store. \
                 Recover the site from a standby or a backup, or remove it first"
            ))),
        },
        (Some(id), Some(theirs)) if theirs.me == id => table
            .authenticate(theirs, None, None)
            .map_err(|refusal| Refused(refusal.text)),
        (_, Some(theirs)) => Err(Refused(format!(
            "the token is for the site {name}, and this cluster is the site {}",
            theirs.name(theirs.me)
        ))),
    }
}

/// Makes this cluster a site, or renews the certificate of this site. Returns the local accounts
/// that it has removed.
///
/// # Errors
/// The token is invalid, this cluster is not ready to join, the primary site cannot be reached or
/// refuses, or the store has failed.
pub async fn join(
    system: &System,
    config: &muster_config::Sites,
    token: &str,
) -> Result<Vec<String>, MembershipError> {
    let token = token
        .parse::<JoinToken>()
        .map_err(|why| Refused(why.into()))?;
    let Purpose::Site { name, primary } = &token.purpose else {
        return Err(Refused(
            "this token is for a node. Use it with `muster join`".into(),
        ));
    };
    check_nodes(system)?;
    let table = read_site_table(&*system.storage()).await?;
    let administrators = if table.is_none() {
        unused_administrators(system).await?
    } else {
        Vec::new()
    };
    let addresses = config.addresses.get(primary).unwrap_or(&token.addresses);
    let apply = async |public_key| {
        let name = name.clone();
        let proof = token.proof;
        let profile = system.site().links.site_profile();
        let application = Application {
            name,
            proof,
            profile,
            table: table.clone(),
            public_key,
        };
        SiteJoinRequest::send(
            addresses,
            &token.fingerprint,
            serde_json::to_value(application)?,
        )
        .await
        .map_err(Refused)
    };
    // Nothing is removed before the primary site has checked the request.
    apply(None).await?;
    remove_accounts(system, &administrators).await?;
    let key = new_key()?;
    let grant = apply(Some(text(key.public_key_to_pem()?))).await?;
    let Grant {
        table: granted,
        authority,
        certificate,
        serial,
    } = serde_json::from_value(grant)?;
    let own = PemPair {
        certificate,
        key: text(key.private_key_to_pem_pkcs8()?),
    };
    let unfinished = |cause| MembershipError::Unfinished {
        site: name.clone(),
        cause: Box::new(cause),
    };
    SiteCredentials {
        authority,
        authority_key: None,
        own,
        serial,
        next: None,
    }
    .store(system)
    .await
    .map_err(|error| unfinished(error.into()))?;
    let mut change = |table: Option<SiteTable>| {
        let mut table = table.unwrap_or_else(|| granted.clone());
        table.merge(&granted);
        Ok(table)
    };
    system
        .site()
        .links
        .change_site_table(&mut change)
        .await
        .map_err(|error| unfinished(error.into()))?;
    Ok(administrators)
}

/// The accounts of a fresh cluster: `muster init` creates an administrator. Any other address may
/// exist at another site, too.
async fn unused_administrators(system: &System) -> Result<Vec<String>, MembershipError> {
    let names = local_names(system, "", ADMINISTRATORS_MAX + 1).await?;
    let options = &*system.options();
    let mut administrators = options.roles.admins.clone();
    for domain in options.domains.configured() {
        administrators.extend_from_slice(&domain.admins);
    }
    let mut in_use = Vec::new();
    for name in &names {
        let is_unused = administrators.iter().any(|admin| admin.as_str() == name)
            && names.len() <= ADMINISTRATORS_MAX
            && ROSTER.count(name).read(&*system.storage()).await? == 0
            && ARCHIVE.count(name).read(&*system.storage()).await? == 0;
        if !is_unused && in_use.len() < EXAMPLES_MAX {
            in_use.push(name.as_str());
        }
    }
    if in_use.is_empty() {
        return Ok(names);
    }
    Err(Refused(format!(
        "this cluster has accounts or rooms of its own, such as {}. Their names may exist at another site. \
         Delete them, or join with an empty store. Add an LDAP directory to the configuration only after the join",
        in_use.join(", ")
    )))
}

async fn remove_accounts(system: &System, accounts: &[String]) -> Result<(), MembershipError> {
    for account in accounts {
        Users::of_node(system)
            .remove(&parse_address(account)?)
            .await?;
    }
    // A removal that continued after the join would reach the account of that name at another site.
    for domain in system
        .options()
        .domains
        .configured()
        .filter(|_| !system.options().sites.is_enabled())
    {
        if REMOVALS
            .count(&domain.name)
            .read(&*system.storage())
            .await?
            > 0
        {
            return Err(Refused(
                "the removal of an account is not complete yet. Run the command again in a minute"
                    .into(),
            ));
        }
    }
    Ok(())
}
