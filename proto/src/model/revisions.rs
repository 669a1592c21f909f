//! The history of all settings: keys of the cluster, delivery rules, hosted domains, and the
//! settings of XEP-0133.
//!
//! One counter numbers all revisions of a site. Each revision is stored together with its values:
//! in the document of the cluster's keys, or else in one batch with [`REVISIONS`]. Each domain has
//! its own limits there, so no tenant displaces a foreign revision.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use crate::model::accounts::{AccountEnvironment, AccountError};
pub use crate::model::revision_record::{Revision, Snapshot, Stored, Subject};
use crate::store::{CLUSTER, Store, StoreError, Write, table};

table! {
    /// The number of the last revision, and a random number of its writer.
    pub REVISION_NUMBER: Document<(u64, u64)> = "revision-number", Codec::JSON,
    owner: Cluster, removal: Keep, moved: No, readers: None, damaged: Skip;
    /// The revisions of a domain or of the cluster. The name of a field has the kind of author, the
    /// number and the size.
    pub REVISIONS: Map<str, Revision> = "revisions", Codec::JSON,
    owner: Domain, removal: Keep, moved: No, readers: None, damaged: Skip;
    /// The number of the last revision, by kind of author and record owner in [`REVISIONS`].
    pub LAST_REVISIONS: Map<str, u64> = "last-revisions", Codec::JSON,
    owner: Cluster, removal: Keep, moved: No, readers: None, damaged: Skip;
}

/// The number of kept revisions, for each record owner and kind of author.
pub const REVISIONS_MAX: usize = 100;
/// Their size without the last one, in bytes.
const HISTORY_BYTES_MAX: usize = 4 << 20;
/// The same for a tenant, who can read the history often.
const TENANT_BYTES_MAX: usize = 512 << 10;
/// The number of domains in an [`overview`], for each kind of author.
const LISTED_DOMAINS_MAX: usize = 20;
/// The bytes of one tenant in an [`overview`].
const LISTED_BYTES_MAX: usize = 32 << 10;
/// The kinds of authors.
const OPERATOR: &str = "operator ";
const TENANT: &str = "tenant ";

impl Revision {
    /// The author of the changes that revoke the rights of a removed [name](crate::names).
    pub const REMOVAL: &str = "removal of a name";

    /// A draft of this author.
    pub fn by(author: &str) -> Self {
        Self {
            author: author.to_owned(),
            ..Self::default()
        }
    }

    /// The values after this revision. The error names a key that no longer has its old value.
    ///
    /// # Errors
    /// A key has changed since this revision.
    pub fn applied_to(&self, mut values: Snapshot) -> Result<Snapshot, String> {
        for (key, [old, new]) in &self.values {
            if values.remove(key) != *old {
                return Err(format!("{key} has changed since that revision"));
            }
            values.extend(new.clone().map(|new| (key.clone(), new)));
        }
        Ok(values)
    }

    /// Completes a draft with the differences, and returns the writes that keep it under `owner`.
    /// Equal values give no writes.
    ///
    /// # Errors
    /// The store failed, or an undo would make other changes than it expects.
    pub async fn writes(
        &mut self,
        host: &impl AccountEnvironment,
        owner: &str,
        [old, new]: [Snapshot; 2],
    ) -> Result<Vec<Write>, AccountError> {
        if self.undoes.is_some()
            && self.applied_to(old.clone()).map_err(AccountError::Domain)? != new
        {
            return Err(AccountError::Domain(
                "the settings have changed meanwhile".into(),
            ));
        }
        let changed = old
            .keys()
            .chain(new.keys())
            .filter(|key| old.get(*key) != new.get(*key));
        self.values = changed
            .map(|key| (key.clone(), [&old, &new].map(|it| it.get(key).cloned())))
            .collect();
        if self.values.is_empty() {
            return Ok(vec![]);
        }
        let (kind, bytes_max) = if self.is_tenant {
            (TENANT, TENANT_BYTES_MAX)
        } else {
            (OPERATOR, HISTORY_BYTES_MAX)
        };
        let (mut kept, mut expired) = newest(host, owner, kind, bytes_max).await?;
        let last = kept
            .first()
            .and_then(|name| name.split(' ').nth(1)?.parse().ok())
            .unwrap_or(0);
        expired.extend(kept.drain(..).skip(REVISIONS_MAX - 1));
        (self.id, self.at) = (host.random(), host.now().0);
        self.number = next_number(host, last, self.id).await?;
        let name = format!("{kind}{:020} {}", self.number, REVISIONS.encode(self).len());
        let last = LAST_REVISIONS.set(CLUSTER, &format!("{kind}{owner}"), &self.number);
        let removals = expired.iter().map(|name| REVISIONS.remove(owner, name));
        Ok([REVISIONS.set(owner, &name, self), last]
            .into_iter()
            .chain(removals)
            .collect())
    }
}

/// Takes an unused number above `last`.
///
/// # Errors
/// The store has failed.
pub async fn next_number(
    store: &(impl Store + ?Sized),
    last: u64,
    id: u64,
) -> Result<u64, StoreError> {
    let next = |old: Option<&(u64, u64)>| {
        Ok(Some((
            old.map_or(0, |it| it.0).max(last).saturating_add(1),
            id,
        )))
    };
    REVISION_NUMBER
        .update(store, CLUSTER, next)
        .await
        .map(|taken| taken.unwrap_or_default().0)
}

/// Marks the numbers up to `last` as used. A backup can have revisions without the counter.
///
/// # Errors
/// The store has failed.
pub async fn reserve(store: &(impl Store + ?Sized), last: u64) -> Result<(), StoreError> {
    let raise =
        |old: Option<&(u64, u64)>| Ok((old.map_or(0, |it| it.0) < last).then_some((last, 0)));
    REVISION_NUMBER
        .update(store, CLUSTER, raise)
        .await
        .map(drop)
}

/// The names of the newest revisions that fit into a size, and those of the others.
async fn newest(
    store: &(impl Store + ?Sized),
    owner: &str,
    kind: &str,
    bytes_max: usize,
) -> Result<(Vec<String>, Vec<String>), StoreError> {
    let names = BTreeSet::from_iter(REVISIONS.all_names(owner).read(store).await?);
    let mut bytes = 0_usize;
    Ok(names
        .into_iter()
        .rev()
        .filter(|name| name.starts_with(kind))
        .partition(|name| {
            bytes = bytes.saturating_add(
                name.rsplit(' ')
                    .next()
                    .and_then(|it| it.parse().ok())
                    .unwrap_or(0),
            );
            bytes <= bytes_max
        }))
}

/// All revisions of a record owner.
///
/// # Errors
/// The store has failed.
pub async fn of(store: &(impl Store + ?Sized), owner: &str) -> Result<Vec<Revision>, StoreError> {
    Ok(REVISIONS
        .all(owner)
        .read(store)
        .await?
        .into_iter()
        .map(|(_, revision)| revision)
        .collect())
}

/// The revisions of the cluster and of the domains that changed last. Those of operators are
/// complete above the returned number.
///
/// # Errors
/// The store has failed.
pub async fn overview(store: &(impl Store + ?Sized)) -> Result<(Vec<Revision>, u64), StoreError> {
    let mut all = of(store, CLUSTER).await?;
    let mut last = LAST_REVISIONS.all(CLUSTER).read(store).await?;
    last.sort_by_key(|(_, number)| Reverse(*number));
    let domains = |kind: &'static str| {
        last.iter()
            .filter_map(move |it| Some((it.0.strip_prefix(kind)?, it.1)))
            .filter(|it| it.0 != CLUSTER)
    };
    for (kind, bytes_max) in [(OPERATOR, usize::MAX), (TENANT, LISTED_BYTES_MAX)] {
        for (domain, _) in domains(kind).take(LISTED_DOMAINS_MAX) {
            let (names, _) = newest(store, domain, kind, bytes_max).await?;
            all.extend(
                REVISIONS
                    .get_many(domain, names)
                    .read(store)
                    .await?
                    .into_iter()
                    .map(|it| it.1),
            );
        }
    }
    Ok((
        all,
        domains(OPERATOR)
            .nth(LISTED_DOMAINS_MAX)
            .map_or(0, |(_, number)| number),
    ))
}

/// The writes that remove an erased domain from the [`overview`].
pub fn forget(domain: &str) -> Vec<Write> {
    [OPERATOR, TENANT]
        .map(|kind| LAST_REVISIONS.remove(CLUSTER, &format!("{kind}{domain}")))
        .into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::accounts::finish;
    use crate::testing::{World, options};

    #[test]
    fn a_tenant_keeps_a_smaller_history_and_displaces_no_revision_of_an_operator() {
        let mut world = World::new(options());
        let host = world.host();
        let large = Snapshot::from([(
            "key".to_owned(),
            Stored::Plain("x".repeat(100 << 10).into()),
        )]);
        for is_tenant in [[false; 10], [true; 10]].concat() {
            let mut draft = Revision {
                is_tenant,
                ..Revision::by("test")
            };
            let writes =
                finish(draft.writes(&host, "a.test", [Snapshot::new(), large.clone()])).unwrap();
            finish(Store::write(&host, writes)).unwrap();
        }
        // The tenant keeps its last revision, and the five earlier ones that fit into 512 KiB.
        let kept = BTreeSet::from_iter(
            finish(of(&host, "a.test"))
                .unwrap()
                .iter()
                .map(|it| it.number),
        );
        assert_eq!(kept, (1..=10).chain(15..=20).collect::<BTreeSet<u64>>());
    }
}
