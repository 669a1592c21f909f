//! Names of features that are part of the stored and replicated form of a room,
//! and so cannot change.
//!
//! The settings of slow mode and of mentions are serialised as two more fields of `Config`. In
//! memory they are ordinary entries of `Config::settings`. The code here converts between both
//! forms: JSON has one flat object, and the binary form has the two values after the other fields.

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::config::Config;
use super::settings::Settings;

/// The name of the state that holds the key of a room.
pub const KEY_STATE: &str = "occupant-id";

/// The form fields whose values are in [`Config::settings`].
pub(super) const IN_CONFIG: [&str; 2] = [
    "muc#roomconfig_slow_mode_duration",
    "muc#roomconfig_forwardmentions",
];

/// The values of [`IN_CONFIG`].
#[derive(Serialize, Deserialize)]
struct Values {
    slow_mode_seconds: u32,
    forward_mentions: bool,
}

/// The other fields of a configuration.
#[derive(Serialize, Deserialize)]
struct Rest(#[serde(with = "Config")] Config);

/// A configuration in JSON.
#[derive(Serialize, Deserialize)]
struct Flat {
    #[serde(flatten)]
    config: Rest,
    #[serde(flatten)]
    values: Values,
}

impl Serialize for Config {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let [seconds, flag] = IN_CONFIG.map(|var| {
            self.settings
                .get(var)
                .and_then(|it| it.trim().parse().ok())
                .unwrap_or(0)
        });

        let config = Rest(self.clone());
        let values = Values {
            slow_mode_seconds: seconds,
            forward_mentions: flag > 0,
        };

        if serializer.is_human_readable() {
            Flat { config, values }.serialize(serializer)
        } else {
            (config, values).serialize(serializer)
        }
    }
}

impl<'de> Deserialize<'de> for Config {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (Rest(config), values) = if deserializer.is_human_readable() {
            Flat::deserialize(deserializer).map(|flat| (flat.config, flat.values))?
        } else {
            Deserialize::deserialize(deserializer)?
        };

        let numbers = IN_CONFIG
            .into_iter()
            .zip([values.slow_mode_seconds, values.forward_mentions.into()]);
        let set = numbers
            .filter(|(_, number)| *number > 0)
            .map(|(var, number)| (var.to_owned(), number.to_string()));

        Ok(Self {
            settings: Settings(set.collect()),
            ..config
        })
    }
}
