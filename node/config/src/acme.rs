//! `[acme]`: certificates from a certificate authority (RFC 8555).

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::error::ConfigErrors;
use super::sections::{Kind, Sections};
use super::service::Service;

muster_proto::with_defaults! {
    /// The certificate authority, and the account there.
    #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(default, deny_unknown_fields)]
    pub struct Acme {
        /// Whether domains without a certificate file get their certificates from the authority.
        pub enabled: bool = false,
        /// The contact address of the account. Empty: none.
        pub email: String,
        /// The URL of the authority's directory.
        pub directory_url: String = "https://acme-v02.api.letsencrypt.org/directory".into(),
        /// PEM file: the trusted authorities for that URL, in place of those of the system.
        pub ca: Option<PathBuf>,
    }
}

/// Whether a certificate authority can validate a name by DNS. IP addresses and names without a dot
/// cannot be validated.
pub fn is_public_name(name: &str) -> bool {
    name.contains('.') && !name.ends_with(".localhost") && name.parse::<std::net::IpAddr>().is_err()
}

/// Checks the section, and the domains and listeners that it depends on.
pub(super) fn check(sections: &Sections, errors: &mut ConfigErrors) {
    let acme = &sections.acme;
    if !acme.enabled {
        return;
    }
    if !super::urls::is_confidential(&acme.directory_url) {
        errors.at(
            "acme.directory_url",
            "must be an address with https://",
            "leave it out for Let's Encrypt",
        );
    }
    if !acme.email.is_empty()
        && (!acme.email.contains('@') || acme.email.contains([' ', ',', ':', '?']))
    {
        errors.at(
            "acme.email",
            "is not an email address",
            "for example \"admin@example.org\"",
        );
    }
    if let Some(ca) = &acme.ca {
        super::check::certificates("acme.ca", ca, errors);
    }
    for (index, domain) in sections.domain.iter().enumerate() {
        if domain.certificate.is_none() && !is_public_name(&domain.name) {
            let fix = "use a name of the public DNS, or give this domain a certificate and a key";
            errors.at(
                &format!("domain.{index}.name"),
                "cannot get a certificate by ACME",
                fix,
            );
        }
    }
    // In a cluster, other nodes can answer the challenges.
    let mut listeners = sections.listener.iter();
    if !listeners
        .any(|listener| listener.kind == Kind::Link || listener.services().contains(&Service::Acme))
    {
        let fix = "add a [[listener]] with kind = \"http\", address = \"[::]:80\" and serves = [\"acme\"]";
        errors.at(
            "acme.enabled",
            "no listener answers the challenges of the certificate authority",
            fix,
        );
    }
}
