//! The output of `muster init`: the written files, DNS records, firewall ports, and
//! the next commands.

use std::path::PathBuf;

use muster_accounts::password_links::PasswordLink;
use muster_config::Config;
use muster_demo::shell;

use super::coturn;
use super::plan::Plan;
use crate::owner::{FileOwner, SERVICE_USER};

/// The whole output.
pub(super) fn text(
    plan: &Plan<'_>,
    config: &Config,
    written: &[PathBuf],
    owner: Option<&FileOwner>,
    link: &PasswordLink,
) -> String {
    let admin = &plan.admin;
    let web_url = plan.url(&plan.host);
    let dashboard_url = format!("https://{}:{}", plan.host, plan.dashboard_port());
    let (sudo, option) = if plan.is_system() {
        ("sudo ", String::new())
    } else {
        ("", format!(" --config {}", shell::quote(&config.file)))
    };
    let operand = muster_shell::operands(&[admin.as_str()]);
    let invite = plan
        .advertise
        .map(|_| format!("\nMore nodes: {sudo}muster cluster invite{option}"))
        .unwrap_or_default();
    let warnings = warnings(plan, config, owner)
        .into_iter()
        .map(|warning| format!("\n\nwarning: {warning}"));
    format!(
        "Wrote these files:\n{}\n\
         1. Add these DNS records:\n{}\n\
         2. Open these ports in the firewall:\n{}\n\
         3. Start the server:\n{}\n\
         4. Choose the password of {admin}. The link works once, until {}:\n   {}\n\n\
         Web chat:   {web_url}/chat\n\
         Dashboard:  {dashboard_url}/admin\n\
         Check all:  {sudo}muster doctor{option}\n\
         A new link: {sudo}muster user reset-link{option} {operand}{invite}\
         {}",
        indent(written.iter().map(|path| path.display().to_string())),
        indent(dns_records(plan)),
        indent(ports(plan)),
        indent(commands(plan)),
        link.expires,
        link.url,
        warnings.collect::<String>(),
    )
}

fn indent(lines: impl IntoIterator<Item = String>) -> String {
    lines
        .into_iter()
        .map(|line| format!("   {line}\n"))
        .collect()
}

/// The records in the format of a zone file. Direct TLS (XEP-0368) has the better priority, because
/// it saves round trips.
fn dns_records(plan: &Plan<'_>) -> Vec<String> {
    let host = &plan.host;
    let ports = &plan.options.network;
    let names = ["", "conference.", "pubsub.", "upload."].map(|service| format!("{service}{host}"));
    let known = plan.public_addresses.iter();
    let mut addresses: Vec<_> = known
        .map(|ip| (if ip.is_ipv4() { "A" } else { "AAAA" }, ip.to_string()))
        .collect();
    let is_unknown = !plan
        .public_addresses
        .iter()
        .any(|address| address.is_ipv4());
    if is_unknown {
        addresses.insert(0, ("A", "PUBLIC_IPV4_ADDRESS".to_owned()));
    }
    let mut records = Vec::new();
    for name in &names {
        records.extend(
            addresses
                .iter()
                .map(|(kind, address)| (format!("{name}."), *kind, address.clone())),
        );
    }
    let mut add_service = |service, name: &str, direct_port, port| {
        records.push((
            format!("_xmpps-{service}._tcp.{name}."),
            "SRV",
            format!("5 0 {direct_port} {host}."),
        ));
        records.push((
            format!("_xmpp-{service}._tcp.{name}."),
            "SRV",
            format!("10 0 {port} {host}."),
        ));
    };
    add_service("client", host, ports.client_tls_port, ports.client_port);
    for name in names.iter() {
        add_service("server", name, ports.server_tls_port, ports.server_port);
    }
    let width = records
        .iter()
        .map(|(name, ..)| name.len())
        .max()
        .unwrap_or(0);
    let mut lines: Vec<_> = records
        .iter()
        .map(|(name, kind, value)| format!("{name:width$} IN {kind:4} {value}"))
        .collect();
    if is_unknown {
        lines.push(
            "; Replace PUBLIC_IPV4_ADDRESS by the address at which the Internet reaches this machine.".into(),
        );
    }
    if !plan
        .public_addresses
        .iter()
        .any(|address| address.is_ipv6())
    {
        lines.push(
            "; If the machine has a public IPv6 address, add an AAAA record beside each A record."
                .into(),
        );
    }
    if let Some(turn) = plan.turn_host.as_ref().filter(|turn| !names.contains(turn)) {
        lines.push(format!(
            "; {turn} needs the address of the machine that runs coturn."
        ));
    }
    lines
}

fn ports(plan: &Plan<'_>) -> Vec<String> {
    let ports = &plan.options.network;
    let mut all = vec![
        (
            format!("{}/tcp", ports.https_port),
            "web chat, invitations and files",
        ),
        (
            format!("{}/tcp", plan.dashboard_port()),
            "dashboard; only administrators need it",
        ),
        (
            format!("{}/tcp {}/tcp", ports.client_port, ports.client_tls_port),
            "clients",
        ),
        (
            format!("{}/tcp {}/tcp", ports.server_port, ports.server_tls_port),
            "other servers and push services",
        ),
    ];
    if plan.uses_acme() {
        all.insert(
            0,
            (
                format!("{}/tcp", ports.http_port),
                "certificates (ACME) and redirects to HTTPS",
            ),
        );
    }
    if plan.turn_host.is_some() {
        let port = coturn::PORT;
        let (first, last) = coturn::RELAY_PORTS;
        all.push((format!("{port}/udp {port}/tcp"), "calls (coturn)"));
        all.push((format!("{first}-{last}/udp"), "relayed calls (coturn)"));
    }
    if plan.advertise.is_some() {
        let links = &plan.options.cluster.links;
        all.push((
            format!("{}/tcp {}/udp", links.link_port, links.gossip_port),
            "other nodes, and nobody else",
        ));
    }
    all.into_iter()
        .map(|(ports, purpose)| format!("{ports:20} {purpose}"))
        .collect()
}

fn commands(plan: &Plan<'_>) -> Vec<String> {
    let mut commands = Vec::new();
    if plan.turn_host.is_some() {
        let settings = shell::quote(&plan.directory.join(coturn::FILE));
        let rule = shell::quote(&plan.directory.join(coturn::FIREWALL_FILE));
        let unit = shell::quote(&plan.directory.join(coturn::UNIT_FILE));
        commands.extend([
            "sudo apt install coturn nftables".to_owned(),
            format!("sudo install -b -m 640 -g turnserver {settings} /etc/turnserver.conf"),
            format!("sudo install -m 644 {rule} /etc/turnserver.nft"),
            format!(
                "sudo install -D -m 644 {unit} /etc/systemd/system/coturn.service.d/firewall.conf"
            ),
            "sudo systemctl daemon-reload".to_owned(),
            "sudo systemctl restart coturn".to_owned(),
        ]);
    }
    commands.push(if plan.is_system() {
        "sudo systemctl enable --now muster".to_owned()
    } else {
        shell::serve(&plan.config_file())
    });
    commands
}

/// Conditions that would keep the new server from working.
fn warnings(plan: &Plan<'_>, config: &Config, owner: Option<&FileOwner>) -> Vec<String> {
    let mut warnings = muster_certificates::file_warnings(config);
    let options = &plan.options.certificates;
    let files = [&options.certificate, &options.key, &options.acme_ca]
        .into_iter()
        .flatten()
        .chain([&config.file]);
    for file in files.filter(|file| owner.is_some_and(|owner| owner.is_denied(file))) {
        warnings.push(format!(
            "the user {SERVICE_USER} cannot read {}, so the service cannot start; change the permissions or the path",
            file.display()
        ));
    }
    if plan.advertise.is_some() && !plan.options.cluster.has_shared_uploads() {
        let warning = "other machines can join only if they mount upload.directory, or after you change [upload] to S3";
        warnings.push(warning.to_owned());
    }
    let http_port = plan.options.network.http_port;
    if plan.uses_acme() && options.acme_directory.is_none() && http_port != 80 {
        warnings.push(format!(
            "Let's Encrypt connects to port 80; forward that port to {http_port}"
        ));
    }
    let lowest = config
        .listeners
        .iter()
        .map(|listener| listener.address.port())
        .min()
        .unwrap_or(u16::MAX);
    if !plan.is_system() && !rustix::process::geteuid().is_root() && lowest < 1024 {
        warnings.push(format!(
            "port {lowest} needs root or the capability CAP_NET_BIND_SERVICE; --http-port and --https-port choose other ports"
        ));
    }
    warnings
}
