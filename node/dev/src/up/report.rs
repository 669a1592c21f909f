//! Prints addresses, accounts and commands for the started cluster.

use std::path::Path;

use muster_demo::shell;

use super::plan::{NodePlan, Plan};
use super::sites::round_trip_ms;

/// Prints the report.
pub(super) fn print(api: &str, plans: &[Plan], accounts: &[(String, String)]) {
    let plan = &plans[0];
    let width = accounts.iter().map(|(jid, _)| jid.len()).max().unwrap_or(0);
    let sites = if plan.has_sites() {
        format!("{} sites of ", plans.len())
    } else {
        String::new()
    };
    say!(
        "\n{} is up: {sites}{} nodes, one domain. Connect to any of them.\n",
        plan.domain,
        plan.nodes.len()
    );
    let column = |site: &str| {
        if plan.has_sites() {
            format!("{site:<8} ")
        } else {
            String::new()
        }
    };
    say!(
        "  {}node     STARTTLS         direct TLS       {}health and metrics",
        column("site"),
        if plan.plaintext {
            "no TLS           "
        } else {
            ""
        }
    );
    for (site, node) in plans
        .iter()
        .flat_map(|plan| plan.nodes.iter().map(|node| (column(&plan.name()), node)))
    {
        let plain = if plan.plaintext {
            format!("{:<17}", node.plain.to_string())
        } else {
            String::new()
        };
        let starttls = node.starttls.to_string();
        let direct = node.direct.to_string();
        say!(
            "  {site}{:<8} {starttls:<16} {direct:<16} {plain}http://{}/",
            node.id,
            node.http
        );
    }
    say!("\n  {}{:<width$}  password", column("home"), "account");
    for (jid, password) in accounts {
        let note = if jid.starts_with("admin@") {
            "  (administrator)"
        } else {
            ""
        };
        let home = plans
            .iter()
            .find(|plan| plan.is_home_of(jid.split('@').next().unwrap_or_default()));
        say!(
            "  {}{jid:<width$}  {password}{note}",
            column(&home.unwrap_or(plan).name())
        );
    }
    print_sites(api, plans);
    if let (Some(node), false) = (plan.nodes.first(), plan.components.is_empty()) {
        let secrets = shell::quote(&plan.root.join("components"));
        say!(
            "\nComponents connect to {} (node k: + 10k). Names and secrets: {secrets}",
            node.component
        );
    }
    let ca = shell::quote(&plan.root.join("ca.pem"));
    say!(
        "\nThe web chat needs no certificate. Other clients must trust {ca}.\nClients in a terminal take it from SSL_CERT_FILE. For all others:"
    );
    say!(
        "  sudo cp {ca} /usr/local/share/ca-certificates/muster.crt && sudo update-ca-certificates"
    );
    if let Some(node) = plan.nodes.first() {
        print_commands(node, plan.nodes.last().unwrap_or(node), plan.has_sites());
    }
    let sites = if plan.has_sites() { "/site-*" } else { "" };
    say!(
        "Each node's log and configuration: {}{sites}/node-*/\n",
        plan.root.display()
    );
}

/// Explains the sites, if there are any.
fn print_sites(api: &str, plans: &[Plan]) {
    let [first, second, others @ ..] = plans else {
        return;
    };
    say!(
        "\nEach site is a cluster with its own store. A user can log in at any site, which relays the connection to the user's home."
    );
    let far = others
        .first()
        .map(|far| format!(", and {} ms between other sites", round_trip_ms(first, far)));
    let near = round_trip_ms(first, second);
    let port = first.first().http.port();
    say!(
        "A round trip takes {near} ms between {} and {}{}.",
        first.name(),
        second.name(),
        far.unwrap_or_default()
    );
    say!(
        "To cut a link and to heal it, log in as admin at http://localhost:{port}/admin#/sites. A script can do the same:"
    );
    let token = shell::quote(&first.first().directory.join("data").join("admin-token"));
    let url = format!(
        "http://localhost:{port}{api}/network/{}/{}/cut",
        first.name(),
        second.name()
    );
    say!("  curl -X POST -H \"Authorization: Bearer $(cat {token})\" {url}   # or /heal");
}

/// The last line: a link to the start page.
pub(super) fn print_link(plan: &Plan) {
    if let Some(node) = plan.nodes.first() {
        say!(
            "\nChat, dashboard and manual: http://localhost:{}/",
            node.http.port()
        );
    }
}

/// Prints how to use the command line, and how to kill and restart a node.
fn print_commands(first: &NodePlan, last: &NodePlan, has_sites: bool) {
    let config = |node: &NodePlan| node.directory.join("muster.toml");
    let program = shell::program();
    let directory = program.parent().unwrap_or(&program);
    say!("To use the command line in another terminal:");
    say!(
        "  export PATH={}:$PATH MUSTER_CONFIG={}",
        shell::quote(directory),
        shell::quote(&config(first))
    );
    say!(
        "  muster {} status",
        if has_sites { "site" } else { "cluster" }
    );
    if first.id != last.id {
        say!("To kill a node, and to start it again:");
        // A node that was started again has another process id than the first one.
        let process = format!("serve --config {}", config(last).display());
        say!("  pkill -9 -f {}", shell::quote(Path::new(&process)));
        say!("  {}", shell::serve(&config(last)));
    }
}
