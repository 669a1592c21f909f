//! `[domain.accounts.http]`: a web service in front of a customer database.

use muster_ldap::Scram;
use muster_secret::SecretSource;
use serde::{Deserialize, Serialize};

use super::{check_ca_file, check_secret_file, check_url};
use crate::error::ConfigErrors;

muster_proto::with_defaults! {
    /// The settings of an account service.
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    #[serde(default, deny_unknown_fields)]
    pub struct Http {
        /// The URL to which the name of a method is appended.
        pub url: String,
        /// The file with the secret that authenticates Muster at the service.
        pub secret_file: Option<SecretSource>,
        /// The name for Basic authentication. `None`: the secret is sent as a bearer token.
        pub user: Option<String>,
        /// The SCRAM mechanisms for which `get_password` has keys. Without any,
        /// `check_password` checks passwords.
        pub scram: Vec<Scram>,
        /// Whether `check_password` is a GET request, as with MongooseIM. The password can then
        /// appear in logs of the service.
        pub password_in_url: bool = false,
        /// The time limit of one request. Its wait for other requests has the same limit.
        pub timeout_seconds: u64 = 5,
        /// The number of open requests of one node.
        pub requests_max: usize = 16,
        /// The pause between two checks for cancelled customers. Zero turns the checks off.
        pub check_seconds: u64 = 30,
        /// The certificate authorities of the service, as PEM. `None`: those of the system.
        pub ca_file: Option<SecretSource>,
    }
}

impl Http {
    pub(super) fn check(&self, path: &str, errors: &mut ConfigErrors) {
        let key = |name: &str| format!("{path}.{name}");
        check_url(
            &self.url,
            &key("url"),
            "https://customers.example.org/xmpp",
            errors,
        );
        if self.url.contains('?') {
            errors.at(
                &key("url"),
                "has a query",
                "remove it; Muster appends the method and its own query",
            );
        }
        check_secret_file(self.secret_file.as_ref(), 1, &key("secret_file"), errors);
        if self.user.is_some() && self.secret_file.is_none() {
            errors.at(&key("user"), "has no password", "set secret_file");
        }
        if !(1..=30).contains(&self.timeout_seconds) {
            errors.at(&key("timeout_seconds"), "is out of range", "use 1 to 30");
        }
        if !(1..=256).contains(&self.requests_max) {
            errors.at(&key("requests_max"), "is out of range", "use 1 to 256");
        }
        check_ca_file(self.ca_file.as_ref(), &key("ca_file"), errors);
    }
}
