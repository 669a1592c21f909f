//! The first message of each side on a connection between sites.
//!
//! Greetings are JSON. Every version must be able to read the fields below, so that it can name the
//! reason of a refusal.

use data_encoding::HEXLOWER;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;

use super::SiteTable;
use crate::model::options::Options;
pub use crate::model::topology::authentication::{RefusalReason, SiteCertificate, SiteRefusal};

/// The version of the protocol between sites. An addition needs no new version: it
/// is a new capability.
pub const PROTOCOL: u32 = 1;
/// The oldest version of the protocol that this build speaks.
pub const PROTOCOL_MIN: u32 = 1;
/// The number of domains that a refusal names.
const NAMED_DOMAINS_MAX: usize = 16;

/// The abilities of a node of a site.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SiteVersion {
    /// The newest version of the protocol that it speaks.
    pub protocol: u32,
    /// The oldest one.
    pub protocol_min: u32,
    /// The version of its records: [`crate::wire::VERSION`].
    pub records: u8,
    /// The names of the requests and notices that it knows.
    pub capabilities: Vec<String>,
}

/// The facts that must fit between two sites.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SiteProfile {
    /// The versions.
    pub version: SiteVersion,
    /// The first domains of the configuration file, with their services.
    domains: Vec<String>,
    /// A digest of all of them.
    domains_digest: String,
    /// The digests of the accepted server secrets. Two sites need one in common.
    secret_digests: Vec<String>,
}

/// The greeting of one side.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Greeting {
    /// Its versions and its configuration.
    pub profile: SiteProfile,
    /// Its copy of the table, which also names the site.
    pub table: SiteTable,
}

impl SiteProfile {
    /// The profile of this node.
    pub fn new(options: &Options, version: SiteVersion) -> Self {
        let domains = options.domains.configured();
        let mut domains: Vec<_> = domains
            .map(|it| format!("{} ({}, {})", it.name, it.conference, it.pubsub))
            .collect();
        domains.sort();
        let digest = |parts: &[&[u8]]| HEXLOWER.encode(&Sha256::digest(parts.concat()));
        let domains_digest = digest(&[domains.join("\n").as_bytes()]);
        domains.truncate(NAMED_DOMAINS_MAX);
        let secrets = options.server_secret.accepted();
        Self {
            version,
            domains,
            domains_digest,
            secret_digests: secrets
                .iter()
                .map(|secret| digest(&[b"site greeting ", secret]))
                .collect(),
        }
    }

    /// Checks that the sites `own_name` and `name` can work together.
    ///
    /// # Errors
    /// Their versions, domains or secrets do not fit.
    pub fn check(&self, own_name: &str, other: &Self, name: &str) -> Result<(), SiteRefusal> {
        let ours = &self.version;
        let theirs = &other.version;
        if ours.protocol.min(theirs.protocol) < ours.protocol_min.max(theirs.protocol_min) {
            return Err(RefusalReason::Version.because(format!(
                "{own_name} speaks the versions {} to {} of the site protocol, and {name} speaks {} to {}. Upgrade the older site",
                ours.protocol_min, ours.protocol, theirs.protocol_min, theirs.protocol
            )));
        }
        if self.domains_digest != other.domains_digest {
            return Err(RefusalReason::Domain.because(format!(
                "{own_name} is configured for {}, and {name} for {}. All sites need the same [[domain]] names and services",
                self.domains.join(", "),
                other.domains.join(", ")
            )));
        }
        let is_ours = |theirs: &String| {
            self.secret_digests
                .iter()
                .any(|ours| ours.as_bytes().ct_eq(theirs.as_bytes()).into())
        };
        if !other.secret_digests.iter().any(is_ours) {
            return Err(RefusalReason::Secret.because(format!(
                "{own_name} and {name} have different secrets. At the primary site, run `muster site secret FILE`. \
                 Copy the file to each node of the other site, name it in auth.secret_file, and restart these nodes"
            )));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::RefusalReason::*;
    use super::*;
    use crate::site::SiteId;
    use crate::site::membership::tests::table;

    #[test]
    fn each_wrong_identity_is_refused_with_its_reason() {
        let reason = |change: fn(&mut SiteTable, &mut SiteTable, &mut SiteCertificate)| {
            let mut ours = table(0);
            let mut theirs = table(1);
            let mut certificate = SiteCertificate {
                name: "mantua".into(),
                serial: 5,
            };
            change(&mut ours, &mut theirs, &mut certificate);
            ours.authenticate(&theirs, Some(&certificate), None)
                .err()
                .map(|refusal| refusal.reason)
        };
        assert_eq!(reason(|_, _, _| {}), None);
        assert_eq!(reason(|ours, _, _| ours.sites.truncate(1)), None);
        assert_eq!(reason(|_, theirs, _| theirs.sites[1].generation = 1), None);
        assert_eq!(reason(|_, theirs, _| theirs.me = SiteId(2)), Some(Name));
        assert_eq!(reason(|_, theirs, _| theirs.me = SiteId(200)), Some(Name));
        assert_eq!(reason(|ours, _, _| ours.me = SiteId(1)), Some(Name));
        assert_eq!(
            reason(|_, theirs, _| theirs.sites[2].prefix = "p-".into()),
            Some(Prefixes)
        );
        assert_eq!(
            reason(|ours, _, _| ours.sites[1].is_removed = true),
            Some(Removed)
        );
        assert_eq!(
            reason(|ours, _, _| ours.sites[1].generation = 1),
            Some(Generation)
        );
        assert_eq!(
            reason(|ours, _, _| ours.sites[1].certificate = 6),
            Some(Certificate)
        );
        let removed_returns_as_new = reason(|ours, theirs, _| {
            (ours.sites[1].is_removed, ours.sites[1].certificate) = (true, 5);
            theirs.sites.push(theirs.sites[1].clone());
            theirs.me = SiteId(3);
        });
        assert_eq!(removed_returns_as_new, Some(Name));
        assert_eq!(
            table(0)
                .authenticate(&table(1), None, Some(SiteId(2)))
                .unwrap_err()
                .reason,
            Name
        );
    }

    #[test]
    fn versions_domains_and_secrets_must_fit() {
        let profile = |options: &Options, protocol_min, protocol| {
            SiteProfile::new(
                options,
                SiteVersion {
                    protocol,
                    protocol_min,
                    ..SiteVersion::default()
                },
            )
        };
        let options = crate::testing::options();
        let reason = |other| {
            profile(&options, 2, 3)
                .check("a", &other, "b")
                .err()
                .map(|it| it.reason)
        };
        assert_eq!(reason(profile(&options, 3, 9)), None);
        assert_eq!(reason(profile(&options, 1, 1)), Some(Version));
        assert_eq!(reason(profile(&options, 4, 4)), Some(Version));
        assert_eq!(reason(profile(&Options::default(), 2, 2)), Some(Domain));
        assert_eq!(
            reason(profile(
                &Options {
                    server_secret: vec![99].into(),
                    ..options.clone()
                },
                2,
                2
            )),
            Some(Secret)
        );
        let rotating = Options {
            server_secret: Default::default(),
            ..options.clone()
        };
        rotating
            .server_secret
            .replace(vec![vec![99], options.server_secret.current()]);
        assert_eq!(reason(profile(&rotating, 2, 2)), None);
        assert_eq!(
            serde_json::from_str::<RefusalReason>("\"weather\"").unwrap(),
            Other
        );
    }
}
