//! Lists the secrets that a removed node or site still knows, as instructions for the operator.

use muster_tenant_state::domains::StoredDomains;
use muster_tenant_state::settings::{Stored, TOKEN};

/// The endings of the settings that name a file with a secret.
const SECRET_SETTINGS: [&str; 5] = [
    "secret_file",
    "password_file",
    "tokens_file",
    "secret_key_file",
    ".key",
];

/// The instructions after the removal of a node, in their order.
pub fn of_node(domains: &StoredDomains) -> Vec<String> {
    let config = &domains.config;
    let mut steps = vec![match config.cluster.ca_key {
        Some(_) => "the cluster key and the link certificates: muster cluster rotate-certificates".to_owned(),
        None => {
            "the certificate authority in cluster.ca and its certificates, with the tool that has issued them"
                .to_owned()
        }
    }];
    steps.extend(secret_files(domains).map(|(key, path)| format!("{key}: {path}")));
    steps
        .push("passwords and tokens in the URLs of the configuration, if there are any".to_owned());
    // The key of the site comes first, because the new server secret crosses the links of sites.
    if config.options.sites.is_enabled() {
        steps.push(
            "the keys of the sites, at the primary site: muster site rotate-certificates"
                .to_owned(),
        );
    }
    steps.extend(of_all_sites(domains));
    steps
}

/// The instructions after the removal of a site, whose certificate is revoked already.
pub(crate) fn of_site(domains: &StoredDomains) -> Vec<String> {
    let files =
        secret_files(domains).map(|(key, path)| format!("{key}, if that site had a copy: {path}"));
    files.chain(of_all_sites(domains)).collect()
}

fn secret_files(domains: &StoredDomains) -> impl Iterator<Item = (String, String)> {
    let is_secret = |key: &str| {
        key != "auth.secret_file" && SECRET_SETTINGS.iter().any(|end| key.ends_with(end))
    };
    let status = domains.settings.status();
    // A node knows only the digests of tokens.
    let is_public =
        |key: &str| key.starts_with(TOKEN) || key.ends_with(".ca") || key.ends_with(".public_key");
    let sealed = status
        .document
        .stored()
        .filter(|(key, value)| matches!(value, Stored::Sealed(..)) && !is_public(key));
    let sealed =
        Vec::from_iter(sealed.map(|(key, _)| (key.clone(), "muster config set".to_owned())));
    domains
        .config
        .written
        .files()
        .into_iter()
        .filter(move |(key, _)| is_secret(key))
        .chain(sealed)
}

/// The server secret, and the secrets that it seals.
fn of_all_sites(domains: &StoredDomains) -> Vec<String> {
    let place = if domains.config.options.sites.is_primary() {
        ""
    } else {
        ", at the primary site"
    };
    let mut steps = vec![format!(
        "the server secret and all login tokens{place}: muster cluster rotate-secret --revoke-tokens"
    )];
    if domains.settings.options().roles.totp_required {
        steps.push(
            "the TOTP secret of each administrator whose account it had: muster user reset-totp"
                .to_owned(),
        );
    }
    if domains.config.acme.enabled {
        steps.push("the keys from ACME: muster certificate renew --force".to_owned());
    }
    for (name, record) in domains.with_secrets() {
        let secrets = record
            .secrets
            .keys()
            .map(String::as_str)
            .chain(record.uploaded.as_ref().map(|_| "the TLS key"));
        let name = muster_shell::quote(&name);
        steps.extend(secrets.map(|secret| format!("{secret} of {name}: muster domain set {name}")));
        if record.issued.is_some() {
            steps.push(format!(
                "the key from ACME of {name}: muster certificate renew --force {name}"
            ));
        }
    }
    steps
}
