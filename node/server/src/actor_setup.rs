//! Prepares the options and resources of the actors from the configuration.

use std::time::Duration;

use muster_actors::{CacheLimits, Setup};
use muster_base::secrets;
use muster_base::setup::{SetupError, options};
use muster_config::Config;
use muster_fleet::cluster_setup::cluster;
use muster_identity::SourceError;
use muster_proto::events::Events;

/// The time for which cached keys stay valid after the store has confirmed them.
const CACHED_KEYS_TIME_MAX: Duration = Duration::from_secs(3_600);

/// Reads secrets and certificates from their files.
///
/// # Errors A file cannot be read.
pub fn setup(config: &Config) -> Result<Setup, SetupError> {
    secrets::load(config)?;
    let options = options(config)?;
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let mut features = muster_features::all();
    features.push(Box::new(Events));
    let sources = |(domain, settings): (&String, _)| {
        Ok((
            domain.clone(),
            muster_identity::sources(domain, settings, &config.options.federation)?,
        ))
    };
    Ok(Setup {
        tasks: Default::default(),
        options,
        arbiters: if config.node.threads == 0 {
            cores
        } else {
            config.node.threads
        },
        data: config.node.data.clone(),
        storage: config.storage.clone(),
        providers: Default::default(),
        sources: config
            .account_sources
            .iter()
            .map(sources)
            .collect::<Result<_, SourceError>>()?,
        credential_cache: CacheLimits {
            accounts_max: config.auth.credential_cache_max,
            time_max: CACHED_KEYS_TIME_MAX,
        },
        cluster: cluster(config)?,
        copies_min: config.cluster.copies_min,
        log_jids: config.log.jids,
        federation: None,
        features,
        more_kinds: vec![],
        sites: Some(muster_sites::SITES),
    })
}
