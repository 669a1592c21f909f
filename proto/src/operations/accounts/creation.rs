//! Atomic creation of accounts, and single use of invitations (XEP-0077, XEP-0401, XEP-0379).

use jid::BareJid;

use super::{AccountEnvironment, AccountError, Change, Outcome, mirror, removal};
use crate::entities::machine::Timestamp;
use crate::entities::session::roster::{Item, ROSTER};
use crate::model::accounts::{records, references};
use crate::model::imported::Imported;
use crate::model::invitations::{GRACE, INVITATIONS, Invitation, Token};
use crate::model::sasl::Credentials;
use crate::operations::groups::invited;
use crate::operations::lock::Lock;
use crate::operations::names;
use crate::store::{Store, Write};

/// The party that has chosen the name of a new account.
#[derive(Clone, Copy)]
pub(super) enum Creator {
    Administrator,
    /// A user gets only this generation of a name. Other servers still give the rights of a removed
    /// account to its address.
    User(Option<u64>),
}

/// Creates an account together with further writes.
pub(super) async fn create(
    host: &impl AccountEnvironment,
    address: &BareJid,
    credentials: &Credentials,
    creator: Creator,
    more: Vec<Write>,
) -> Outcome {
    check_spelling(host, address).await?;
    let lock = Lock::take(host, address.as_str()).await?;
    let created = async {
        let host = &lock.fence(host);
        if host.exists(address).await?.is_some() {
            return Err(AccountError::Exists);
        }
        removal::complete(host, address, &lock).await?;
        if let Creator::User(permitted) = creator
            && permitted != removal::removed_at(host, address).await?
        {
            return Err(AccountError::Exists);
        }
        let (generation, reuse) = names::take(host, address).await?;
        let credentials = Credentials {
            generation,
            ..credentials.clone()
        };
        lock.check(host)?;
        let notice = mirror::change_notice(address, credentials.external.as_ref());
        let writes = records::creation_writes(address)
            .into_iter()
            .chain(more)
            .chain(notice)
            .chain(reuse)
            .collect();
        host.change(address, Change::Create(&credentials), writes)
            .await
    }
    .await;
    lock.release(host).await;
    created
}

/// Refuses a name that logins in an imported domain would read as another name.
async fn check_spelling(host: &impl AccountEnvironment, address: &BareJid) -> Outcome {
    if address.as_str().is_ascii() {
        return Ok(());
    }
    let rules = Imported::select(address.domain().as_str())
        .read(host)
        .await?;
    match rules.respell_address(address) {
        Some(meant) if host.exists(&meant).await?.is_some() => Err(AccountError::Exists),
        Some(meant) => Err(AccountError::Spelling(meant.to_string())),
        None => Ok(()),
    }
}

/// The invitation of a token, if the invitation is open at this time and its owner is enabled.
///
/// # Errors
/// [`AccountError::NoInvitation`], or the store failed.
pub async fn invitation(
    host: &impl AccountEnvironment,
    token: &Token,
    at: Timestamp,
) -> Result<Invitation, AccountError> {
    let stored = INVITATIONS.get(&token.owner, &token.id).read(host).await?;
    let open = stored.filter(|invitation| invitation.is_open(at));
    if open.is_some() && token.owner.node().is_some() {
        let owner = host.exists(&token.owner).await?;
        owner
            .filter(|owner| !owner.disabled)
            .ok_or(AccountError::NoInvitation)?;
    }
    if let Some(issuer) = open.as_ref().and_then(|it| it.api_token.as_ref())
        && !host.has_token(issuer).await?
    {
        return Err(AccountError::NoInvitation);
    }
    open.ok_or(AccountError::NoInvitation)
}

/// Creates an account whose user has chosen the name, in a domain with open registration.
///
/// # Errors
/// An account has or had this name, or the creation failed.
pub async fn register_uninvited(
    host: &impl AccountEnvironment,
    address: &BareJid,
    credentials: &Credentials,
) -> Outcome {
    create(host, address, credentials, Creator::User(None), vec![]).await
}

/// Creates an account with an invitation. Returns whether the owner of the invitation
/// becomes a contact.
///
/// # Errors
/// The invitation does not permit this account, or the creation failed.
pub async fn register(
    host: &impl AccountEnvironment,
    address: &BareJid,
    credentials: &Credentials,
    token: &Token,
) -> Result<bool, AccountError> {
    let lock = lock(host, token).await?;
    let created = async {
        let host = &lock.fence(host);
        let invitation = invitation(host, token, host.now().before(GRACE)).await?;
        lock.check(host)?;
        let writes = invitation.usage_writes(token, address);
        create_invited(host, address, credentials, token, &invitation, writes).await
    }
    .await;
    lock.release(host).await;
    created
}

/// Creates an account with an open invitation, together with further writes. Returns whether the
/// owner becomes a contact.
///
/// The invitation is not marked as used, because another site can store it.
///
/// # Errors
/// As [`register`].
pub async fn create_invited(
    host: &impl AccountEnvironment,
    address: &BareJid,
    credentials: &Credentials,
    token: &Token,
    invitation: &Invitation,
    mut writes: Vec<Write>,
) -> Result<bool, AccountError> {
    if !invitation.account {
        return Err(AccountError::NoInvitation);
    }
    if let Some(name) = invitation
        .name
        .clone()
        .filter(|name| name != address.as_str())
    {
        return Err(AccountError::OtherName(name));
    }
    let is_contact = invitation.contact && token.owner.node().is_some();
    if is_contact {
        // The newcomer requests the presence of the inviting user, and approves
        // the opposite request.
        let item = Item {
            ask: true,
            approved: true,
            ..Item::default()
        };
        writes.push(ROSTER.set(address, &token.owner, &item));
        writes.push(references::write(
            &token.owner,
            address,
            references::CONTACT,
            true,
        ));
    }
    let groups = invitation.present_groups(host, token).await?;
    writes.extend(invited::record(address, &groups));
    let creator = Creator::User(invitation.generation(&address.into()));
    create(host, address, credentials, creator, writes).await?;
    if let Err(error) = invited::join(host, address, &groups).await {
        tracing::warn!(%error, "a new account joins the groups of its invitation later");
    }
    Ok(is_contact)
}

/// Marks an open invitation as used by a new contact.
pub(super) async fn redeem(
    host: &impl AccountEnvironment,
    contact: &BareJid,
    token: &Token,
) -> Outcome {
    let lock = lock(host, token).await?;
    let used = async {
        let host = &lock.fence(host);
        let invitation = invitation(host, token, host.now()).await?;
        Ok(host.write(invitation.usage_writes(token, contact)).await?)
    }
    .await;
    lock.release(host).await;
    used
}

async fn lock(host: &impl AccountEnvironment, token: &Token) -> Result<Lock, AccountError> {
    Lock::take(host, &token.path()).await
}
