//! Changes of the table of sites: by the primary site, by a recovery, and by merging the
//! copies of two sites.

use super::{SITES_MAX, Site, SiteId, SiteTable};
use crate::model::sasl::Hash;

/// The maximum length of a name or a prefix, in bytes.
const NAME_BYTES_MAX: usize = 32;
/// The maximum number of addresses of one site.
pub const ADDRESSES_MAX: usize = 16;

/// Checks a list of `host:port`.
///
/// # Errors
/// The reason, for the operator.
pub fn check_addresses(addresses: &[String]) -> Result<(), String> {
    if !(1..=ADDRESSES_MAX).contains(&addresses.len()) {
        return Err(format!(
            "a site needs 1 to {ADDRESSES_MAX} addresses, such as tokyo.example.org:7300"
        ));
    }
    let is_host = |host: &str| {
        let is_name = host
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte));
        is_name && (1..=253).contains(&host.len())
    };
    let is_valid = |address: &str| {
        let Some((host, port)) = address.rsplit_once(':') else {
            return false;
        };
        port.parse::<u16>().is_ok_and(|port| port != 0)
            && (is_host(host) || address.parse::<std::net::SocketAddr>().is_ok())
    };
    match addresses.iter().find(|address| !is_valid(address)) {
        Some(address) => Err(format!(
            "{address:?} is not HOST:PORT, such as tokyo.example.org:7300"
        )),
        None => Ok(()),
    }
}

impl Site {
    /// A new site. The default prefix is the name and a hyphen.
    ///
    /// # Errors
    /// The name, the prefix or an address is invalid.
    pub fn new(name: &str, prefix: Option<&str>, addresses: Vec<String>) -> Result<Self, String> {
        let is_plain = |text: &str, more: &[u8]| {
            let is_allowed = |byte: u8| {
                byte.is_ascii_lowercase() || byte.is_ascii_digit() || more.contains(&byte)
            };
            (1..=NAME_BYTES_MAX).contains(&text.len()) && text.bytes().all(is_allowed)
        };
        if !is_plain(name, b"-") || name.starts_with('-') || name.ends_with('-') {
            return Err(format!(
                "{name:?} cannot name a site: use 1 to {NAME_BYTES_MAX} of a-z and 0-9, with hyphens between them"
            ));
        }
        if let Some(prefix) = prefix.filter(|prefix| !is_plain(prefix, b"-._")) {
            return Err(format!(
                "{prefix:?} cannot be a prefix: use 1 to {NAME_BYTES_MAX} of a-z, 0-9, -, . and _"
            ));
        }
        check_addresses(&addresses)?;
        let prefix = prefix.map_or_else(|| format!("{name}-"), str::to_owned);
        Ok(Self {
            name: name.to_owned(),
            prefix,
            addresses,
            ..Self::default()
        })
    }

    /// The proof of a generation, by the bytes at [`super::table::RECOVERY_KEY`].
    pub fn proof_of(generation: u64, key: &[u8]) -> u64 {
        let digest = Hash::Sha256.hmac(key, &generation.to_be_bytes());
        u64::from_be_bytes(std::array::from_fn(|at| digest[at]))
    }

    /// Takes the newer facts of another copy of this entry. The result does not depend on
    /// the order of merges.
    fn merge(&mut self, other: &Self) {
        if (other.generation, other.revision, &other.addresses)
            > (self.generation, self.revision, &self.addresses)
        {
            (self.generation, self.proof, self.revision) =
                (other.generation, other.proof, other.revision);
            self.addresses.clone_from(&other.addresses);
        }
        self.certificate = self.certificate.max(other.certificate);
        self.is_removed |= other.is_removed;
    }
}

impl SiteTable {
    /// The table of a cluster that becomes the primary site.
    pub fn first(site: Site) -> Self {
        Self {
            me: SiteId::PRIMARY,
            version: 1,
            sites: vec![site],
        }
    }

    /// The entry of the site that stores this copy.
    pub fn own(&self) -> Option<&Site> {
        self.get(self.me)
    }

    /// Checks that a new site can be added.
    ///
    /// # Errors
    /// The table is full, or has the name or an overlapping prefix.
    pub fn check_new(&self, new: &Site) -> Result<(), String> {
        if self.sites.len() >= SITES_MAX {
            return Err(format!(
                "there are {SITES_MAX} sites already, including removed ones"
            ));
        }
        if self.find(&new.name).is_some() {
            return Err(format!("the site {} exists already", new.name));
        }
        let overlaps = |site: &Site| {
            site.prefix.starts_with(&new.prefix) || new.prefix.starts_with(&site.prefix)
        };
        match self
            .iter()
            .find(|(_, site)| !site.prefix.is_empty() && overlaps(site))
        {
            Some((_, site)) => Err(format!(
                "the prefix {:?} overlaps {:?} of the site {}: choose another one with --prefix",
                new.prefix, site.prefix, site.name
            )),
            None => Ok(()),
        }
    }

    /// Adds a site.
    ///
    /// # Errors
    /// See [`SiteTable::check_new`].
    pub fn add(&mut self, site: Site) -> Result<SiteId, String> {
        self.check_new(&site)?;
        let id = SiteId(self.sites.len() as u8);
        self.sites.push(site);
        self.change(id, |_| {});
        Ok(id)
    }

    /// Changes an entry at the primary site.
    pub fn change(&mut self, id: SiteId, change: impl FnOnce(&mut Site)) {
        let Some(site) = self.sites.get_mut(usize::from(id.0)) else {
            return;
        };
        self.version = self.version.saturating_add(1);
        site.revision = self.version;
        change(site);
    }

    /// Raises the own generation, and returns it. `now_seconds` is the Unix time.
    ///
    /// An old backup does not know the latest generation, and two copies of a store must get
    /// different ones. So the generation is at least the time.
    pub fn recover(&mut self, now_seconds: u64) -> u64 {
        let Some(own) = self.sites.get_mut(usize::from(self.me.0)) else {
            return 0;
        };
        let highest = own.generation.max(std::mem::take(&mut own.superseded_by));
        own.generation = highest.saturating_add(1).max(now_seconds);
        own.generation
    }

    /// The first position at which two copies have different names or prefixes.
    pub fn conflict<'a>(&'a self, other: &'a Self) -> Option<(&'a Site, &'a Site)> {
        let mut pairs = self.sites.iter().zip(&other.sites);
        pairs.find(|(one, other)| one.name != other.name || one.prefix != other.prefix)
    }

    /// The part of a branch's copy that this site believes: the entry of that branch, and the sites
    /// up to it if they are new.
    ///
    /// A recovered primary site (`is_recovered`) has lost changes, so it takes the entries of all
    /// branches. `is_proven`: the copy has the proof for its generation of this site.
    pub fn credible(
        &self,
        theirs: &Self,
        from: SiteId,
        is_recovered: bool,
        is_proven: bool,
    ) -> Self {
        let mut credible = self.clone();
        if is_recovered || self.get(from).is_none() {
            credible.version = theirs.version;
        }
        for (id, site) in (0..=u8::MAX).map(SiteId).zip(&theirs.sites) {
            // Long addresses would make the greetings of this site too large for the others.
            if !site.addresses.is_empty() && check_addresses(&site.addresses).is_err() {
                break;
            }
            match credible.sites.get_mut(usize::from(id.0)) {
                Some(own) if id == self.me && is_proven => own.generation = site.generation,
                Some(known) if id != self.me && (id == from || is_recovered) => {
                    known.clone_from(site)
                }
                None if id <= from || is_recovered => credible.sites.push(site.clone()),
                _ => {}
            }
        }
        credible
    }

    /// Takes the newer facts of another site's copy. A copy with a
    /// [`SiteTable::conflict`] is ignored.
    pub fn merge(&mut self, other: &Self) {
        if self.conflict(other).is_some() {
            return;
        }
        self.version = self.version.max(other.version);
        for (index, theirs) in other.sites.iter().enumerate().take(SITES_MAX) {
            match self.sites.get_mut(index) {
                Some(own)
                    if index == usize::from(self.me.0) && theirs.generation > own.generation =>
                {
                    own.superseded_by = own.superseded_by.max(theirs.generation);
                }
                Some(site) => site.merge(theirs),
                None => self.sites.push(Site {
                    superseded_by: 0,
                    ..theirs.clone()
                }),
            }
        }
    }

    /// The reason why the site of this copy must not run.
    pub fn stop_reason(&self) -> Option<String> {
        let Site {
            name,
            generation,
            is_removed,
            superseded_by,
            ..
        } = self.own()?;
        if *is_removed {
            return Some(format!(
                "the site {name} was removed by `muster site remove`, so its nodes do not run. \
                 To use these machines again, give them an empty store"
            ));
        }
        (*superseded_by > 0).then(|| {
            format!(
                "the site {name} was recovered elsewhere: this store has generation {generation}, and the other sites \
                 know {superseded_by}. Its nodes do not run: see \"Loss of a site\" in docs/sites.md"
            )
        })
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    fn site(name: &str, prefix: Option<&str>) -> Result<Site, String> {
        Site::new(name, prefix, vec![format!("{name}.example:7300")])
    }

    /// The copy of one of three sites.
    pub(crate) fn table(me: u8) -> SiteTable {
        let mut table = SiteTable::first(site("verona", None).unwrap());
        for name in ["mantua", "padua"] {
            table.add(site(name, None).unwrap()).unwrap();
        }
        SiteTable {
            me: SiteId(me),
            ..table
        }
    }

    #[test]
    fn invalid_names_addresses_and_overlapping_prefixes_are_refused() {
        for name in ["", "Rome", "-rome", "ro.me", &"a".repeat(33)] {
            assert!(site(name, None).is_err(), "{name}");
        }
        for address in ["rome", "rome:0", ":7300", "::1:7300", "a b:1"] {
            assert!(check_addresses(&[address.to_owned()]).is_err(), "{address}");
        }
        assert_eq!(check_addresses(&["[::1]:7300".to_owned()]), Ok(()));
        for (name, prefix) in [
            ("mantua", Some("x-")),
            ("mantua-north", None),
            ("rome", Some("ver")),
        ] {
            assert!(table(0).add(site(name, prefix).unwrap()).is_err(), "{name}");
        }
    }

    #[test]
    fn a_recovery_and_a_change_by_the_primary_site_both_survive_a_merge() {
        let mut primary = table(0);
        let mut recovered = table(1);
        primary.change(SiteId(1), |site| site.addresses = vec!["old:1".into()]);
        primary.change(SiteId(2), |site| site.is_removed = true);
        primary.add(site("padua", None).unwrap()).unwrap();
        recovered.recover(1_000);
        recovered.sites[1].addresses = vec!["new:1".into()];
        let before = primary.clone();
        primary.merge(&recovered);
        recovered.merge(&before);
        assert_eq!(primary.sites, recovered.sites);
        assert_eq!(
            (primary.sites[1].generation, &*primary.sites[1].addresses[0]),
            (1_000, "new:1")
        );
        assert_eq!(
            (recovered.find("padua"), recovered.stop_reason()),
            (Some(SiteId(3)), None)
        );
    }

    #[test]
    fn an_outdated_copy_stops_until_it_is_recovered_itself() {
        let mut old = table(1);
        let mut recovered = table(1);
        recovered.recover(1_000);
        old.merge(&recovered);
        assert_eq!(old.sites[1].generation, 0);
        assert!(old.stop_reason().unwrap().contains("recovered elsewhere"));
        assert_eq!((old.recover(5), old.stop_reason()), (1_001, None));
    }
}
