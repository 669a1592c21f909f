//! The files and the output of `muster rules`.

use muster_proto::rules::ALL_DOMAINS;
use muster_tenants::routes::rules::RuleExplanation;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::output::{self, elements};
use super::{Failure, to_failure};

/// A file of rules.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct RuleFile {
    rules: Vec<muster_proto::rules::Rule>,
}

/// Replaces the names of TOML files by their rules.
pub(super) fn read_files(input: &mut Value) -> Result<(), Failure> {
    let mut rules = vec![];
    for path in elements(&input["rules"]).iter().filter_map(Value::as_str) {
        let content =
            muster_text::read(path).map_err(|error| to_failure(format!("{path}: {error}")))?;
        let file: RuleFile =
            toml::from_str(&content).map_err(|error| to_failure(format!("{path}: {error}")))?;
        rules.extend(file.rules);
    }
    input["rules"] = json!(rules);
    Ok(())
}

/// Prints a list as a file for `muster rules set`.
pub(super) fn print_file(list: &Value) {
    let file = RuleFile::deserialize(list)
        .ok()
        .and_then(|file| toml::to_string(&file).ok());
    say!("{}", file.unwrap_or_else(|| list.to_string()).trim_end());
}

pub(super) fn print_explanation(explanation: RuleExplanation) {
    for rule in explanation.matches {
        let list = if rule.list == ALL_DOMAINS {
            "the cluster"
        } else {
            &rule.list
        };
        let effect = if rule.decides {
            "decides"
        } else {
            "matches, but does not decide"
        };
        let quoted_name = json!(rule.name);
        let action = output::name(rule.action);
        say!("Rule {quoted_name} of {list} {effect}: {action}");
    }
    say!("Result: {}", output::name(explanation.action));
}
