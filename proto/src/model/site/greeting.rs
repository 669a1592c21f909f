//! The first message of each side on a connection between sites, and the reasons to refuse a site.
//!
//! Greetings are JSON. Every version must be able to read the fields below, so that it can name the
//! reason of a refusal.

use data_encoding::HEXLOWER;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;

use super::{SITES_MAX, Site, SiteId, SiteTable};
use crate::model::options::Options;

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

/// A certificate that the certificate authority of the sites has signed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SiteCertificate {
    /// The name of its site.
    pub name: String,
    /// Its serial number. See [`Site::certificate`].
    pub serial: u64,
}

/// The kind of a refusal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RefusalReason {
    /// The certificate is foreign, expired or replaced.
    Certificate,
    /// The configured domains differ.
    Domain,
    /// The site is not the expected one.
    Name,
    /// The sites have no common version of the protocol.
    Version,
    /// The tables have different names or prefixes.
    Prefixes,
    /// The secrets differ.
    Secret,
    /// The site was recovered elsewhere.
    Generation,
    /// The site was removed.
    Removed,
    /// A reason of a newer version.
    #[serde(other)]
    Other,
}

impl RefusalReason {
    /// The names of all reasons, in the order of the variants.
    pub const LABELS: [&str; 9] = [
        "certificate",
        "domain",
        "name",
        "version",
        "prefixes",
        "secret",
        "generation",
        "removed",
        "other",
    ];

    /// The name in metrics.
    pub fn label(self) -> &'static str {
        Self::LABELS[self as usize]
    }

    /// A refusal for this reason.
    pub fn because(self, text: impl Into<String>) -> SiteRefusal {
        SiteRefusal {
            reason: self,
            text: text.into(),
        }
    }
}

/// The refusal of a link. Its text names the sites, so both of them can show it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{}: {text}", reason.label())]
pub struct SiteRefusal {
    /// The kind.
    pub reason: RefusalReason,
    /// The explanation for operators.
    pub text: String,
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

impl SiteTable {
    /// Checks that the sender of the table `theirs` is a current site. Only then may its
    /// table be merged. `dialled` is the site that this one wanted to reach. A simulation
    /// has no certificates.
    ///
    /// # Errors
    /// The sender is another site than it claims, is outdated, or has a table that
    /// conflicts with this one.
    pub fn authenticate(
        &self,
        theirs: &Self,
        certificate: Option<&SiteCertificate>,
        dialled: Option<SiteId>,
    ) -> Result<(), SiteRefusal> {
        let own_name = self.name(self.me);
        let wrong_name = |text: String| Err(RefusalReason::Name.because(text));
        let Some(Site {
            name, generation, ..
        }) = theirs.own().filter(|_| theirs.sites.len() <= SITES_MAX)
        else {
            return wrong_name(format!("a greeting to {own_name} names no site"));
        };
        if let Some(other) = certificate.filter(|certificate| certificate.name != *name) {
            return wrong_name(format!(
                "a node claims to be {name}, and has the certificate of {}",
                other.name
            ));
        }
        if let Some(wanted) = dialled.filter(|dialled| *dialled != theirs.me) {
            let wanted = self.name(wanted);
            return wrong_name(format!(
                "{own_name} has reached {name} at an address of {wanted}. Correct the addresses"
            ));
        }
        if theirs.me == self.me {
            return wrong_name(format!(
                "{own_name} has connected to a node of {name}. Correct the addresses"
            ));
        }
        if let Some((ours, other)) = self.conflict(theirs) {
            return Err(RefusalReason::Prefixes.because(format!(
                "{own_name} knows the site {} with the prefix {:?}, and {name} knows {} with {:?} in its place",
                ours.name, ours.prefix, other.name, other.prefix
            )));
        }
        let Some(known) = self.get(theirs.me) else {
            // A site that this table lacks is new. The certificate of an earlier site of that name
            // does not prove this.
            let mut earlier = self.sites.iter().filter(|site| site.name == *name);
            return if certificate
                .is_some_and(|it| earlier.any(|site| it.serial <= site.certificate))
            {
                wrong_name(format!(
                    "a node claims to be a new site {name}, and has an older certificate"
                ))
            } else {
                Ok(())
            };
        };
        if known.is_removed {
            return Err(RefusalReason::Removed.because(format!("the site {name} was removed")));
        }
        if *generation < known.generation {
            return Err(RefusalReason::Generation.because(format!(
                "a node of {name} has generation {generation}, and {own_name} knows {}: the site was recovered elsewhere",
                known.generation
            )));
        }
        if certificate.is_some_and(|certificate| certificate.serial < known.certificate) {
            return Err(RefusalReason::Certificate.because(format!(
                "the certificate of {name} was replaced. See \"Certificates\" in docs/sites.md"
            )));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::RefusalReason::*;
    use super::*;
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
