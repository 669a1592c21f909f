//! Validates the configuration. Each rule reports an error with its fix. All rules are checked.

use std::collections::HashSet;
use std::path::Path;

use jid::BareJid;
use muster_actors::storage::{Config as Storage, Kind as StoreKind, Topology};
use muster_proto::options;
use muster_proto::sasl::ITERATIONS_MIN;
use openssl::pkey::PKey;
use openssl::x509::X509;

use super::calls;
use super::error::ConfigErrors;
use super::key_file;
use super::paths;
use super::peers;
use super::proxies;
use super::receivers;
use super::secret::{self, SecretError, SecretSource, read_exact_secret, read_secret};
use super::sections::{Kind, Listener, ListenerTls, Sections};
use super::upload;

/// Checks all sections, and returns the options of the domains.
pub(super) fn check(sections: &Sections, errors: &mut ConfigErrors) -> Vec<options::Domain> {
    node(sections, errors);
    listeners(sections, errors);
    tls(sections, errors);
    storage(sections, errors);
    upload::check(sections, errors);
    calls::check(sections, errors);
    cluster(sections, errors);
    super::sites::check(&sections.sites, errors);
    numbers(sections, errors);
    let domains = super::domain::check(sections, errors);
    components(sections, &domains, errors);
    domains
}

fn node(sections: &Sections, errors: &mut ConfigErrors) {
    let id = &sections.node.id;
    let plain =
        |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"-.".contains(&byte);
    if id.is_empty() || id.len() > 63 || !id.bytes().all(plain) {
        errors.at(
            "node.id",
            "must be 1 to 63 of a-z, 0-9, - and .",
            "for example \"muster-0\"",
        );
    }
    if sections.auth.secret_file.is_none() && sections.cluster.key_file.is_none() {
        let generated = sections.node.data.join(super::GENERATED_SECRET);
        // A missing file is generated at the start. The command line may run as a user who
        // cannot read the file.
        if std::fs::File::open(&generated).is_ok() {
            server_secret_file("node.data", &generated, errors);
        }
    }
    if sections.node.roles.is_empty() {
        errors.at(
            "node.roles",
            "a node without a role does nothing",
            "leave it out for [\"edge\", \"core\"]",
        );
    }
    if sections.node.weight > 1000 {
        errors.at(
            "node.weight",
            "must be between 0 and 1000",
            "100 is a normal node's share",
        );
    }
}

/// Each component has a domain of its own, and a secret.
fn components(sections: &Sections, domains: &[options::Domain], errors: &mut ConfigErrors) {
    let mut names = HashSet::new();
    for (index, component) in sections.component.iter().enumerate() {
        let path = format!("component.{index}");
        let name = match BareJid::new(&component.name) {
            Ok(jid) if jid.node().is_none() => jid.domain().to_string(),
            _ => {
                let message = format!("{:?} is not the name of a domain", component.name);
                errors.at(
                    &format!("{path}.name"),
                    message,
                    "for example \"irc.example.org\"",
                );
                continue;
            }
        };
        let is_hosted = domains
            .iter()
            .any(|domain| domain.name == name || domain.conference == name);
        if is_hosted || !names.insert(name.clone()) {
            errors.at(
                &format!("{path}.name"),
                format!("{name} is taken"),
                "give each component a name of its own",
            );
        }
        super::peers::check_partitions(&format!("{path}.partitions"), component.partitions, errors);
        match &component.secret_file {
            Some(_) => secret_file(
                &format!("{path}.secret_file"),
                &component.secret_file,
                super::Component::SECRET_BYTES_MIN,
                errors,
            ),
            None => {
                let fix = "name a file that holds the secret";
                errors.at(&format!("{path}.secret_file"), "is missing", fix);
            }
        }
    }
}

fn listeners(sections: &Sections, errors: &mut ConfigErrors) {
    for (index, listener) in sections.listener.iter().enumerate() {
        let path = format!("listener.{index}");
        let address = listener.address;
        if address.port() == 0 {
            let fix = "give it an IP address and a port, such as \"0.0.0.0:5222\"";
            errors.at(&format!("{path}.address"), "has no port", fix);
        }
        if let Some(other) = sections.listener[..index]
            .iter()
            .position(|other| overlap(listener, other))
        {
            let message = format!("{address} is also the address of listener {other}");
            errors.at(&format!("{path}.address"), message, "use another port");
        }
        let in_clear = listener.encryption() == ListenerTls::None && !listener.is_local();
        if listener.kind == Kind::Client && in_clear {
            errors.at(
                &format!("{path}.tls"),
                format!("\"none\" on {address} would carry passwords in the clear"),
                "use \"starttls\" or \"direct\", or a loopback address without proxies",
            );
        }
        if listener.kind == Kind::Component && listener.encryption() == ListenerTls::StartTls {
            let fix = "use \"none\" on a network that you trust, or \"direct\"";
            errors.at(
                &format!("{path}.tls"),
                "components do not support \"starttls\"",
                fix,
            );
        }
        if listener.kind == Kind::Http {
            http(listener, &path, in_clear, errors);
            paths::check(listener, &path, errors);
        }
        keys_of_kind(listener, &path, errors);
        proxies::check(listener, &path, errors);
        if listener.kind == Kind::Server && listener.encryption() == ListenerTls::None {
            errors.at(
                &format!("{path}.tls"),
                "server connections require TLS",
                "use \"starttls\" or \"direct\"",
            );
        }
    }
    for kind in [Kind::Link, Kind::Gossip] {
        if sections
            .listener
            .iter()
            .filter(|listener| listener.kind == kind)
            .count()
            > 1
        {
            errors.at(
                "listener",
                format!("more than one of kind {kind:?}"),
                "keep one",
            );
        }
    }
}

/// Whether two listeners need the same port. `0.0.0.0` takes the port on all addresses of IPv4, and
/// `[::]` on all addresses.
fn overlap(one: &Listener, other: &Listener) -> bool {
    let a = one.address;
    let b = other.address;
    let is_wildcard = [(a, b), (b, a)]
        .iter()
        .any(|(a, b)| a.ip().is_unspecified() && (a.is_ipv6() || b.is_ipv4()));
    (one.kind == Kind::Gossip) == (other.kind == Kind::Gossip)
        && (a == b || a.port() == b.port() && is_wildcard)
}

/// Checks the keys that only some kinds of listeners have.
fn keys_of_kind(listener: &Listener, path: &str, errors: &mut ConfigErrors) {
    const KEYS: [(&[&str], &[Kind]); 3] = [
        (
            &[
                "serves",
                "hosts",
                "origins",
                "websockets",
                "websocket_paths",
                "bosh_paths",
            ],
            &[Kind::Http],
        ),
        (&["connections_max", "threads"], &[Kind::Http, Kind::Upload]),
        (
            &["tls", "proxies", "proxy_protocol"],
            &[
                Kind::Http,
                Kind::Upload,
                Kind::Client,
                Kind::Component,
                Kind::Server,
            ],
        ),
    ];
    for key in KEYS
        .iter()
        .filter(|(_, kinds)| !kinds.contains(&listener.kind))
        .flat_map(|(keys, _)| *keys)
    {
        let path = format!("{path}.{key}");
        if errors.is_written(&path) {
            errors.at(&path, "is not for a listener of this kind", "remove it");
        }
    }
    if !(1..=64).contains(&listener.threads) {
        errors.at(
            &format!("{path}.threads"),
            "must be between 1 and 64",
            "1 is the default",
        );
    }
    if listener.connections_max == Some(0) {
        errors.at(
            &format!("{path}.connections_max"),
            "must not be 0",
            "leave it out for the default",
        );
    }
}

fn http(listener: &Listener, path: &str, in_clear: bool, errors: &mut ConfigErrors) {
    if listener.encryption() == ListenerTls::StartTls {
        errors.at(
            &format!("{path}.tls"),
            "HTTP has no STARTTLS",
            "use \"direct\" or \"none\"",
        );
    }
    if in_clear && listener.takes_secrets() && !listener.needs_proxy_tls() {
        errors.at(
            &format!("{path}.serves"),
            format!("on {} passwords would travel in the clear", listener.address),
            "set tls = \"direct\", use a loopback address or an HTTPS proxy (proxies, without proxy_protocol), or serve only manual, metrics and health here",
        );
    }
}

fn tls(sections: &Sections, errors: &mut ConfigErrors) {
    let federates = sections.federation.dns || !sections.peer.is_empty();
    let is_encrypted = |listener: &Listener| {
        let kinds = [
            Kind::Client,
            Kind::Component,
            Kind::Server,
            Kind::Http,
            Kind::Upload,
        ];
        kinds.contains(&listener.kind) && listener.encryption() != ListenerTls::None
    };
    let is_provided = sections.acme.enabled
        || !sections.domain.is_empty()
            && sections
                .domain
                .iter()
                .all(|domain| domain.certificate.is_some());
    let is_half_given = sections.tls.certificate.is_some() != sections.tls.key.is_some();
    let is_used = federates || sections.listener.iter().any(is_encrypted);
    let wanted = is_used && (is_half_given || !is_provided);
    for (index, domain) in sections.domain.iter().enumerate() {
        let is_given = domain.certificate.is_some() || domain.key.is_some();
        certificate_and_key(
            &format!("domain.{index}"),
            is_given,
            &domain.certificate,
            &domain.key,
            errors,
        );
    }
    super::acme::check(sections, errors);
    certificate_and_key(
        "tls",
        wanted,
        &sections.tls.certificate,
        &sections.tls.key,
        errors,
    );
    if let Some(ca) = &sections.tls.client_ca {
        certificates("tls.client_ca", ca, errors);
    }
    if let Some(ca) = &sections.federation.ca {
        certificates("federation.ca", ca, errors);
    }
    peers::check(&sections.federation, &sections.peer, errors);
}

/// Checks that a certificate and its key are configured, are readable, and match.
fn certificate_and_key(
    section: &str,
    wanted: bool,
    certificate: &Option<std::path::PathBuf>,
    key: &Option<std::path::PathBuf>,
    errors: &mut ConfigErrors,
) {
    let mut missing = |name: &str, file: &Option<std::path::PathBuf>| {
        if wanted && file.is_none() {
            let fix = "name PEM files in certificate and key; docs/certificates.md explains files and [acme]";
            errors.at(
                &format!("{section}.{name}"),
                "is needed by the listeners",
                fix,
            );
        }
    };
    if certificate.is_none() {
        missing("certificate", certificate)
    } else {
        missing("key", key)
    }
    let (Some(certificate), Some(key)) = (certificate, key) else {
        return;
    };
    let chain = certificates(&format!("{section}.certificate"), certificate, errors);
    let key_path = format!("{section}.key");
    let key = match read_secret(key) {
        // Without a pass phrase, OpenSSL would ask the terminal for one.
        Ok(pem) => match PKey::private_key_from_pem_passphrase(&pem, b"") {
            Ok(key) => key,
            Err(_) if String::from_utf8_lossy(&pem).contains("ENCRYPTED") => {
                let fix = "remove its password with: openssl pkey -in FILE -out NEW_FILE";
                return errors.at(&key_path, "is encrypted", fix);
            }
            Err(_) => {
                let fix = "give a PEM file; openssl converts DER and PKCS#12";
                return errors.at(&key_path, "holds no private key", fix);
            }
        },
        Err(error) => return errors.at(&key_path, error.to_string(), secret::fix(&error)),
    };

    let has_key = |it: &X509| it.public_key().is_ok_and(|public| public.public_eq(&key));
    let file = certificate.display();
    match chain.iter().position(has_key) {
        None if !chain.is_empty() => errors.at(
            &key_path,
            format!("is not the key of the certificate in {file}"),
            "give the two files that belong together",
        ),
        // Links use their chain in the order of its file.
        Some(1..) if section == "cluster" => errors.at(
            "cluster.certificate",
            format!("{file} has its certificates in the wrong order"),
            "put the certificate of the node first",
        ),
        _ => {}
    }
}

pub(super) fn certificates(path: &str, file: &Path, errors: &mut ConfigErrors) -> Vec<X509> {
    let pem = match muster_text::read_bytes(file) {
        Ok(pem) => pem,
        Err(error) => {
            errors.at(
                path,
                format!("{} cannot be read: {error}", file.display()),
                "name a readable PEM file",
            );
            return Vec::new();
        }
    };
    let (problem, fix) = match X509::stack_from_pem(&pem) {
        Ok(chain) if !chain.is_empty() => return chain,
        Ok(_) => (
            "holds no certificate",
            "give a PEM file, which has a line BEGIN CERTIFICATE; openssl converts DER, PKCS#7 and PKCS#12",
        ),
        Err(_) => (
            "has a damaged certificate",
            "copy it again; files that were joined need a line end between them",
        ),
    };
    errors.at(path, format!("{} {problem}", file.display()), fix);
    Vec::new()
}

fn storage(sections: &Sections, errors: &mut ConfigErrors) {
    let storage = &sections.storage;
    store("storage", storage, errors);
    if let Some(archive) = &storage.archive {
        store("storage.archive", archive, errors);
        if archive.archive.is_some() {
            errors.at("storage.archive.archive", "has no meaning", "remove it");
        }
    }
    if sections
        .archive
        .legal_hold
        .iter()
        .any(|it| it.as_str().contains('*'))
    {
        errors.at(
            "archive.legal_hold",
            "has a wildcard, which holds nothing",
            "name each account, room or domain",
        );
    }
    sections.admin.check(errors);
    // `muster doctor` checks that all nodes share the directory of uploads. All nodes of
    // SQLite have one machine.
    let shares_files = sections.upload.store == crate::upload::Store::Directory
        || storage.kind == StoreKind::Sqlite;
    let has_bucket = sections.upload.store == crate::upload::Store::S3;
    receivers::check(
        &sections.webhook,
        &sections.redis_stream,
        shares_files,
        has_bucket,
        errors,
    );
    super::rules::check(sections, errors);
    if let Some(file) = &sections.auth.secret_file {
        server_secret_file("auth.secret_file", file, errors);
    }
}

/// Checks the settings of one store.
fn store(section: &str, storage: &Storage, errors: &mut ConfigErrors) {
    let key = |name: &str| format!("{section}.{name}");
    match storage.kind {
        StoreKind::Sqlite if storage.path.as_os_str().is_empty() => {
            errors.at(
                &key("path"),
                "must name a file",
                "for example \"/var/lib/muster/muster.db\"",
            );
        }
        StoreKind::Sqlite | StoreKind::Memory => {}
        StoreKind::Postgres => {
            if !storage.url.starts_with("postgres") {
                let fix = "for example \"postgres://muster@db1:5432,db2:5432/muster\"";
                errors.at(&key("url"), "must be the URL of a PostgreSQL database", fix);
            }
            if !(1..=64).contains(&storage.connections) {
                errors.at(
                    &key("connections"),
                    "must be from 1 to 64",
                    "4 is the default",
                );
            }
        }
        StoreKind::Redis => {
            if storage.addresses.is_empty() {
                let fix = "for example [\"127.0.0.1:6379\"]";
                errors.at(&key("addresses"), "must name a server", fix);
            }
            for address in &storage.addresses {
                host_port(
                    &key("addresses"),
                    address,
                    "for example \"127.0.0.1:6379\"",
                    errors,
                );
            }
            if storage.prefix.is_empty() || storage.prefix.contains(['{', '}']) {
                let fix = "\"m\" is the default";
                errors.at(&key("prefix"), "must not be empty, nor hold { or }", fix);
            }
            for (name, _) in storage.tls_files().filter(|_| storage.tls != Some(true)) {
                let fix = format!("set {section}.tls = true, or remove it");
                errors.at(&key(name), "is for encrypted connections", fix);
            }
            if storage.topology == Topology::Cluster && storage.database != 0 {
                errors.at(
                    &key("database"),
                    "a Redis Cluster has only database 0",
                    "remove it",
                );
            }
        }
    }
    if matches!(storage.kind, StoreKind::Postgres | StoreKind::Redis) {
        for (name, file) in storage.tls_files().filter(|it| it.0 != "key") {
            drop(certificates(&key(name), file, errors));
        }
    }
    if storage.key.is_some() && storage.certificate.is_none() {
        let fix = format!("set {section}.certificate, or remove it");
        errors.at(&key("key"), "needs a certificate", fix);
    }
    if storage.timeout_ms == 0 {
        errors.at(&key("timeout_ms"), "must not be 0", "5000 is the default");
    }
    secret_file(
        &key("sentinel_password_file"),
        &storage.sentinel_password_file,
        1,
        errors,
    );
    secret_file(&key("password_file"), &storage.password_file, 1, errors);
}

pub(super) fn secret_file(
    path: &str,
    file: &Option<impl Clone + Into<SecretSource>>,
    bytes_min: usize,
    errors: &mut ConfigErrors,
) {
    let Some::<SecretSource>(file) = file.clone().map(Into::into) else {
        return;
    };
    secret_length(path, &file, file.read(), bytes_min, errors);
}

fn server_secret_file(path: &str, file: &Path, errors: &mut ConfigErrors) {
    let content = read_exact_secret(file);
    secret_length(
        path,
        &file.into(),
        content,
        key_file::AUTH_BYTES_MIN,
        errors,
    );
}

fn secret_length(
    path: &str,
    file: &SecretSource,
    content: Result<Vec<u8>, SecretError>,
    bytes_min: usize,
    errors: &mut ConfigErrors,
) {
    match content {
        Ok(secret) if secret.len() < bytes_min => {
            let message = format!("{file} has {} bytes, fewer than {bytes_min}", secret.len());
            let file = muster_shell::quote(&file.to_string());
            errors.at(path, message, format!("run: openssl rand -hex 32 > {file}"));
        }
        Ok(_) => {}
        Err(error) => errors.at(path, error.to_string(), secret::fix(&error)),
    }
}

fn cluster(sections: &Sections, errors: &mut ConfigErrors) {
    let cluster = &sections.cluster;
    let has = |kind| {
        sections
            .listener
            .iter()
            .any(|listener| listener.kind == kind)
    };
    let link = has(Kind::Link);
    let gossip = has(Kind::Gossip);
    if link != gossip {
        let fix = "add the other one, or remove both for a stand-alone node";
        errors.at("listener", "kinds \"link\" and \"gossip\" go together", fix);
    }
    certificate_and_key("cluster", link, &cluster.certificate, &cluster.key, errors);
    match &cluster.ca {
        Some(ca) => authority_key(
            &cluster.ca_key,
            &certificates("cluster.ca", ca, errors),
            errors,
        ),
        None if link => errors.at(
            "cluster.ca",
            "is needed by the link listener",
            "name a PEM file",
        ),
        None => {}
    }
    if gossip && cluster.key_file.is_none() {
        let fix =
            "copy it from another node; docs/cluster.md shows commands that write all of [cluster]";
        errors.at("cluster.key_file", "is needed by the gossip listener", fix);
    }
    key_file::check(sections, errors);
    if let Some(file) = &cluster.members_file
        && let Err(error) = muster_text::read(file)
    {
        let message = format!("{} cannot be read: {error}", file.display());
        errors.at(
            "cluster.members_file",
            message,
            "name a file with one node id on each line",
        );
    }
    for seed in &cluster.seeds {
        let fix = "for example \"10.0.0.1:5271\" or \"muster-peers:5271\"";
        host_port("cluster.seeds", seed, fix, errors);
    }
    let unspecified = |kind| {
        sections
            .listener
            .iter()
            .any(|listener| listener.kind == kind && listener.address.ip().is_unspecified())
    };
    if cluster.advertise.is_none() && (unspecified(Kind::Link) || unspecified(Kind::Gossip)) {
        let fix = "set it to this node's own address (MUSTER_CLUSTER__ADVERTISE in a container)";
        errors.at(
            "cluster.advertise",
            "others cannot reach 0.0.0.0 or ::",
            fix,
        );
    }
}

/// Checks that `cluster.ca_key` belongs to one of the certificate authorities.
fn authority_key(
    file: &Option<std::path::PathBuf>,
    authorities: &[X509],
    errors: &mut ConfigErrors,
) {
    let key = match file.as_deref().map(read_secret) {
        None => return,
        Some(Ok(pem)) => PKey::private_key_from_pem_passphrase(&pem, b"").ok(),
        Some(Err(error)) => {
            return errors.at("cluster.ca_key", error.to_string(), secret::fix(&error));
        }
    };
    let mut public_keys = authorities
        .iter()
        .filter_map(|authority| authority.public_key().ok());
    if !key.is_some_and(|key| public_keys.any(|public| public.public_eq(&key))) {
        let fix = "give a PEM file without a password, or remove the key";
        errors.at(
            "cluster.ca_key",
            "is not the key of a certificate in cluster.ca",
            fix,
        );
    }
}

pub(super) fn host_port(path: &str, text: &str, fix: &str, errors: &mut ConfigErrors) {
    let good = text
        .rsplit_once(':')
        .is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok());
    if !good {
        errors.at(path, format!("{text:?} is not host:port"), fix);
    }
}

fn numbers(sections: &Sections, errors: &mut ConfigErrors) {
    let limits = &sections.limits;
    if limits.stanza_bytes_max < 10_000 {
        let fix = "10000 is the least that RFC 6120 §13.12 allows; 262144 is the default";
        errors.at("limits.stanza_bytes_max", "is too small", fix);
    }
    for account in &limits.exempt_accounts {
        if account.node().is_none()
            || !BareJid::strict(account.as_str()).is_ok_and(|normal| normal == *account)
        {
            let fix = "write it in lower case, for example \"bot@example.org\"";
            errors.at(
                "limits.exempt_accounts",
                format!("{account} is not the address of an account"),
                fix,
            );
        }
    }
    // A limit of 0 would refuse every client. It turns registration off, and the size of stanzas
    // has a check of its own.
    if let Ok(serde_json::Value::Object(fields)) = serde_json::to_value(limits) {
        for (key, value) in fields {
            let allows_zero =
                ["stanza_bytes_max", "registrations_per_address_max"].contains(&&*key);
            if value.as_u64() == Some(0) && !allows_zero {
                errors.at(
                    &format!("limits.{key}"),
                    "must not be 0",
                    "leave it out for the default",
                );
            } else if key.contains("seconds") && value.as_u64() > Some(u32::MAX.into()) {
                errors.at(
                    &format!("limits.{key}"),
                    "is too long for a timer",
                    "leave it out for the default",
                );
            }
        }
    }
    if sections.storage.queue_bytes_max < sections.limits.stanza_bytes_max {
        // A change of the cluster's settings can only have caused this by the limit.
        let key = if errors.is_written("storage.queue_bytes_max") {
            "storage.queue_bytes_max"
        } else {
            "limits.stanza_bytes_max"
        };
        errors.at(
            key,
            "the largest stanza does not fit into the queue of the store",
            "limits.stanza_bytes_max must not exceed storage.queue_bytes_max, which is 64 MiB by default",
        );
    }
    if sections.node.drain_delay_seconds > 300 {
        errors.at(
            "node.drain_delay_seconds",
            "must be at most 300",
            "15 is enough for most load balancers",
        );
    }
    if !(1..=2).contains(&sections.cluster.copies_min) {
        errors.at("cluster.copies_min", "must be 1 or 2", "1 is the default");
    }
    if sections.storage.recent_writes_seconds_max > 600 {
        errors.at(
            "storage.recent_writes_seconds_max",
            "must be at most 600",
            "10 is the default",
        );
    }
    if !(ITERATIONS_MIN..=1_000_000).contains(&sections.auth.iterations) {
        let fix = "10000 is the default; RFC 7677 §4 asks for 4096 at least, and a client has to do them all";
        errors.at("auth.iterations", "must be between 4096 and 1000000", fix);
    }
    if sections.tls.reload_seconds == 0 {
        errors.at("tls.reload_seconds", "must not be 0", "60 is the default");
    }
    if sections
        .log
        .level
        .parse::<tracing_subscriber::filter::Targets>()
        .is_err()
    {
        let fix = "for example \"info\", or \"info,muster_cluster=debug\"";
        errors.at(
            "log.level",
            format!("{:?} is not a level", sections.log.level),
            fix,
        );
    }
}
