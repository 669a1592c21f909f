//! Rotates the certificate authority of the sites and all their keys, in the steps of
//! [`crate::rotation`].
//!
//! Each site generates its own key. Only public keys and certificates cross the
//! links between sites.

use muster_actors::System;
use muster_actors::storage::Batch;
use muster_api::site_calls;
use muster_proto::site::SiteId;
use muster_proto::site::table::{RECOVERY_KEY, SITES};
use muster_sites::HasSite;
use openssl::pkey::PKey;
use serde::{Deserialize, Serialize};

use super::{next_serial, of_primary, primary_table};
use crate::credentials::authority::{new_key, text};
use crate::credentials::{Authority, CredentialError, PemPair, Rotation, Step, Subject};
use crate::rotation::RotationError::{self, Refused};
use crate::rotation::{RotationCall, members, send};
use crate::site_runtime::credentials::SiteCredentials;

/// The number of certificate authorities that a site accepts. Each interrupted rotation leaves one.
const AUTHORITIES_MAX: usize = 16;

/// The request for a step at one site.
#[derive(Serialize, Deserialize)]
pub struct SiteRotation {
    /// The serial number of the new certificates, which is also the fencing token.
    serial: u64,
    step: Step,
    /// The certificate of the site for [`Step::Switch`], and otherwise that of the new
    /// certificate authority.
    pem: String,
}

/// Runs all steps at all sites. After an error the links keep working.
///
/// # Errors
/// This is not the primary site, or a site or the store has failed a step.
pub async fn rotate(system: &System) -> Result<(), RotationError> {
    let table = primary_table(system).await?;
    let serial = table
        .sites
        .iter()
        .map(next_serial)
        .max()
        .unwrap_or_default();
    let authority = Authority::generate()?;
    let pair = authority.to_pem()?;
    let run = async |site, step, pem: &str| {
        let request = SiteRotation {
            serial,
            step,
            pem: pem.to_owned(),
        };
        let answer = match site {
            SiteId::PRIMARY => execute(system, request, Some(pair.key.clone()))
                .await
                .map_err(|error| error.to_string()),
            _ => {
                let call = RotationCall::SiteRotation(request);
                site_calls::send(&call, &system.accounts(), site).await
            }
        };
        answer
            .map_err(|text| RotationError::Site(table.name(site).to_owned(), text))
            .map_err(RotationError::stopped)
    };
    for (id, _) in table.iter() {
        run(id, Step::Check, "").await?;
    }
    let mut certificates = Vec::new();
    for (id, site) in table.iter() {
        let key =
            PKey::public_key_from_pem(run(id, Step::Install, &pair.certificate).await?.as_bytes());
        let signed = key.and_then(|key| authority.sign_site(&site.name, &key, serial)?.to_pem());
        certificates.push((id, text(signed?)));
    }
    for (id, certificate) in &certificates {
        run(*id, Step::Switch, certificate).await?;
    }
    for (id, _) in table.iter() {
        run(id, Step::Retire, &pair.certificate).await?;
    }
    let recovery_key = SITES
        .raw()
        .put(RECOVERY_KEY, &rand::random::<[u8; 32]>().to_vec());
    system
        .storage()
        .write(Batch::unfenced(vec![recovery_key]))
        .await
        .map_err(RotationError::stopped)?;
    // The table ends the connections that have begun with old certificates.
    let mut change = |stored| {
        let mut stored = of_primary(stored)?;
        for (id, _) in table.iter() {
            stored.change(id, |site| site.certificate = site.certificate.max(serial));
        }
        Ok(stored)
    };
    system
        .site()
        .links
        .change_site_table(&mut change)
        .await
        .map(drop)
        .map_err(RotationError::stopped)
}

/// Executes a step at this site, and gives its nodes the result. [`Step::Install`] returns
/// the new public key.
///
/// # Errors
/// Another rotation has superseded this one, too many rotations were interrupted, the certificate
/// is unusable, or a node or the store has failed.
pub async fn execute(
    system: &System,
    request: SiteRotation,
    authority_key: Option<String>,
) -> Result<String, RotationError> {
    let SiteRotation { serial, step, pem } = request;
    let mut stored = SiteCredentials::load(system).await?;
    let mut public_key = String::new();
    match (step, stored.next.take()) {
        (Step::Check | Step::Install, _)
            if stored.authority.matches("-BEGIN").count() >= AUTHORITIES_MAX =>
        {
            return Err(Refused(
                "too many rotations were interrupted: see \"Certificates\" in docs/sites.md".into(),
            ));
        }
        (Step::Check, _) => return Ok(public_key),
        (Step::Install, next)
            if serial > next.as_ref().map_or(stored.serial, |(serial, _)| *serial) =>
        {
            let key = new_key()?;
            public_key = text(key.public_key_to_pem()?);
            stored.next = Some((serial, text(key.private_key_to_pem_pkcs8()?)));
            stored.authority.push_str(&pem);
        }
        (Step::Switch, Some((expected, key))) if expected == serial => {
            stored = SiteCredentials {
                own: PemPair {
                    certificate: pem,
                    key,
                },
                serial,
                authority_key,
                ..stored
            };
        }
        (Step::Retire, None) if stored.serial == serial => stored.authority = pem,
        _ => return Err(CredentialError::Superseded.into()),
    }
    stored.tls()?;
    stored.store(system).await?;
    // A node that is down reads the store at its start.
    let subject = Subject::Site {
        authorities: stored.authority,
        own: stored.own,
    };
    send(
        system,
        &members(system).0,
        &Rotation {
            number: serial,
            step,
            key: Vec::new(),
            subject,
        },
    )
    .await?;
    Ok(public_key)
}
