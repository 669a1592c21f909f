//! `[[filter]]` and `[[block_list]]`: the outside services that delivery rules can name.

use jid::BareJid;
use muster_proto::rules::{ALL_DOMAINS, Rule};
use muster_secret::SecretSource;
use serde::{Deserialize, Serialize};

use super::Config;
use super::error::ConfigErrors;
use super::receivers::{check_endpoint, is_plain_name, normalised};
use super::sections::Sections;

/// A request of the API waits ten seconds for its message, so a filter must
/// answer well before that.
const TIMEOUT_MS_MAX: u64 = 5_000;

muster_proto::with_defaults! {
    /// An HTTP endpoint that decides on stanzas.
    #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(default, deny_unknown_fields)]
    pub struct Filter {
        /// The name by which rules ask it.
        pub name: String,
        /// The URL to which stanzas are posted.
        pub url: String,
        /// The file of the key that signs requests, in base64.
        pub secret_file: Option<SecretSource>,
        /// The time limit for an answer, in milliseconds.
        pub timeout_ms: u64 = 1_000,
        /// The effect of a missing or unreadable answer.
        pub on_failure: OnFailure = OnFailure::Refuse,
        /// The domains whose rules may ask it. The rules of the cluster always may.
        pub domains: Vec<String>,
    }
}

/// See [`Filter::on_failure`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum OnFailure {
    /// The sender gets a temporary error.
    Refuse,
    /// The later rules decide.
    Pass,
}

impl Config {
    /// The filter with this name, if the rules of `owner` may ask it.
    pub fn filter(&self, name: &str, owner: &str) -> Option<&Filter> {
        let filter = self.filters.iter().find(|it| it.name == name);
        filter.filter(|it| {
            owner == ALL_DOMAINS || it.domains.iter().any(|domain| normalised(domain) == owner)
        })
    }

    /// Checks that the settings have the filter and the lists of a rule. The error is
    /// for administrators.
    ///
    /// # Errors
    /// The rule names a filter or a block list that the settings do not have.
    pub fn check_rule(&self, rule: &Rule, owner: &str) -> Result<(), String> {
        if let Some(name) = rule
            .filter
            .as_ref()
            .filter(|name| self.filter(name, owner).is_none())
        {
            return Err(format!(
                "rule {:?}: the settings have no filter {name:?} for these rules",
                rule.name
            ));
        }
        match rule
            .on_list
            .iter()
            .find(|name| self.options.block_lists.iter().all(|it| it.name != **name))
        {
            Some(name) => Err(format!(
                "rule {:?}: the settings have no block_list {name:?}",
                rule.name
            )),
            None => Ok(()),
        }
    }
}

pub(super) fn check(sections: &Sections, errors: &mut ConfigErrors) {
    check_names(
        "filter",
        &Vec::from_iter(sections.filter.iter().map(|it| &it.name)),
        errors,
    );
    check_names(
        "block_list",
        &Vec::from_iter(sections.block_list.iter().map(|it| &it.name)),
        errors,
    );
    for (index, filter) in sections.filter.iter().enumerate() {
        check_endpoint(
            &format!("filter.{index}"),
            &filter.url,
            filter.secret_file.as_ref(),
            errors,
        );
        if !(1..=TIMEOUT_MS_MAX).contains(&filter.timeout_ms) {
            errors.at(
                &format!("filter.{index}.timeout_ms"),
                format!("must be between 1 and {TIMEOUT_MS_MAX}"),
                "leave it out",
            );
        }
    }
    for (index, list) in sections.block_list.iter().enumerate() {
        if !BareJid::new(&list.service).is_ok_and(|it| it.as_str() == list.service) {
            errors.at(
                &format!("block_list.{index}.service"),
                "is no address",
                "write for example xmppbl.org",
            );
        }
        if list.node.is_empty() || list.node.contains(char::is_control) {
            errors.at(
                &format!("block_list.{index}.node"),
                "names no node",
                "write for example muc_bans_sha256",
            );
        }
    }
}

fn check_names(section: &str, names: &[&String], errors: &mut ConfigErrors) {
    for (index, name) in names.iter().enumerate() {
        if !is_plain_name(name) || names[..index].contains(name) {
            let fix = "choose a name of its own, of letters, digits, - and _";
            errors.at(
                &format!("{section}.{index}.name"),
                "is missing, taken, too long or has other characters",
                fix,
            );
        }
    }
}
