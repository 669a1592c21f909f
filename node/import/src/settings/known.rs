//! ejabberd's modules and options, and the lines for those that no setting reproduces.

use super::host::Host;
use super::yaml::Yaml;
use super::{Conversion, shown};

const NO_EQUIVALENT: &str = "Muster has no equivalent.";
const API: &str = "Muster has its own API, with other requests and with tokens (docs/api.md).";

/// The top-level options that are converted, or that only tune the old server. `*` stands for any text.
const OPTIONS: &str = "hosts listen modules acl access_rules shaper shaper_rules certfiles auth_method anonymous_protocol \
    anonymous_access ldap_servers ldap_backups ldap_port ldap_encrypt ldap_rootdn ldap_password ldap_base ldap_uids \
    ldap_filter ldap_dn_filter ldap_tls_cacertfile ldap_tls_verify jwt_* extauth_* s2s_access s2s_use_starttls trusted_proxies \
    websocket_origin registration_timeout sql_* new_sql_schema update_sql_schema* default_db default_ram_db *_db_type \
    *cache* *queue_type queue_dir max_fsm_queue oom_* redis_* loglevel log_* net_ticktime rpc_timeout auth_password_format \
    auth_scram_hash auth_stored_password_types allow_contrib_modules";
/// The options of any module that only tune the old server.
const TUNING: &str = "db_type ram_db_type *cache* queue_type iqdisc";

/// The options for which Muster has another way.
const OTHER_WAYS: [(&str, &str); 13] = [
    ("api_permissions oauth_* commands*", API),
    (
        "acme",
        "Muster orders certificates with [acme] (docs/certificates.md).",
    ),
    (
        "*_ciphers *_protocol_options *_dhfile *_tls_compression",
        "Muster chooses the ciphers, and accepts TLS from tls.version_min on.",
    ),
    (
        "ca_file *_cafile",
        "See federation.ca for servers, and tls.client_ca for clients.",
    ),
    ("mod_disco.server_info", "Set contacts in [[domain]]."),
    (
        "mod_ping.* websocket_ping_interval websocket_timeout",
        "Muster pings a client after limits.idle_seconds_max.",
    ),
    ("negotiation_timeout", "See limits.login_seconds_max."),
    (
        "mod_muc.max_user_conferences",
        "See limits.directed_presence_max.",
    ),
    (
        "mod_muc.access_admin",
        "Muster has no separate administrators of rooms (docs/security.md).",
    ),
    (
        "mod_http_upload_quota.access_*",
        "Muster has one quota for all accounts: upload.account_bytes_max.",
    ),
    (
        "mod_register.password_strength",
        "See password_chars_min in [[domain]].",
    ),
    (
        "mod_stream_mgmt.max_ack_queue",
        "See limits.resume_queue_max.",
    ),
    (
        "cluster_*",
        "Nodes join with `muster join` (docs/cluster.md).",
    ),
];

/// The modules whose function Muster has, each with its options that are converted or need no setting.
const BUILT_IN: [(&str, &str); 12] = [
    (
        "mod_adhoc mod_auth_fast mod_avatar mod_blocking mod_bosh mod_http_bind mod_caps mod_carboncopy mod_client_state \
         mod_configure mod_disco mod_host_meta mod_last mod_ping mod_private mod_push_keepalive mod_s2s_bidi \
         mod_s2s_dialback mod_scram_upgrade mod_shared_roster mod_time mod_vcard_xupdate mod_version mod_muc_occupantid",
        "",
    ),
    (
        "mod_http_upload",
        "host hosts access max_size put_url docroot secret_length jid_in_url file_mode dir_mode custom_headers",
    ),
    ("mod_http_upload_quota", "max_days"),
    (
        "mod_mam",
        "default compress_xml assume_mam_usage user_mucsub_from_muc_archive",
    ),
    (
        "mod_muc",
        "host hosts access access_create access_persistent history_size max_users default_room_options preload_rooms hibernation_timeout",
    ),
    ("mod_offline", "access_max_user_messages"),
    (
        "mod_pubsub",
        "host hosts plugins nodetree ignore_pep_from_offline",
    ),
    ("mod_push", "include_sender include_body"),
    (
        "mod_register",
        "access ip_access captcha_protected redirect_url allow_modules",
    ),
    ("mod_roster", "versioning store_current_id"),
    (
        "mod_stream_mgmt mod_vcard",
        "resume_timeout resend_on_timeout search",
    ),
    ("mod_stun_disco", "access secret services"),
];

/// The other modules of ejabberd.
const DIFFERENT: [(&str, &str); 12] = [
    (
        "mod_http_api mod_admin_extra mod_muc_admin mod_adhoc_api",
        API,
    ),
    (
        "mod_announce",
        "Administrators send announcements by commands (XEP-0133) or the API, and not to the resource announce.",
    ),
    (
        "mod_privacy",
        "Muster has no privacy lists. The import keeps the rules that block an address completely.",
    ),
    (
        "mod_fail2ban",
        "Muster delays failed logins by the settings limits.failures_*, and bans no address.",
    ),
    (
        "mod_antispam mod_block_strangers mod_muc_rtbl mod_pres_counter",
        "Use rules and block lists (docs/rules.md).",
    ),
    (
        "mod_privilege mod_delegation",
        "Set rights in the [[component]]. Without them, a component has no privileges.",
    ),
    (
        "mod_conversejs",
        "Muster has a web chat: add \"chat\" to serves of an HTTP listener (docs/web.md).",
    ),
    (
        "mod_invites mod_register_web",
        "Muster has invitations, with pages of its own (docs/accounts.md).",
    ),
    (
        "mod_vcard_ldap mod_shared_roster_ldap",
        "Muster synchronises profiles and groups with [domain.accounts.ldap] (docs/directory.md).",
    ),
    (
        "mod_metrics mod_stats mod_prometheus",
        "Muster serves metrics for Prometheus (docs/metrics.md).",
    ),
    (
        "mod_service_log mod_muc_log",
        "Use webhooks or a journal (docs/events.md).",
    ),
    (
        "mod_echo mod_http_fileserver mod_irc mod_jidprep mod_legacy_auth mod_matrix_gw mod_mix mod_mix_pam mod_mqtt \
         mod_mqtt_bridge mod_multicast mod_providers mod_proxy65 mod_pubsub_serverinfo mod_sic mod_sip",
        NO_EQUIVALENT,
    ),
];

/// Whether a list of names has this one. A name of the list can begin and end with `*`.
pub(super) fn has(names: &str, name: &str) -> bool {
    names.split_whitespace().any(|pattern| {
        let text = pattern.trim_matches('*');
        match (pattern.starts_with('*'), pattern.ends_with('*')) {
            (true, true) => name.contains(text),
            (true, false) => name.ends_with(text),
            (false, true) => name.starts_with(text),
            (false, false) => name == text,
        }
    })
}

fn look_up(table: &[(&str, &'static str)], name: &str) -> Option<&'static str> {
    table.iter().find(|it| has(it.0, name)).map(|it| it.1)
}

/// The line for a request handler of an HTTP listener.
pub(super) fn handler(module: &str) -> &'static str {
    match module {
        "ejabberd_web_admin" => {
            "Muster has a dashboard: add \"dashboard\" to serves of an HTTP listener (docs/dashboard.md)."
        }
        "ejabberd_acme" => OTHER_WAYS[1].1,
        "ejabberd_oauth" => API,
        "mod_host_meta" => "Each HTTP listener with WebSocket or BOSH serves this itself.",
        _ => look_up(&DIFFERENT, module).unwrap_or(NO_EQUIVALENT),
    }
}

/// Lists the members of `options` that `converted` does not name.
pub(super) fn list_options<'a>(
    out: &mut Conversion<'a>,
    host: &'a Host,
    prefix: &str,
    options: &Yaml,
    converted: &str,
) {
    // A text in the place of the options is no name.
    let maps = options.items().into_iter().filter(|it| it.text().is_none());
    for (name, _) in maps.flat_map(Yaml::pairs) {
        if !has(converted, name) && !has(TUNING, name) {
            let subject = format!("{prefix}{}", shown(name));
            let text = look_up(&OTHER_WAYS, &subject).unwrap_or(NO_EQUIVALENT);
            out.note(host, subject, text);
        }
    }
}

/// Lists the top-level options and the modules that the other parts have not converted.
pub(super) fn list_others(out: &mut Conversion<'_>) {
    for host in out.hosts {
        for name in host.options.0.keys().filter(|it| !has(OPTIONS, it)) {
            out.note(
                host,
                shown(name),
                look_up(&OTHER_WAYS, name).unwrap_or(NO_EQUIVALENT),
            );
        }

        for (name, options) in host.get("modules").pairs() {
            if let Some(converted) = look_up(&BUILT_IN, name) {
                list_options(out, host, &format!("{name}."), options, converted);
            } else {
                let custom = "This is no module of ejabberd itself, and Muster runs no modules. \
                              Rules, filters, webhooks or a component can do its work (docs/rules.md, docs/events.md).";
                out.note(
                    host,
                    shown(name),
                    look_up(&DIFFERENT, name).unwrap_or(custom),
                );
            }
        }
    }
}
