//! The event sender, retention and the settings follower on simulated nodes.

mod events;
mod retention;
mod settings;
mod webhooks;

use std::io::Write;
use std::sync::Arc;

use muster_actors::System;
use muster_certificates::Certificates;
use muster_config::{Config, Kind, Listener};
use muster_proto::options::Options;
use muster_simulation::NodeTasks;
use muster_tenant_state::settings::StoredSettings;
use serde_json::Value;
use tempfile::NamedTempFile;

pub use events::play_with_webhooks;
use webhooks::Webhooks;

const DOMAIN: &str = "verona.lit";

/// The tasks of nodes that have the same keys in their files.
#[derive(Debug)]
struct Runtime {
    keys: String,
    /// A configuration names its secrets by their paths, so the key of the webhooks needs a file.
    secret: NamedTempFile,
    webhooks: Webhooks,
}

impl Runtime {
    /// `SECRET` in the keys stands for the file with the key of the webhooks.
    fn new(keys: &str, webhooks: Webhooks) -> Arc<Self> {
        let mut secret = NamedTempFile::new().unwrap();
        secret.write_all(&[b'A'; 32]).unwrap();
        Arc::new(Self {
            keys: keys.into(),
            secret,
            webhooks,
        })
    }

    /// The configuration in the file of a node.
    fn config(&self, place: usize) -> Config {
        let keys = self
            .keys
            .replace("SECRET", self.secret.path().to_str().unwrap());
        let text = format!(
            "[node]\nid = 'n{place}'\ndata = 'absent'\n[[domain]]\nname = '{DOMAIN}'\n{keys}"
        );
        let mut config = Config::parse("muster.toml".as_ref(), &text, &[]).unwrap();
        config.listeners.push(Listener {
            kind: Kind::Link,
            ..Listener::default()
        });
        config.options.server_secret.replace(vec![vec![1; 32]]);
        config
    }
}

impl NodeTasks for Runtime {
    fn options(&self) -> Options {
        let config = self.config(0);
        Options {
            receivers: muster_config::receivers(&config.webhooks, &[]),
            ..config.options
        }
    }

    fn start(&self, place: usize, system: System) {
        let mut config = self.config(place);
        let webhooks = self.webhooks.clone();
        config.options.registries = system.options().registries.clone();
        let settings = Arc::new(StoredSettings::new(
            &config,
            Certificates::load(&config).unwrap(),
        ));
        tokio::task::spawn_local(async move {
            // A real node does this before its actors start.
            let mut options = (*system.options()).clone();
            settings
                .open(system.storage(), system.providers().clone(), &mut options)
                .await;
            system.replace_options(options);
            settings.follow(system.clone());
            muster_messages::retention::start(system.clone());
            let new_client = move |url: &str, limits| webhooks.client(url, limits);
            muster_outbound::events::start_with(system, settings, Box::new(new_client));
        });
    }

    fn accepted(&self, receiver: &str) -> Vec<Value> {
        self.webhooks.accepted(receiver)
    }
}
