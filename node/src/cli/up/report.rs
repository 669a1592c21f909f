//! Prints addresses, accounts and commands for the started cluster.

use std::path::Path;

use super::plan::{NodePlan, Plan};
use crate::admin::dev_cluster;
use crate::cli::shell;

/// Prints the report.
pub(super) fn print(plan: &Plan, accounts: &[(String, String)]) {
    let width = accounts.iter().map(|(jid, _)| jid.len()).max().unwrap_or(0);
    say!("\n{} is up: {} nodes, one domain. Connect to any of them.\n", plan.domain, plan.nodes.len());
    say!(
        "  node     STARTTLS         direct TLS       {}health and metrics",
        if plan.plaintext { "no TLS           " } else { "" }
    );
    for node in &plan.nodes {
        let plain = if plan.plaintext { format!("{:<17}", node.plain.to_string()) } else { String::new() };
        let (starttls, direct) = (node.starttls.to_string(), node.direct.to_string());
        say!("  {:<8} {starttls:<16} {direct:<16} {plain}http://{}/", node.id, node.http);
    }
    say!("\n  {:<width$}  password", "account");
    for (jid, password) in accounts {
        let note = if jid.starts_with("admin@") { "  (administrator)" } else { "" };
        say!("  {jid:<width$}  {password}{note}");
    }
    if let (Some(node), false) = (plan.nodes.first(), plan.components.is_empty()) {
        let secrets = shell::quote(&plan.dir.join("components"));
        say!("\nComponents connect to {} (node k: + 10k). Names and secrets: {secrets}", node.component);
    }
    let ca = shell::quote(&plan.dir.join("ca.pem"));
    say!(
        "\nThe web chat needs no certificate. Other clients must trust {ca}.\nClients in a terminal take it from SSL_CERT_FILE. For all others:"
    );
    say!("  sudo cp {ca} /usr/local/share/ca-certificates/muster.crt && sudo update-ca-certificates");
    if let Some(node) = plan.nodes.first() {
        print_commands(node, plan.nodes.last().unwrap_or(node));
    }
    say!("Each node's log and configuration: {}/node-*/\n", plan.dir.display());
}

/// The last line: a link to the start page.
pub(super) fn print_link(plan: &Plan) {
    if let Some(node) = plan.nodes.first() {
        say!("\nChat, dashboard and manual: http://localhost:{}/", node.http.port());
    }
}

/// Prints how to use the command line, and how to kill and restart a node.
fn print_commands(first: &NodePlan, last: &NodePlan) {
    let config = |node: &NodePlan| node.directory.join("muster.toml");
    let program = dev_cluster::program();
    let directory = program.parent().unwrap_or(&program);
    say!("To use the command line in another terminal:");
    say!("  export PATH={}:$PATH MUSTER_CONFIG={}", shell::quote(directory), shell::quote(&config(first)));
    say!("  muster cluster status");
    if first.id != last.id {
        say!("To kill a node, and to start it again:");
        // A node that was started again has another process id than the first one.
        let process = format!("serve --config {}", config(last).display());
        say!("  pkill -9 -f {}", shell::quote(Path::new(&process)));
        say!("  {}", shell::serve(&config(last)));
    }
}
