//! The ways into a domain: `auth_method` and `mod_register`.

use serde_json::{Value, json};

use super::host::{Host, Users, domain};
use super::yaml::Yaml;
use super::{Conversion, plain, shown};

/// The methods whose passwords the import brings.
const STORED: [&str; 4] = ["internal", "mnesia", "sql", "odbc"];
/// Muster's default of `limits.registrations_per_address_max`.
const REGISTRATIONS_PER_DAY: u64 = 20;

pub(super) fn convert<'a>(out: &mut Conversion<'a>, host: &'a Host, table: &mut Value) {
    let methods = host.get("auth_method").texts();
    let has_passwords = methods.is_empty() || methods.iter().any(|it| STORED.contains(it));
    for method in &methods {
        let subject = format!("auth_method {}", shown(method));
        match *method {
            "ldap" => match ldap(out, host) {
                Ok(settings) => table["accounts"]["ldap"] = settings,
                Err(text) => out.note(
                    host,
                    subject,
                    format!("{text} So write [domain.accounts.ldap] yourself (docs/directory.md)."),
                ),
            },
            "jwt" => table["accounts"]["jwt"] = jwt(out, host, has_passwords),
            "anonymous" => anonymous(out, host, methods.len() == 1, table),
            _ if STORED.contains(method) => {}
            _ => {
                let text = "Muster runs no program or module for logins. Offer the check as a web service, \
                            and set [domain.accounts.http] (docs/account-services.md).";
                out.note(host, subject, text);
            }
        }
    }

    if let Some(options) = host.module("mod_register").filter(|_| has_passwords) {
        table["registration"] = is_open(out, host, options).into();
    }
}

fn anonymous<'a>(out: &mut Conversion<'a>, host: &'a Host, is_only: bool, table: &mut Value) {
    let access = host.get("anonymous_access");
    if host.get("anonymous_protocol").text() == Some("login_anon") {
        let text = "Muster's guests use SASL ANONYMOUS, and cannot choose a name. For them, set anonymous = true.";
        out.note(host, "anonymous_protocol", text);
    } else if access.is_set() && !host.allows(access, "none", host.users()) {
        let text = "Muster cannot limit who is a guest, so guests are off. To allow all, set anonymous = true.";
        out.note(host, "anonymous_access", text);
    } else {
        table[if is_only {
            "anonymous_only"
        } else {
            "anonymous"
        }] = true.into();
    }
}

fn jwt<'a>(out: &mut Conversion<'a>, host: &'a Host, has_passwords: bool) -> Value {
    let content = "a copy of the file that jwt_key names. If it has only a public key, \
                   replace secret_file by public_key_file.";
    let mut table =
        json!({ "secret_file": out.file(format!("{}.jwt.secret", host.name), content) });
    if let Some(claim) = host.get("jwt_jid_field").text().and_then(plain) {
        table["name_claim"] = claim.into();
    }

    if has_passwords {
        let results = host.results(host.get("jwt_auth_only_rule"), host.users());
        let has_token_only_users = results.contains(&Some("allow"));
        table["local_accounts"] = (!has_token_only_users).into();
        if has_token_only_users {
            let text = "Muster cannot refuse the passwords of some users. An account that has a password refuses tokens \
                        until you link it, or set local_accounts = true.";
            out.note(host, "jwt_auth_only_rule", text);
        }
    }
    table
}

/// The table `[domain.accounts.ldap]`, or the reason against it.
fn ldap<'a>(out: &mut Conversion<'a>, host: &'a Host) -> Result<Value, &'static str> {
    let text = |option| host.get(option).text().filter(|it| !it.is_empty());
    let base = text("ldap_base").filter(|it| it.contains('='));
    let base = base.ok_or("ldap_base names no entry.")?;
    let filter = text("ldap_filter").unwrap_or("(objectClass=*)");
    if host.get("ldap_dn_filter").is_set() || filter.contains('%') || !filter.starts_with('(') {
        return Err("Muster has no ldap_dn_filter, and no placeholders in a filter.");
    }

    let uids = host.get("ldap_uids").pairs();
    let (attribute, pattern) = uids.first().copied().unwrap_or(("uid", &Yaml::Null));
    let suffix = pattern.text().unwrap_or("%u").strip_prefix("%u");
    let suffix = suffix.ok_or("The pattern in ldap_uids does not begin with %u.")?;
    let attribute = plain(attribute).ok_or("ldap_uids names no attribute.")?;
    if uids.len() > 1 {
        out.note(
            host,
            "ldap_uids",
            "Muster takes the name of a user only from the first attribute.",
        );
    }

    let is_encrypted = matches!(text("ldap_encrypt"), Some("tls" | "starttls"));
    let scheme = if text("ldap_encrypt") == Some("tls") {
        "ldaps"
    } else {
        "ldap"
    };
    let port = host
        .get("ldap_port")
        .number()
        .map(|it| format!(":{it}"))
        .unwrap_or_default();
    let mut servers = host.get("ldap_servers").texts();
    servers.extend(servers.is_empty().then_some("localhost"));
    servers.extend(host.get("ldap_backups").texts());
    let mut urls = Vec::new();
    for server in servers.into_iter().take(8) {
        let server = domain(server).ok_or("ldap_servers has an invalid name.")?;
        let url = format!("{scheme}://{server}{port}");
        urls.extend((!urls.contains(&url)).then_some(url));
    }

    let mut table = json!({
        "urls": urls,
        "base": base,
        "user_filter": format!("(&({attribute}=*){filter})"),
        "name_attribute": attribute,
        "plaintext": !is_encrypted,
    });
    if attribute.eq_ignore_ascii_case("sAMAccountName")
        || attribute.eq_ignore_ascii_case("userPrincipalName")
    {
        table["preset"] = "active-directory".into();
    }
    if !suffix.is_empty() {
        table["name_suffix"] = suffix.replace("%d", &host.name).into();
    }
    if let Some(name) = text("ldap_rootdn") {
        table["bind_dn"] = name.into();
        table["password_file"] = out.file(
            format!("{}.ldap.password", host.name),
            "the value of ldap_password.",
        );
    }
    if let Some(file) = text("ldap_tls_cacertfile")
        .and_then(plain)
        .filter(|_| is_encrypted)
    {
        table["ca_file"] = file.into();
    }
    if is_encrypted {
        out.note(
            host,
            "ldap_encrypt",
            "Muster always verifies the certificate of the directory.",
        );
    }
    Ok(table)
}

/// Whether anybody could register an account without a further check.
fn is_open<'a>(out: &mut Conversion<'a>, host: &'a Host, options: &Yaml) -> bool {
    let modules = options.get("allow_modules").texts();
    let is_allowed = modules.is_empty()
        || modules
            .iter()
            .any(|it| ["all", "mod_register"].contains(it));
    let restrictions = [
        (
            "access",
            !host.allows(options.get("access"), "all", host.users()),
        ),
        (
            "ip_access",
            !host.allows(options.get("ip_access"), "all", Users::Remote),
        ),
        (
            "captcha_protected",
            options.get("captcha_protected").is_on(),
        ),
        (
            "redirect_url",
            options
                .get("redirect_url")
                .text()
                .is_some_and(|it| !it.is_empty()),
        ),
        ("allow_modules", !is_allowed),
    ];
    let mut is_open = true;
    for (option, _) in restrictions.into_iter().filter(|it| it.1) {
        let text = "Muster cannot limit registration in this way, so registration is off. Use invitations or the API.";
        out.note(host, format!("mod_register.{option}"), text);
        is_open = false;
    }

    let per_day = host
        .get("registration_timeout")
        .seconds()
        .map(|it| (86_400 / it).max(1));
    let per_day = per_day.filter(|it| is_open && *it < REGISTRATIONS_PER_DAY);
    out.limit("limits", "registrations_per_address_max", per_day);
    is_open
}
