//! The tables `[[listener]]` and `[[component]]`, and the certificate.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use serde_json::{Value, json};

use super::host::domain;
use super::yaml::Yaml;
use super::{Conversion, known, plain, shared, shown};

/// The options of any listener that are converted, or that only tune the old server.
const OPTIONS: &str = "port ip module transport tls starttls starttls_required access shaper shaper_rule \
    max_stanza_size request_handlers http_bind hosts password use_proxy_protocol certfile backlog max_fsm_queue \
    send_timeout accept_interval supervisor ciphers protocol_options dhfile tls_compression tag";
/// The first segments of the paths that Muster uses itself.
const RESERVED: &str =
    "live ready metrics .well-known api upload file_share xmpp-websocket http-bind";

/// A listener of the old server.
struct Listener<'a> {
    options: &'a Yaml,
    /// Its name in the differences.
    subject: String,
    address: SocketAddr,
}

pub(super) fn convert(out: &mut Conversion<'_>) {
    let global = out.global;
    let mut taken = Vec::<SocketAddr>::new();
    for options in global.get("listen").items() {
        let module = options.get("module").text().unwrap_or_default();
        let port = options.get("port").text().unwrap_or_default();
        let subject = format!("listener {} ({})", shown(port), shown(module));
        let ip = options
            .get("ip")
            .text()
            .map_or(Ok(Ipv4Addr::UNSPECIFIED.into()), str::parse::<IpAddr>);
        let (Ok(ip), Ok(port @ 1..)) = (ip, port.parse::<u16>()) else {
            out.note(
                global,
                subject,
                "Muster listens only at an IP address and a port.",
            );
            continue;
        };

        let mut listener = Listener {
            options,
            subject: subject.clone(),
            address: SocketAddr::new(ip, port),
        };
        let table = match module {
            "ejabberd_c2s" => Ok(listener.client(out)),
            "ejabberd_s2s_in" => listener.server(out),
            "ejabberd_service" => listener.components(out),
            "ejabberd_http" => listener.http(out),
            "ejabberd_stun" => Err(
                "Muster has no STUN or TURN server. Run coturn or eturnal, and name it in calls.servers.",
            ),
            _ => Err("Muster has no such listener."),
        };
        let overlaps = |other: &SocketAddr| {
            let ips = [other.ip(), listener.address.ip()];
            other.port() == port && (ips[0] == ips[1] || ips.iter().any(IpAddr::is_unspecified))
        };
        match table {
            Err(text) => out.note(global, subject, text),
            Ok(_) if taken.iter().any(overlaps) => {
                out.note(
                    global,
                    subject,
                    "Another listener has this port. The address [::] accepts IPv6 and IPv4.",
                );
            }
            Ok(mut table) => {
                listener.add_proxies(out, &mut table);
                known::list_options(out, global, &format!("{subject} "), options, OPTIONS);
                table["address"] = listener.address.to_string().into();
                taken.push(listener.address);
                if refuses_users(out, options, &table) {
                    let table = toml::Value::try_from(table).map(|it| it.to_string());
                    let text = format!(
                        "It is left out, because an access rule refuses some clients, and Muster has no such rule. \
                         Disable those accounts or use a firewall, and then add this [[listener]]: {}",
                        table.unwrap_or_default()
                    );
                    out.note(global, subject, text);
                } else {
                    out.push("listener", table);
                }
            }
        }
    }

    let tables = out.settings["listener"]
        .as_array()
        .map_or(&[][..], Vec::as_slice);
    if tables.iter().any(|it| it["tls"] != "none") {
        certificate(out);
    }
}

/// Whether the old listener has refused some clients. WebSocket and BOSH have the access rule of
/// a client listener.
fn refuses_users(out: &Conversion<'_>, options: &Yaml, table: &Value) -> bool {
    let mut listeners = match table["kind"].as_str() {
        Some("client") => vec![options],
        Some("http") => out.global.get("listen").items(),
        _ => Vec::new(),
    };
    listeners.retain(|it| it.get("module").text() == Some("ejabberd_c2s"));
    listeners.iter().any(|listener| {
        let mut hosts = out.hosts.iter();
        !hosts.all(|host| host.allows(listener.get("access"), "all", host.users()))
    })
}

/// The networks in `trusted_proxies`.
fn trusted_proxies<'a>(out: &Conversion<'a>) -> Vec<&'a str> {
    let is_network = |text: &&str| {
        let (address, length) = text.split_once('/').unwrap_or((text, "0"));
        address.parse::<IpAddr>().is_ok() && length.parse::<u8>().is_ok()
    };
    let networks = out.global.get("trusted_proxies").texts().into_iter();
    networks.filter(is_network).collect()
}

impl<'a> Listener<'a> {
    fn is_on(&self, option: &str) -> bool {
        self.options.get(option).is_on()
    }

    /// `direct` for a listener that begins with TLS.
    fn tls_or(&self, other: &'static str) -> &'static str {
        if self.is_on("tls") { "direct" } else { other }
    }

    fn note(&self, out: &mut Conversion<'a>, text: impl Into<String>) {
        out.note(out.global, &self.subject, text);
    }

    fn client(&self, out: &mut Conversion<'a>) -> Value {
        if !self.is_on("tls") && !self.is_on("starttls_required") {
            self.note(
                out,
                "It accepted clients without TLS, and Muster requires STARTTLS.",
            );
        }

        let stanza_bytes = self.options.get("max_stanza_size").number();
        out.limit(
            "limits",
            "stanza_bytes_max",
            stanza_bytes.map(|it| it.clamp(10_000, 16 << 20)),
        );
        let rate =
            shared::bytes_per_minute(out.global, self.options.get("shaper"), out.hosts[0].users());
        out.limit("limits", "sent_bytes_per_minute_max", rate);
        if rate.is_some() {
            let text = "ejabberd slows down each connection. Muster limits the messages of each account, and at last refuses them.";
            out.note(out.global, "shaper", text);
        }
        json!({ "kind": "client", "tls": self.tls_or("starttls") })
    }

    fn server(&self, out: &mut Conversion<'a>) -> Result<Value, &'static str> {
        shared::federation(out, self.options)?;
        Ok(json!({ "kind": "server", "tls": self.tls_or("starttls") }))
    }

    fn components(&self, out: &mut Conversion<'a>) -> Result<Value, &'static str> {
        let access = self.options.get("access");
        if !out.global.allows_local(access, "all") {
            return Err(
                "It is left out, because its access rule refuses some senders. \
                        Add its [[component]] together with a rule that refuses them (docs/rules.md).",
            );
        }

        let hosts = self.options.get("hosts").pairs();
        let names = Vec::from_iter(hosts.into_iter().filter_map(|it| domain(it.0)));
        if names.is_empty() {
            self.note(
                out,
                "It accepted components of any name. Add a [[component]] for each one.",
            );
        }
        for name in names {
            if out.names.insert(name.clone()) {
                let file = out.file(
                    format!("{name}.secret"),
                    "the password of this component, with at least 8 bytes.",
                );
                out.push("component", json!({ "name": name, "secret_file": file }));
            } else {
                self.note(
                    out,
                    format!(
                        "The name {name} belongs to another component or to a service of Muster."
                    ),
                );
            }
        }
        Ok(json!({ "kind": "component", "tls": self.tls_or("none") }))
    }

    fn http(&mut self, out: &mut Conversion<'a>) -> Result<Value, &'static str> {
        let mut handlers = self.options.get("request_handlers").pairs();
        let bosh = Yaml::Text("mod_bosh".into());
        handlers.extend(self.is_on("http_bind").then_some(("/http-bind", &bosh)));

        let mut table = json!({ "kind": "http", "tls": self.tls_or("none") });
        let mut services = Vec::new();
        let mut has_uploads = false;
        for (path, handler) in handlers {
            let path = format!("/{}", path.trim_matches('/'));
            let (service, standard) = match handler.text().unwrap_or_default() {
                "ejabberd_http_ws" => ("websocket", "/xmpp-websocket"),
                "mod_bosh" | "mod_http_bind" => ("bosh", "/http-bind"),
                "mod_http_upload" => {
                    has_uploads = true;
                    continue;
                }
                other => {
                    let subject = format!("{} {} ({})", self.subject, shown(&path), shown(other));
                    out.note(out.global, subject, known::handler(other));
                    continue;
                }
            };
            services.extend((!services.contains(&service)).then_some(service));

            let first = path.split('/').nth(1).unwrap_or_default();
            if plain(&path).is_some() && !known::has(RESERVED, first) {
                super::append(&mut table[format!("{service}_paths")], path.into());
            } else if path != standard {
                self.note(
                    out,
                    format!(
                        "Muster cannot serve {service} at {}. Let a proxy rewrite that path.",
                        shown(&path)
                    ),
                );
            }
        }

        if has_uploads && shared::uploads(out, services.is_empty()) {
            if services.is_empty() {
                table["kind"] = "upload".into();
                return Ok(table);
            }
            services.push("upload");
        }
        if services.is_empty() {
            return Err("It is left out, because none of its handlers is carried over.");
        }

        let has_http_proxies =
            !trusted_proxies(out).is_empty() && !self.is_on("use_proxy_protocol");
        if !self.is_on("tls") && !has_http_proxies {
            if self.is_on("use_proxy_protocol") {
                return Err(
                    "It is left out, because Muster needs TLS behind the PROXY protocol (docs/proxies.md).",
                );
            }
            if !self.address.ip().is_loopback() {
                self.address.set_ip(Ipv4Addr::LOCALHOST.into());
                self.note(out, "Muster takes no passwords without TLS, so this listener has a loopback address. \
                                Set tls = \"direct\", or name your HTTPS proxy in proxies (docs/proxies.md).");
            }
        }
        self.note(
            out,
            "If apps connect to a host name that is no domain, add that name to hosts.",
        );

        // Without this option, ejabberd accepts the pages of each origin.
        let origins = out.global.get("websocket_origin").texts();
        let is_origin = |it: &&str| {
            it.split_once("://")
                .is_some_and(|it| plain(&it.1.replace(':', "")).is_some())
        };
        table["origins"] = match origins.as_slice() {
            [] => json!(["*"]),
            _ => origins.iter().copied().filter(is_origin).collect(),
        };
        table["serves"] = services.into();
        Ok(table)
    }

    fn add_proxies(&self, out: &mut Conversion<'a>, table: &mut Value) {
        let mut proxies = trusted_proxies(out);
        let is_http = table["kind"] == "http" || table["kind"] == "upload";
        if self.is_on("use_proxy_protocol") {
            table["proxy_protocol"] = true.into();
            proxies.extend(proxies.is_empty().then_some("127.0.0.1"));
            self.note(out, "Only the addresses in proxies may use the PROXY protocol, so name your load balancers there.");
        } else if !is_http {
            return;
        }

        if !proxies.is_empty() {
            table["proxies"] = proxies.into();
        } else if out.global.get("trusted_proxies").texts().contains(&"all") {
            out.note(
                out.global,
                "trusted_proxies",
                "Muster trusts only the networks that you name in proxies.",
            );
        }
    }
}

/// Sets `[tls]`. ejabberd finds the certificates and keys in any number of files.
fn certificate(out: &mut Conversion<'_>) {
    let global = out.global;
    let mut files = global.get("certfiles").texts();
    let listeners = global.get("listen").items().into_iter();
    let older = listeners.filter_map(|it| it.get("certfile").text());
    files.extend(older.take(files.is_empty().into()));

    let is_key = |path: &str| {
        path.rsplit('/')
            .next()
            .is_some_and(|name| name.contains("key"))
    };
    let is_usable = files
        .iter()
        .all(|it| it.starts_with('/') && plain(it).is_some());
    let (certificate, key): (Value, Value) = match files[..] {
        [both] if is_usable => (both.into(), both.into()),
        [certificate, key] | [key, certificate]
            if is_usable && is_key(key) && !is_key(certificate) =>
        {
            (certificate.into(), key.into())
        }
        _ => {
            let text = "Muster takes one certificate with its key, and one more for each [[domain]]. \
                        It can also order them with [acme] (docs/certificates.md).";
            out.note(global, "certfiles", text);
            (
                out.file(
                    "tls.crt".into(),
                    "the certificate of the domains, with its chain.",
                ),
                out.file("tls.key".into(), "the key of that certificate."),
            )
        }
    };
    out.settings["tls"] = json!({ "certificate": certificate, "key": key });
}
