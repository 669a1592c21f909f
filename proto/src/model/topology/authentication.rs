//! The check of another site's identity, and the reasons to refuse a site.

use serde::{Deserialize, Serialize};

use super::{SITES_MAX, Site, SiteId, SiteTable};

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
