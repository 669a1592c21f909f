//! The fields that features add to the configuration form: see
//! [`crate::hooks::Hooks::room_setting`].

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::Room;
use super::config::{Config, HISTORY_FIELD, TEXT_BYTES_MAX};
use super::stored_names::IN_CONFIG;
use crate::entities::hooks::{Features, State};
use crate::entities::machine::Env;
use crate::form::{Field, FieldKind, Form, invalid_value};
use crate::stanza::StanzaError;

/// The setting of an imported room with the lowest affiliation that can read its lists. No form has it.
pub(super) const LIST_READERS: &str = "list-readers";

/// The values that differ from their defaults, by the name of the field.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings(pub(super) BTreeMap<String, String>);

impl Settings {
    pub(super) fn get(&self, var: &str) -> Option<&str> {
        self.0.get(var).map(String::as_str)
    }
}

impl State for Settings {
    type Change = Self;
    const NAME: &'static str = "settings";
    const IS_RESTORED: bool = true;

    fn apply(&mut self, settings: Self) {
        *self = settings;
    }
}

impl Room {
    /// The value of a configuration field of a feature. `None`: the default. A
    /// boolean is `1` or `0`.
    pub fn setting(&self, var: &str) -> Option<&str> {
        self.config
            .settings
            .get(var)
            .or_else(|| self.features.get::<Settings>()?.get(var))
    }

    /// The fields of features with their current values.
    pub(super) fn setting_fields(&self, env: &Env<'_>) -> Vec<Field> {
        let current = |field: &Field| match self.setting(&field.var) {
            Some(value) => Field {
                values: vec![value.to_owned()],
                ..field.clone()
            },
            None => field.clone(),
        };

        env.features
            .room()
            .settings
            .iter()
            .map(|(field, _)| current(field))
            .collect()
    }

    /// The settings after a submitted form; `None` if none changes. Absent fields keep their
    /// values. The settings that belong into `config` are changed there.
    ///
    /// # Errors
    /// `bad-request` for a value that the field does not allow.
    pub(super) fn changed_settings(
        &self,
        form: &Form,
        config: &mut Config,
        features: &Features,
    ) -> Result<Option<Settings>, StanzaError> {
        let old = self.features.get::<Settings>().cloned().unwrap_or_default();
        let mut new = old.clone();
        // The chosen length of the history is kept here too, because the length in `Config` is
        // capped by the limit of the service.
        new.0.extend(
            Config::history_max_in(form)?.map(|max| (HISTORY_FIELD.to_owned(), max.to_string())),
        );

        new.change_reach(form, config)?;

        for (field, is_valid) in &features.room().settings {
            let var = &field.var;
            let value = match field.kind {
                Some(FieldKind::Boolean) => {
                    form.boolean(var)?.map(|yes| if yes { "1" } else { "0" })
                }
                // An empty choice counts as absent. An empty text resets the setting below.
                Some(FieldKind::ListSingle) => form.filled(var),
                _ => form.value(var),
            };
            let Some(value) = value else { continue };

            let is_offered =
                field.options.is_empty() || field.options.iter().any(|(it, _)| it == value);
            // Two settings are stored inside the configuration (`stored_names.rs`).
            let values = if IN_CONFIG.contains(&var.as_str()) {
                &mut config.settings.0
            } else {
                &mut new.0
            };

            // `field.first()` is the default that the feature has declared, which is not stored.
            if value.is_empty() || value == field.first() {
                values.remove(var);
            } else if value.len() <= TEXT_BYTES_MAX && is_offered && is_valid(value) {
                values.insert(var.clone(), value.to_owned());
            } else {
                return Err(invalid_value(var, value));
            }
        }

        self.adapt_to_subscribers(form, config, &mut new)?;
        Ok((new != old).then_some(new))
    }
}
