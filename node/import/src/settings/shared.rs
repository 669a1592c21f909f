//! The sections for the whole cluster. ejabberd has most of them for each host.

use std::collections::BTreeSet;

use serde_json::json;

use super::host::{Host, Users, domain};
use super::yaml::{self, Yaml};
use super::{Conversion, known, plain};

/// The limits of Muster's settings.
const HISTORY_MAX: u64 = 100;
const UPLOAD_DAYS_MAX: u64 = 3650;
const FILE_BYTES_MAX: u64 = 2_000_000_000;

/// The members of `default_room_options` that are converted.
const ROOM_OPTIONS: &str = "persistent public members_only moderated members_by_default anonymous allow_change_subj \
    allow_user_invites allowpm allow_private_messages password_protected password captcha_protected mam allow_subscription";

pub(super) fn convert(out: &mut Conversion<'_>) {
    for host in out.hosts {
        if let Some(muc) = host.module("mod_muc") {
            rooms(out, host, muc);
        }
        archive(out, host);
        limits(out, host);
        push(out, host);
        database(out, host);
        if host.module("mod_http_upload").is_some() && out.settings.get("upload").is_none() {
            let text = "Uploads are off. They need a listener for this module, an https put_url, and the same access \
                        for all users of all hosts. Set [upload] yourself (docs/files.md).";
            out.note(host, "mod_http_upload", text);
        }
    }
    calls(out);
}

fn rooms<'a>(out: &mut Conversion<'a>, host: &'a Host, muc: &Yaml) {
    let options = muc.get("default_room_options");
    let is = |option, default| options.get(option).flag().unwrap_or(default);
    let is_guarded = is("password_protected", false) || is("captcha_protected", false);
    let is_open = host.allows_local(muc.get("access"), "all")
        && host.allows(muc.get("access"), "all", Users::Remote);
    // Each setting with its value, and with the value that is more open.
    for (key, value, open) in [
        ("persistent", is("persistent", false), true),
        ("public", is("public", true), true),
        ("domain_only", !is_open, false),
        (
            "members_only",
            is("members_only", false) || is_guarded,
            false,
        ),
        (
            "moderated",
            is("moderated", true) && !is("members_by_default", true),
            false,
        ),
        ("change_subject", is("allow_change_subj", true), true),
        ("allow_invites", is("allow_user_invites", false), true),
        ("allow_subscription", is("allow_subscription", false), true),
    ] {
        out.propose("rooms", key, (value == open).into(), value);
    }

    let is_anonymous = is("anonymous", true);
    let whois = if is_anonymous { "moderators" } else { "anyone" };
    out.propose("rooms", "whois", (!is_anonymous).into(), whois);
    let senders = match options.get("allowpm").text() {
        None if is("allow_private_messages", true) => Some("anyone"),
        named => named,
    };
    propose_word(
        out,
        ("rooms", "private_messages"),
        &["none", "moderators", "participants", "anyone"],
        senders,
    );
    let history = muc
        .get("history_size")
        .text()
        .map_or(Some(20), yaml::number);
    out.limit(
        "rooms",
        "history_max",
        Some(history.unwrap_or(0).min(HISTORY_MAX)),
    );
    let occupants = muc.get("max_users").text().map_or(Some(200), yaml::number);
    out.limit("limits", "room_occupants_max", occupants);

    let prefix = "mod_muc.default_room_options.";
    known::list_options(out, host, prefix, options, ROOM_OPTIONS);
    for (option, differs, text) in [
        (
            "password_protected",
            is_guarded,
            "A new room has no password and no CAPTCHA, so it is members-only.",
        ),
        (
            "mam",
            !is("mam", false),
            "New rooms had no archive. In Muster, a persistent room has one unless archive.default is \"never\".",
        ),
    ] {
        if differs {
            out.note(host, format!("{prefix}{option}"), text);
        }
    }
    if !is_open {
        let text = "It refused some users. Muster admits all users of a domain to its room service, and those of \
                    other domains to imported rooms. To refuse them, set a rule before the import (docs/rules.md).";
        out.note(host, "mod_muc.access", text);
    }
}

/// Proposes one of some words, which begin with the strictest. That one replaces any other value.
fn propose_word(
    out: &mut Conversion<'_>,
    (section, key): (&'static str, &'static str),
    words: &[&str],
    word: Option<&str>,
) {
    let openness = words.iter().position(|it| Some(*it) == word).unwrap_or(0);
    out.propose(section, key, openness as u64, words[openness]);
}

fn archive<'a>(out: &mut Conversion<'a>, host: &'a Host) {
    let mam = host.module("mod_mam");
    let default = mam.and_then(|it| it.get("default").text());
    // `archive.default = "never"` would delete the archives of rooms, on all hosts.
    let has_archives = out.hosts.iter().any(|it| it.module("mod_mam").is_some());
    let key = if has_archives { "accounts" } else { "default" };
    let words = ["never", "roster", "always"];
    propose_word(out, ("archive", key), &words, default);
    if has_archives {
        out.propose("archive", "default", 0, "always");
    }

    if mam.is_none() {
        out.note(
            host,
            "mod_mam",
            "It was off. In Muster, a user can turn the own archive on.",
        );
    }
}

fn limits(out: &mut Conversion<'_>, host: &Host) {
    let lowest = |rule: &Yaml| {
        let results = host.shaper_results(rule, host.users()).into_iter();
        results.filter_map(yaml::number).min()
    };
    let named = |name: &str| Yaml::Text(name.into());
    out.limit(
        "limits",
        "resources_max",
        lowest(&named("max_user_sessions")),
    );

    if let Some(offline) = host.module("mod_offline") {
        let default = named("max_user_offline_messages");
        let rule = offline.find("access_max_user_messages").unwrap_or(&default);
        out.limit("limits", "offline_messages_max", lowest(rule));
    }
    let resumption = host
        .module("mod_stream_mgmt")
        .map(|it| it.get("resume_timeout"));
    let seconds = resumption.and_then(Yaml::seconds);
    out.limit(
        "limits",
        "resume_seconds_max",
        seconds.map(|it| it.min(u32::MAX.into())),
    );
}

/// The lowest rate that a shaper or a rule of shapers gives to some users.
pub(super) fn bytes_per_minute(host: &Host, rule: &Yaml, users: Users<'_>) -> Option<u64> {
    let rate = |name: &str| {
        let shaper = host.get("shaper").get(name);
        yaml::number(name)
            .or(shaper.number())
            .or(shaper.get("rate").number())
    };
    let names = host.shaper_results(rule, users).into_iter();
    Some(names.filter_map(rate).min()? * 60)
}

fn push<'a>(out: &mut Conversion<'a>, host: &'a Host) {
    let Some(options) = host.module("mod_push") else {
        return;
    };
    for option in ["include_sender", "include_body"] {
        let value = options.get(option);
        let text = match value.flag() {
            Some(true) => {
                "Each gateway got this. Muster gives the sender and the text only to the gateways that you name \
                 in trusted_gateways of [domain.push] (docs/push.md)."
            }
            None if value.text().is_some_and(|it| it != "New message") => {
                "Muster's placeholder is always \"New message\"."
            }
            _ => continue,
        };
        out.note(host, format!("mod_push.{option}"), text);
    }
}

/// Names the command that imports the database of a host.
fn database<'a>(out: &mut Conversion<'a>, host: &'a Host) {
    let text = |option, default| host.get(option).text().map_or(Some(default), plain);
    let (scheme, variable) = match host.get("sql_type").text() {
        None => return,
        Some("mysql") => ("mysql", "MYSQL_PWD"),
        Some("pgsql") => ("postgres", "PGPASSWORD"),
        Some("sqlite") => {
            return out.note(
                host,
                "sql_type",
                "Muster has its own store. Import the SQLite file.",
            );
        }
        Some(_) => {
            return out.note(
                host,
                "sql_type",
                "Muster cannot read this database. Import an XEP-0227 export.",
            );
        }
    };

    let user = text("sql_username", "ejabberd").unwrap_or("USER");
    let server = text("sql_server", "localhost").unwrap_or("HOST");
    let name = text("sql_database", "ejabberd").unwrap_or("DATABASE");
    let port = host
        .get("sql_port")
        .number()
        .map(|it| format!(":{it}"))
        .unwrap_or_default();
    let url = format!("{scheme}://{user}@{server}{port}/{name}");
    let text = format!(
        "Muster has its own store. Import the data from {url}, with the password in {variable}."
    );
    out.note(host, "sql_type", text);
}

/// Sets `[upload]`, and returns whether uploads are on. `has_own_listener`: it serves nothing else.
pub(super) fn uploads(out: &mut Conversion<'_>, has_own_listener: bool) -> bool {
    let hosts = out.hosts;
    let allowed = |host: &Host| {
        let options = host.module("mod_http_upload");
        options.is_some_and(|it| host.allows(it.get("access"), "local", host.users()))
    };
    // Guests cannot upload in Muster.
    let mut with_accounts = hosts
        .iter()
        .filter(|it| it.get("auth_method").texts() != ["anonymous"]);
    let Some(first) = with_accounts
        .clone()
        .next()
        .filter(|_| with_accounts.all(allowed))
    else {
        return false;
    };

    let default = format!("https://{}:5443/upload", first.name);
    let options = first.get("modules").get("mod_http_upload");
    let old_url = options.get("put_url").text().unwrap_or(&default);
    let Some(rest) = old_url
        .strip_prefix("https://")
        .filter(|it| plain(&it.replace(':', "")).is_some())
    else {
        return false;
    };
    let url = if has_own_listener {
        old_url.to_owned()
    } else {
        let text = "On a listener with other services, uploads need a host name of their own. \
                    Add the name in upload.url to DNS and to the certificate.";
        out.note(out.global, "mod_http_upload.put_url", text);
        let server = rest.split('/').next().unwrap_or_default();
        let port = server.find(':').map_or("", |at| &server[at..]);
        format!("https://upload.{}{port}", first.name)
    };
    // A listener that is shared needs its name, so it prevails.
    if !has_own_listener || out.settings.get("upload").is_none() {
        out.settings["upload"] = json!({ "store": "directory", "url": url });
    }

    for host in hosts {
        if let Some(options) = host.module("mod_http_upload") {
            let bytes = options
                .get("max_size")
                .text()
                .map_or(Some(100 << 20), yaml::number);
            out.limit(
                "upload",
                "file_bytes_max",
                Some(bytes.unwrap_or(u64::MAX).min(FILE_BYTES_MAX)),
            );
            let days = host
                .module("mod_http_upload_quota")
                .and_then(|it| it.get("max_days").number());
            out.limit(
                "upload",
                "days_max",
                Some(days.unwrap_or(u64::MAX).min(UPLOAD_DAYS_MAX)),
            );
        }
    }
    true
}

/// Sets `[federation]` for a listener, or returns why that is left out.
pub(super) fn federation(out: &mut Conversion<'_>, listener: &Yaml) -> Result<(), &'static str> {
    let hosts = out.hosts;
    let mut denied = BTreeSet::new();
    for host in hosts {
        denied.extend(denied_servers(host).ok_or(
            "Federation is off, because s2s_access is more than a list of refused servers. To federate, add a listener of \
             the kind \"server\", and set federation.dns and federation.allow. That list includes subdomains (docs/federation.md).",
        )?);

        // `rooms.domain_only` closes only new rooms.
        let muc = host.module("mod_muc");
        if muc.is_some_and(|it| !host.allows(it.get("access"), "all", Users::Remote)) {
            return Err(
                "Federation is off, because mod_muc.access refused users of other servers, who could enter imported rooms. \
                 To federate, set a rule that refuses any:external at the room service (docs/rules.md). \
                 Then add a listener of the kind \"server\", and set federation.dns (docs/federation.md).",
            );
        }
    }

    let has_dialback = hosts
        .iter()
        .all(|it| it.module("mod_s2s_dialback").is_some());
    let is_trusted = hosts
        .iter()
        .any(|it| it.get("s2s_use_starttls").text() == Some("required_trusted"));
    let certificates = if has_dialback && !is_trusted {
        "verified"
    } else {
        "required"
    };
    out.settings["federation"] = json!({ "dns": true, "certificates": certificates });
    if !denied.is_empty() {
        out.settings["federation"]["deny"] = json!(denied);
    }
    if has_dialback {
        let text = "Muster always uses TLS, and sends only to servers with a valid certificate (docs/federation.md).";
        out.note(out.global, "mod_s2s_dialback", text);
    }

    let rate = bytes_per_minute(out.global, listener.get("shaper"), Users::Remote);
    out.limit("federation", "bytes_per_minute_max", rate);
    Ok(())
}

/// The servers that `s2s_access` refuses, if it allows all others.
fn denied_servers(host: &Host) -> Option<Vec<String>> {
    let rule = host.get("s2s_access");
    if host.allows(rule, "all", Users::Remote) {
        return Some(Vec::new());
    }

    let mut servers = Vec::new();
    for (result, conditions) in host.entries(rule) {
        let entry = Yaml::Map(vec![(result.to_owned(), conditions.clone())]);
        if host.allows(&entry, "none", Users::Remote) {
            return Some(servers);
        }
        let conditions = conditions.pairs().into_iter().filter(|_| result != "allow");
        let patterns = conditions.flat_map(|(kind, value)| match (kind, value) {
            ("all", Yaml::Null) => vec![(kind, value)],
            (list, Yaml::Null) => host.list(list),
            ("acl", lists) if !lists.texts().contains(&"all") => lists
                .texts()
                .into_iter()
                .flat_map(|it| host.list(it))
                .collect(),
            _ => vec![(kind, value)],
        });
        for (kind, value) in patterns {
            (kind == "server").then_some(())?;
            servers.extend(value.texts().into_iter().filter_map(domain));
        }
        // An entry without a condition refuses everybody.
        (result == "allow" || host.results(&entry, Users::Remote).contains(&None)).then_some(())?;
    }
    None
}

/// Sets `[calls]` from the services that `mod_stun_disco` names.
fn calls(out: &mut Conversion<'_>) {
    let mut servers = Vec::new();
    let mut is_for_all = true;
    for host in out.hosts {
        let options = host.module("mod_stun_disco");
        is_for_all &=
            options.is_some_and(|it| host.allows(it.get("access"), "local", host.users()));
        for uri in options
            .iter()
            .flat_map(|it| it.get("services").items())
            .filter_map(call_uri)
        {
            servers.extend((!servers.contains(&uri)).then_some(uri));
        }
    }
    if servers.is_empty() {
        return;
    }
    if !is_for_all {
        let text = "Not all users got these servers, and Muster gives them to all. So set [calls] yourself.";
        return out.note(out.global, "mod_stun_disco", text);
    }

    if servers.iter().any(|it| it.starts_with("turn")) {
        let file = out.file(
            "turn.secret".into(),
            "the secret of mod_stun_disco, which the TURN servers share.",
        );
        out.settings["calls"]["secret_file"] = file;
    }
    out.settings["calls"]["servers"] = servers.into();
}

fn call_uri(service: &Yaml) -> Option<String> {
    let kind = service.get("type").text().unwrap_or("stun");
    let name = service.get("host").text()?;
    let name = match name.parse::<std::net::Ipv6Addr>() {
        Ok(address) => format!("[{address}]"),
        Err(_) => domain(name).filter(|it| it.is_ascii() && !it.contains('_'))?,
    };
    let port = service
        .get("port")
        .number()
        .filter(|it| *it <= u16::MAX.into());
    let port = port.map(|it| format!(":{it}")).unwrap_or_default();
    let transport = match service.get("transport").text() {
        Some(transport @ ("tcp" | "udp")) => format!("?transport={transport}"),
        _ => String::new(),
    };
    known::has("stun stuns turn turns", kind).then(|| format!("{kind}:{name}{port}{transport}"))
}
