//! `[domain.accounts.ldap]`: the checks of a directory's settings. [`muster_ldap::Settings`] documents the keys.

use muster_ldap::Settings;
use openssl::x509::X509;

use crate::config::error::ConfigErrors;
use crate::config::secret::{self, read_secret, trimmed};

pub(super) fn check(settings: &Settings, path: &str, errors: &mut ConfigErrors) {
    for problem in settings.problems() {
        errors.at(&format!("{path}.{}", problem.key), problem.message, problem.fix);
    }
    let key = format!("{path}.password_file");
    match settings.password_file.as_deref().map(|file| read_secret(file).map(trimmed)) {
        Some(Err(error)) => errors.at(&key, error.to_string(), secret::fix(&error)),
        Some(Ok(password)) if password.is_empty() => {
            errors.at(&key, "is empty", "write the password of bind_dn into the file");
        }
        Some(Ok(_)) | None => {}
    }
    if let Some(file) = &settings.ca_file {
        let problem = match std::fs::read(file) {
            Ok(pem) if X509::stack_from_pem(&pem).is_ok_and(|roots| !roots.is_empty()) => return,
            Ok(_) => "holds no certificate in PEM format".to_owned(),
            Err(error) => format!("cannot be read: {error}"),
        };
        let fix =
            "name the PEM file of the certificate authority that signed the certificates of the servers";
        errors.at(&format!("{path}.ca_file"), format!("{} {problem}", file.display()), fix);
    }
}
