//! The components of a development cluster: a secret for each, kept in a file.

use anyhow::Result;

use super::files::write_secret;
use super::plan::Plan;
use crate::random_secret;

/// The file of a component's secret, in the directory of the cluster.
pub(super) fn file(name: &str) -> String {
    format!("component-{name}.secret")
}

/// Creates the missing secrets, and a file with a name and a secret on each line.
pub(super) fn create(plan: &Plan) -> Result<()> {
    let mut list = String::new();
    for name in &plan.components {
        let path = plan.root.join(file(name));
        if !path.is_file() {
            write_secret(&path, random_secret().as_bytes())?;
        }
        let secret = std::fs::read_to_string(&path)?;
        list.push_str(&format!("{name} {}\n", secret.trim()));
    }
    write_secret(&plan.root.join("components"), list.as_bytes())
}
