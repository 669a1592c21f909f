//! The text of the new `muster.toml`. It has only the keys that differ from their defaults.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;

use toml::Value;

use super::plan::Plan;
use super::{coturn, data_directory};

/// The file of `auth.secret_file`.
pub(super) const AUTH_SECRET: &str = "auth.secret";
/// The file of `calls.secret_file`.
pub(super) const TURN_SECRET: &str = "turn.secret";

/// The whole file.
pub(super) fn text(plan: &Plan<'_>) -> String {
    let domain = Value::from(plan.admin.domain().as_str());
    let admin = Value::from(plan.admin.as_str());
    let web_url = plan.url(&plan.host);
    let head = format!(
        "# Written by `muster init`. {web_url}/manual/settings describes all keys, and `muster check` finds errors.\n\
         # `muster config set` overrides the administrators, [federation] and [calls] on all nodes.\n\n\
         [[domain]]\nname = {domain}\nweb_url = \"{web_url}\"\n\n\
         [admin]\nadmins = [{admin}]\n\n\
         [auth]\nsecret_file = \"{AUTH_SECRET}\"\n\n\
         # Connections with other servers. Push notifications need them too.\n[federation]\ndns = true\n"
    );
    let sections = [head, certificates(plan), data(plan)]
        .into_iter()
        .chain(calls(plan))
        .chain(listeners(plan));
    let data = Path::new(data_directory(&plan.directory));
    let cluster = plan
        .advertise
        .map(|address| plan.options.cluster.links.settings(address, data));
    sections.chain(cluster).collect::<Vec<_>>().join("\n")
}

fn certificates(plan: &Plan<'_>) -> String {
    let options = &plan.options.certificates;
    if let (Some(certificate), Some(key)) = (&options.certificate, &options.key) {
        return format!(
            "[tls]\ncertificate = {}\nkey = {}\n",
            absolute(certificate),
            absolute(key)
        );
    }
    let keys = [
        ("email", options.email.as_deref().map(Value::from)),
        (
            "directory_url",
            options.acme_directory.as_deref().map(Value::from),
        ),
        ("ca", options.acme_ca.as_deref().map(absolute)),
    ];
    let lines = keys
        .into_iter()
        .filter_map(|(key, value)| Some(format!("{key} = {}\n", value?)));
    format!("[acme]\nenabled = true\n{}", lines.collect::<String>())
}

/// The places of the data, the database and the uploaded files.
fn data(plan: &Plan<'_>) -> String {
    let data = data_directory(&plan.directory);
    let options = &plan.options.cluster;
    let node = options.node_settings();
    let storage = options.storage_settings(data);
    let upload = options.upload_settings(data);
    let url = plan.url(&format!("upload.{}", plan.host));
    format!(
        "[node]\n{node}data = \"{data}\"\n\n\
         [storage]\n{storage}\n\
         # Files have their own host name, so browsers keep them apart from the chat and the dashboard.\n\
         [upload]\n{upload}url = \"{url}\"\n"
    )
}

fn calls(plan: &Plan<'_>) -> Option<String> {
    let server = format!("{}:{}", plan.turn_host.as_ref()?, coturn::PORT);
    Some(format!(
        "[calls]\nservers = [\"stun:{server}\", \"turn:{server}?transport=udp\", \"turn:{server}?transport=tcp\"]\n\
         secret_file = \"{TURN_SECRET}\"\n"
    ))
}

fn listeners(plan: &Plan<'_>) -> Vec<String> {
    const DIRECT: &str = "tls = \"direct\"\n";
    const WEB: &str = "serves = [\"chat\", \"websocket\", \"bosh\", \"upload\", \"manual\"]\n";
    let ports = &plan.options.network;
    let listener = |kind, address, port, more: &str| {
        format!(
            "[[listener]]\nkind = \"{kind}\"\naddress = \"{}\"\n{more}",
            SocketAddr::new(address, port)
        )
    };
    let mut all = vec![
        listener("client", plan.listen, ports.client_port, ""),
        listener("client", plan.listen, ports.client_tls_port, DIRECT),
        listener("server", plan.listen, ports.server_port, ""),
        listener("server", plan.listen, ports.server_tls_port, DIRECT),
        listener(
            "http",
            plan.listen,
            ports.https_port,
            &format!("{DIRECT}{WEB}"),
        ),
    ];
    if plan.uses_acme() {
        all.push(listener(
            "http",
            plan.listen,
            ports.http_port,
            "serves = [\"acme\"]\n",
        ));
    }
    let dashboard = listener("http", plan.listen, plan.dashboard_port(), DIRECT);
    all.push(format!(
"# The dashboard has its own port, so browsers keep it apart from the chat.\n{dashboard}serves = [\"dashboard\", \"manual\"]\n"
));
    let loopback = if plan.listen.is_loopback() {
        plan.listen
    } else {
        Ipv4Addr::LOCALHOST.into()
    };
    let local = listener(
        "http",
        loopback,
        ports.admin_port,
        "serves = [\"admin\", \"metrics\", \"health\"]\n",
    );
    all.push(format!(
        "# For this machine only: the command line, metrics and probes.\n{local}"
    ));
    all
}

pub(super) fn absolute(path: &Path) -> Value {
    std::path::absolute(path)
        .as_deref()
        .unwrap_or(path)
        .to_string_lossy()
        .as_ref()
        .into()
}
