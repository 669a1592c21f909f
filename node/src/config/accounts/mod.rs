//! `[domain.accounts]`: the other systems whose users have accounts in a domain.

mod ldap;

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::error::ConfigErrors;

/// The sources of a domain's accounts. Local accounts can exist beside them.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct AccountSources {
    /// An LDAP directory.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ldap: Option<muster_ldap::Settings>,
}

impl AccountSources {
    /// Checks the settings and their files. `path` is the key of this table, such as `domain.0.accounts`.
    pub(super) fn check(&self, path: &str, errors: &mut ConfigErrors) {
        if let Some(settings) = &self.ldap {
            ldap::check(settings, &format!("{path}.ldap"), errors);
        }
    }

    /// The settings that name files on the node.
    pub(crate) fn files(&mut self) -> impl Iterator<Item = &mut PathBuf> {
        self.ldap.iter_mut().flat_map(|ldap| [&mut ldap.password_file, &mut ldap.ca_file]).flatten()
    }

    /// Makes the paths of files relative to this directory.
    pub(super) fn resolve_paths(&mut self, directory: &Path) {
        self.files().for_each(|path| *path = directory.join(&*path));
    }
}
