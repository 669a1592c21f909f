//! `[domain.accounts.ldap]`: the checks of a directory's settings. [`muster_ldap::Settings`]
//! documents the keys.

use muster_ldap::Settings;

use super::{check_ca_file, check_secret_file};
use crate::error::ConfigErrors;

pub(super) fn check(settings: &Settings, path: &str, errors: &mut ConfigErrors) {
    for problem in settings.problems() {
        errors.at(
            &format!("{path}.{}", problem.key),
            problem.message,
            problem.fix,
        );
    }
    check_secret_file(
        settings.password_file.as_ref(),
        1,
        &format!("{path}.password_file"),
        errors,
    );
    check_ca_file(
        settings.ca_file.as_ref(),
        &format!("{path}.ca_file"),
        errors,
    );
}
