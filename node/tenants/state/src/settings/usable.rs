//! Finds the settings that a node can use. An unusable webhook, or a key of a newer version, leaves
//! all other settings in effect.

use std::collections::{BTreeMap, VecDeque};

use muster_base::setup;
use muster_config::cluster_keys::{self, Values};
use muster_config::{Combined, Config};

use super::document::TOKEN;

/// The settings of the cluster as one node uses them.
pub struct Usable {
    pub(super) combined: Combined,
    /// The settings in `combined`.
    pub(super) values: Values,
    /// Why the others are left out.
    pub problems: Vec<String>,
}

/// Checks all that a node needs in order to use these settings, without the network.
fn prepare(config: &Config, values: &Values) -> Result<Combined, Vec<String>> {
    if let Some((key, _)) = values.iter().find(|(_, value)| value.is_null()) {
        return Err(vec![format!(
            "{key}: cannot be decrypted (check auth.secret_file, or set the key again)"
        )]);
    }
    let mut combined = config.combine(values)?;
    muster_identity::check(&combined.config).map_err(|error| vec![error.to_string()])?;
    combined.config.options =
        setup::options(&combined.config).map_err(|error| vec![error.to_string()])?;
    Ok(combined)
}

impl Usable {
    /// Adds the groups of keys to a configuration. It halves each refused list of groups, so few
    /// checks find a mistake.
    pub(super) fn of(config: &Config, values: Values) -> Result<Self, String> {
        let token_owners = super::token_owners::all(&values);
        let mut groups = BTreeMap::<_, Values>::new();
        let own = config.cluster_values().unwrap_or_default();
        for (key, value) in values
            .into_iter()
            .filter(|(key, _)| !key.starts_with(TOKEN))
        {
            // After the loss of the server secret, the node's own file can still have the value.
            let value = own
                .get(&key)
                .filter(|_| value.is_null())
                .cloned()
                .unwrap_or(value);
            groups
                .entry(cluster_keys::group(&key).to_owned())
                .or_default()
                .insert(key, value);
        }
        let groups = Vec::from_iter(groups.into_values());
        let mut open = VecDeque::from([&groups[..]]);
        let mut values = Values::new();
        let mut problems = vec![];
        let mut last = None;
        while let Some(some) = open.pop_front() {
            let candidate = values
                .clone()
                .into_iter()
                .chain(some.iter().flat_map(Values::clone))
                .collect();
            match prepare(config, &candidate) {
                Ok(combined) => (values, last) = (candidate, Some(combined)),
                Err(errors) if some.len() <= 1 => problems.extend(errors),
                Err(_) => some
                    .rchunks(some.len().div_ceil(2))
                    .for_each(|half| open.push_front(half)),
            }
        }
        let mut combined = last
            .map_or_else(|| prepare(config, &values), Ok)
            .map_err(|errors| errors.join("\n"))?;
        combined.config.options.roles.token_owners = token_owners;
        Ok(Self {
            combined,
            values,
            problems,
        })
    }

    /// The node's configuration with these settings.
    pub fn config(&self) -> &Config {
        &self.combined.config
    }

    /// Changes the parts that all clones of the configuration share, and returns the
    /// new configuration.
    pub fn publish(self) -> Config {
        let Combined {
            config,
            domains,
            rules,
        } = self.combined;
        config.options.federation.replace(rules);
        config.options.domains.apply(
            domains
                .into_iter()
                .map(|domain| (domain.name.clone(), Some(domain))),
        );
        config
    }
}
