//! The tables `[[domain]]`, and the administrators.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::host::{Host, Users, domain};
use super::yaml::Yaml;
use super::{Conversion, logins};

/// The modules with a service, and its key in `[[domain]]`, which is also the default subdomain.
const SERVICES: [(&str, &str); 3] = [
    ("mod_muc", "conference"),
    ("mod_pubsub", "pubsub"),
    ("mod_http_upload", "upload"),
];

pub(super) fn convert(out: &mut Conversion<'_>) {
    let hosts = out.hosts;
    let all_admins = Vec::from_iter(hosts.iter().map(admins));
    let mut of_cluster = admins(out.global);
    of_cluster.retain(|admin| all_admins.iter().all(|it| it.contains(admin)));
    if !of_cluster.is_empty() {
        out.settings["admin"]["admins"] = json!(of_cluster);
    }

    for (host, admins) in hosts.iter().zip(&all_admins) {
        let mut table = json!({ "name": host.name });
        let own = Vec::from_iter(admins.difference(&of_cluster));
        if !own.is_empty() {
            table["admins"] = json!(own);
        }
        if host.list("admin").iter().any(|(kind, _)| *kind != "user") {
            let text = "Muster takes only named accounts as administrators, and no patterns, groups or networks.";
            out.note(host, "acl.admin", text);
        }
        if host
            .module("mod_vcard")
            .is_some_and(|it| it.get("search").is_on())
        {
            table["search"] = true.into();
        }

        services(out, host, &mut table);
        table["room_creators"] = room_creators(out, host).into();
        logins::convert(out, host, &mut table);
        out.push("domain", table);
    }
}

/// The accounts that ejabberd's rule `configure` allows. Without that rule, its API trusts the list `admin`.
fn admins(host: &Host) -> BTreeSet<String> {
    let rule = match host.named_rule("configure") {
        Some(_) => Yaml::Text("configure".into()),
        None => Yaml::Map(vec![("allow".into(), Yaml::Text("admin".into()))]),
    };
    let accounts = host.named_accounts().into_iter();
    accounts
        .filter(|(name, domain)| host.allows(&rule, "none", Users::One(name, domain)))
        // A rule that allows everybody names nobody.
        .filter(|(_, domain)| !host.allows(&rule, "none", Users::Of(domain)))
        .map(|(name, domain)| format!("{name}@{domain}"))
        .collect()
}

/// Names the services of a domain.
fn services<'a>(out: &mut Conversion<'a>, host: &'a Host, table: &mut Value) {
    for (module, key) in SERVICES {
        let options = host.module(module).unwrap_or(&Yaml::Null);
        let mut names = options.get("hosts").texts();
        names.extend(options.get("host").text().filter(|_| names.is_empty()));
        let default = format!("{key}.{}", host.name);

        let name = names
            .first()
            .map_or_else(|| Some(default.clone()), |it| domain(it));
        match name.filter(|name| out.names.insert(name.clone())) {
            Some(name) if name != default => table[key] = name.into(),
            Some(_) => {}
            None => {
                let text = format!(
                    "The name of the service is invalid or taken, so set domain.{key} yourself."
                );
                out.note(host, format!("{module}.hosts"), text);
            }
        }
        if names.len() > 1 {
            let text = "A domain has one such service, which gets the first name. The import leaves the others out.";
            out.note(host, format!("{module}.hosts"), text);
        }
    }
}

/// The value of `room_creators`.
fn room_creators<'a>(out: &mut Conversion<'a>, host: &'a Host) -> &'static str {
    let Some(muc) = host.module("mod_muc") else {
        let text = "It was off. Each domain of Muster has a room service, so only administrators get the right to create rooms.";
        out.note(host, "mod_muc", text);
        return "admins";
    };

    let rules = ["access", "access_create"].map(|it| muc.get(it));
    if !rules.iter().all(|it| host.allows_local(it, "all")) {
        let text = "Not all local accounts could create rooms, so only administrators can. \
                    The alternative is room_creators = \"accounts\" with a rule (docs/rules.md).";
        out.note(host, "mod_muc.access_create", text);
        return "admins";
    }
    if rules.iter().all(|it| host.allows(it, "all", Users::Remote)) {
        let text = "Users of other servers could create rooms too. For that, set room_creators = \"anyone\".";
        out.note(host, "mod_muc.access_create", text);
    }
    if !host.allows_local(muc.get("access_persistent"), "all") {
        let text =
            "In Muster, each owner can make a room persistent, up to limits.persistent_rooms_max.";
        out.note(host, "mod_muc.access_persistent", text);
    }
    "accounts"
}
