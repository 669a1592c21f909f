//! Two certificate authorities, one for clients and one for links, and their certificates.
//! Authorities are kept; certificates are issued again at each start.

use std::path::Path;

use anyhow::{Result, anyhow};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, SanType, date_time_ymd,
};

use super::files::{write_public, write_secret};
use super::plan::Plan;
use super::server::{Pem, Server};

/// Creates the missing authorities, and issues all certificates.
pub(super) fn create(server: &dyn Server, plan: &Plan) -> Result<()> {
    let clients = authority(&plan.root, "ca", "Muster development CA")?;
    let domain = jid::dns_name(&plan.domain);
    let mut names = vec![
        domain.to_string(),
        format!("conference.{domain}"),
        format!("pubsub.{domain}"),
    ];
    if plan.domain != "localhost" {
        names.push("localhost".to_owned());
    }
    sign(&clients, &plan.domain, names, &plan.dir, "server")?;
    let certificate = plan.dir.join("cluster-ca.pem");
    let key = plan.dir.join("cluster-ca.key");
    if !certificate.is_file() || !key.is_file() {
        write_pair(&plan.dir, "cluster-ca", &server.new_link_authority()?)?;
    }
    let links = Pem {
        certificate: std::fs::read_to_string(certificate)?,
        key: std::fs::read_to_string(key)?,
    };
    for node in &plan.nodes {
        write_pair(
            &node.directory,
            "link",
            &server.issue_link_certificate(&links, &node.id)?,
        )?;
    }
    Ok(())
}

fn write_pair(directory: &Path, file: &str, pair: &Pem) -> Result<()> {
    write_secret(&directory.join(format!("{file}.key")), pair.key.as_bytes())?;
    write_public(
        &directory.join(format!("{file}.pem")),
        pair.certificate.as_bytes(),
    )
}

/// Loads a certificate authority, or creates it.
fn authority(dir: &Path, file: &str, name: &str) -> Result<Issuer<'static, KeyPair>> {
    let certificate = dir.join(format!("{file}.pem"));
    let key = dir.join(format!("{file}.key"));
    let mut params = CertificateParams::new(Vec::new())?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.distinguished_name.push(DnType::CommonName, name);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    (params.not_before, params.not_after) = (date_time_ymd(2025, 1, 1), date_time_ymd(2045, 1, 1));
    if certificate.is_file() && key.is_file() {
        let pem = std::fs::read_to_string(&key)?;
        let pair =
            KeyPair::from_pem(&pem).map_err(|error| anyhow!("{}: {error}", key.display()))?;
        // The same parameters with the same key are the same issuer.
        return Ok(Issuer::new(params, pair));
    }
    let pair = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    let made = params.self_signed(&pair)?;
    write_secret(&key, pair.serialize_pem().as_bytes())?;
    write_public(&certificate, made.pem().as_bytes())?;
    Ok(Issuer::new(params, pair))
}

fn sign(
    issuer: &Issuer<'static, KeyPair>,
    name: &str,
    names: Vec<String>,
    directory: &Path,
    file: &str,
) -> Result<()> {
    let pair = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    let mut params = CertificateParams::new(names)?;
    let addresses = ["127.0.0.1", "::1"]
        .into_iter()
        .filter_map(|text| text.parse().ok());
    params
        .subject_alt_names
        .extend(addresses.map(SanType::IpAddress));
    params.distinguished_name.push(DnType::CommonName, name);
    params.use_authority_key_identifier_extension = true;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![
        ExtendedKeyUsagePurpose::ServerAuth,
        ExtendedKeyUsagePurpose::ClientAuth,
    ];
    let now = std::time::SystemTime::now();
    let day = std::time::Duration::from_secs(24 * 3600);
    // Apple clients refuse certificates that are valid for more than 825 days.
    (params.not_before, params.not_after) = ((now - day).into(), (now + day * 820).into());
    let signed = params.signed_by(&pair, issuer)?;
    write_pair(
        directory,
        file,
        &Pem {
            certificate: signed.pem(),
            key: pair.serialize_pem(),
        },
    )
}
