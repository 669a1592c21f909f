//! `muster import ejabberd.yml --dry-run` prints settings that Muster accepts.

use std::os::unix::fs::PermissionsExt;

use super::*;

/// The configuration of a company's app. Each secret begins with `s3cret`.
const APP: &str = r#"
define_macro:
  MAIN: app.example
  BOSS: "boss@@MAIN@"
  PASSWORD: s3cret-macro
define_keyword: {ROOMS: groups}
hosts: [MAIN, staff.example, guest.example]
certfiles: [/etc/old/privkey.pem, /etc/old/chain.pem]
trusted_proxies: [10.0.0.0/24]
auth_method: [jwt, sql]
jwt_key: /etc/old/jwt.key
jwt_jid_field: sub
sql_type: mysql
sql_server: db.example
sql_password: PASSWORD
captcha_cmd: /bin/captcha --key s3cret-captcha
s2s_access: s2s
host_config:
  guest.example: {auth_method: anonymous}
  staff.example:
    auth_method: [ldap, external]
    ldap_servers: [ldap.example]
    ldap_encrypt: tls
    ldap_base: "dc=staff,dc=example"
    ldap_rootdn: "cn=chat,dc=staff,dc=example"
    ldap_password: s3cret-ldap
    ldap_filter: "(memberOf=cn=chat,dc=staff,dc=example)"
    ldap_uids: {mail: "%u@staff.example"}
append_host_config:
  staff.example:
    acl: {admin: {user: chief@staff.example}}
    modules: {mod_company_audit: {token: s3cret-audit}}
include_config_file:
  /etc/old/modules.yml: {disallow: [listen]}
listen:
  - {port: 5222, ip: "::", module: ejabberd_c2s, starttls_required: true, access: c2s, shaper: c2s, max_stanza_size: 65536}
  - {port: 5269, module: ejabberd_s2s_in}
  - port: 5443
    module: ejabberd_http
    tls: true
    request_handlers: {/ws: ejabberd_http_ws, /bosh: mod_bosh, /api: mod_http_api, /upload: mod_http_upload}
  - port: 5347
    ip: 127.0.0.1
    module: ejabberd_service
    hosts: {bots.app.example: {password: s3cret-bots}}
  - {port: 1883, module: mod_mqtt}
acl:
  admin: {user: [BOSS]}
  local: {user_regexp: ""}
  spammers: {server: [spam.example]}
access_rules:
  local: {allow: local}
  c2s: {deny: blocked, allow: all}
  configure: {allow: admin}
  s2s: [{deny: spammers}, allow]
shaper: {normal: {rate: 3000, burst_size: 20000}}
shaper_rules:
  max_user_sessions: 10
  max_user_offline_messages: {5000: admin, 100: all}
  c2s: {none: admin, normal: all}
"#;
const MODULES: &str = r#"
listen: [{port: 9, module: ejabberd_c2s}]
modules:
  mod_muc:
    hosts: ["@ROOMS@.@HOST@"]
    access_create: configure
    default_room_options: {persistent: true, public: false, allow_subscription: true, logging: true}
  mod_mam: {default: always}
  mod_push: {include_sender: true, include_body: true}
  mod_http_upload: {max_size: 5000000, external_secret: s3cret-upload}
  mod_offline:
  mod_register: {}
  mod_stun_disco:
    secret: s3cret-turn
    services: [{host: turn.example, type: turns, port: 443}]
"#;

/// The printed text, and the settings in it. Muster's parser must accept them.
fn convert(scene: &Scene, old: &Path) -> (String, Value) {
    let printed = scene.says(&["import", text(old), "--dry-run"], "");
    let json = scene.says(&["import", text(old), "--dry-run", "--json"], "");
    assert!(!(printed.clone() + &json).contains("s3cret"), "{printed}");

    let json: Value = serde_json::from_str(&json).unwrap();
    for name in json["files"].as_object().unwrap().keys() {
        let file = scene.file(name, &"x".repeat(32));
        std::fs::set_permissions(file, std::fs::Permissions::from_mode(0o600)).unwrap();
    }
    if let Err(error) = Config::load_despite_certificates(&scene.file("new.toml", &printed)) {
        panic!("{error}\n{printed}");
    }
    assert_eq!(toml::from_str::<Value>(&printed).unwrap(), json["settings"]);
    (printed, json["settings"].clone())
}

fn settings_of(old: &str) -> (String, Value) {
    let scene = Scene::new("");
    let old = format!("hosts: [a.example, b.example]\n{old}");
    convert(&scene, &scene.file("ejabberd.yml", &old))
}

#[test]
fn the_configuration_of_an_app_becomes_settings_and_a_list_of_differences() {
    let scene = Scene::new("");
    scene.file("modules.yml", MODULES);
    let (printed, settings) = convert(&scene, &scene.file("ejabberd.yml", APP));

    for (path, wanted) in [
        ("/admin/admins", json!(["boss@app.example"])),
        ("/domain/0/conference", json!("groups.app.example")),
        ("/domain/0/room_creators", json!("admins")),
        ("/domain/0/registration", json!(true)),
        ("/domain/0/accounts/jwt/local_accounts", json!(true)),
        ("/domain/0/accounts/jwt/name_claim", json!("sub")),
        ("/domain/1/admins", json!(["chief@staff.example"])),
        (
            "/domain/1/accounts/ldap/urls",
            json!(["ldaps://ldap.example"]),
        ),
        (
            "/domain/1/accounts/ldap/name_suffix",
            json!("@staff.example"),
        ),
        ("/domain/2/anonymous_only", json!(true)),
        ("/listener/0/address", json!("[::]:5222")),
        ("/listener/2/serves", json!(["websocket", "bosh", "upload"])),
        ("/listener/2/websocket_paths", json!(["/ws"])),
        ("/listener/2/bosh_paths", json!(["/bosh"])),
        ("/listener/2/proxies", json!(["10.0.0.0/24"])),
        ("/component/0/name", json!("bots.app.example")),
        ("/tls/key", json!("/etc/old/privkey.pem")),
        ("/rooms/allow_subscription", json!(true)),
        ("/rooms/public", json!(false)),
        ("/rooms/moderated", json!(false)),
        ("/archive/accounts", json!("always")),
        ("/upload/file_bytes_max", json!(5_000_000)),
        ("/calls/servers", json!(["turns:turn.example:443"])),
        ("/federation/deny", json!(["spam.example"])),
        ("/limits/stanza_bytes_max", json!(65_536)),
        ("/limits/resources_max", json!(10)),
        ("/limits/offline_messages_max", json!(100)),
        ("/limits/sent_bytes_per_minute_max", json!(180_000)),
    ] {
        assert_eq!(settings.pointer(path), Some(&wanted), "{path}\n{printed}");
    }
    assert_eq!(settings["listener"].as_array().unwrap().len(), 4);
    for line in [
        "mod_company_audit (staff.example): This is no module of ejabberd",
        "auth_method external (staff.example): ",
        "listener 1883 (mod_mqtt): ",
        "listener 5443 (ejabberd_http) /api (mod_http_api): ",
        "captcha_cmd: ",
        "mod_muc.default_room_options.logging: ",
        "mod_push.include_sender: ",
        "mysql://ejabberd@db.example/ejabberd",
    ] {
        assert!(printed.contains(line), "{line}\n{printed}");
    }
}

#[test]
fn no_setting_is_more_open_than_the_old_server() {
    let client = "listen: [{port: 5222, module: ejabberd_c2s, access: rule}]";
    let web = "listen: [{port: 5222, module: ejabberd_c2s, access: rule}, \
               {port: 443, module: ejabberd_http, tls: true, request_handlers: {/ws: ejabberd_http_ws}}]";
    let server = "listen: [{port: 5269, module: ejabberd_s2s_in}]\ns2s_access: rule";
    let rooms = "modules: {mod_muc: {access_create: rule}}";
    let register = |options: &str| format!("modules: {{mod_register: {{{options}}}}}");
    for (old, rule, path, open) in [
        (
            web,
            "{deny: {user: eve}, allow: all}",
            "/listener/1/kind",
            json!("http"),
        ),
        (
            client,
            "{deny: {user: eve}, allow: all}",
            "/listener/0/kind",
            json!("client"),
        ),
        (
            client,
            "{allow: {ip: 10.0.0.0/8}}",
            "/listener/0/kind",
            json!("client"),
        ),
        (
            server,
            "{allow: {server: friend.example}}",
            "/federation/dns",
            json!(true),
        ),
        (
            server,
            "{deny: {server_glob: '*.ru'}, allow: all}",
            "/federation/dns",
            json!(true),
        ),
        (server, "[deny, allow]", "/federation/dns", json!(true)),
        (
            "listen: [{port: 5269, module: ejabberd_s2s_in}]\nmodules: {mod_muc: {access: rule}}",
            "{allow: {user_regexp: ''}}",
            "/federation/dns",
            json!(true),
        ),
        (
            rooms,
            "{allow: {server: a.example}}",
            "/domain/0/room_creators",
            json!("accounts"),
        ),
        (
            rooms,
            "{deny: {user_regexp: '^guest'}, allow: all}",
            "/domain/0/room_creators",
            json!("accounts"),
        ),
        (
            &register("ip_access: rule"),
            "{allow: {ip: 127.0.0.1/8}}",
            "/domain/0/registration",
            json!(true),
        ),
        (
            &register("access: rule"),
            "{deny: {user: root}, allow: all}",
            "/domain/0/registration",
            json!(true),
        ),
    ] {
        let with = |rule| settings_of(&format!("{old}\naccess_rules: {{rule: {rule}}}")).1;
        assert_eq!(with("[allow]").pointer(path), Some(&open), "{old}");
        assert_ne!(with(rule).pointer(path), Some(&open), "{old} {rule}");
        assert!(old != web || with(rule).get("listener").is_none());
    }

    let (printed, settings) = settings_of(
        "acl: {admin: {user: [ann@a.example, eve@a.example, far@other.example]}}\n\
         access_rules: {configure: {deny: {user: eve}, allow: admin}}\n\
         listen: [{port: 5280, module: ejabberd_http, request_handlers: {/ws: ejabberd_http_ws}}]\n\
         modules: {mod_muc: {}, mod_mam: {default: always}, mod_register: {captcha_protected: true}}\n\
         host_config: {b.example: {modules: {mod_muc: {default_room_options: {public: false}}}}}",
    );
    assert_eq!(
        settings["admin"]["admins"],
        json!(["ann@a.example"]),
        "{printed}"
    );
    assert_eq!(settings["listener"][0]["address"], "127.0.0.1:5280");
    assert_eq!(settings["domain"][0]["registration"], false);
    assert_eq!(settings["rooms"]["public"], false);
    assert_eq!(settings["archive"]["accounts"], "never");
}

#[test]
fn each_restriction_of_the_room_service_is_listed() {
    for (rule, is_listed) in [
        ("[allow]", false),
        ("{allow: {user_regexp: ''}}", true),
        ("{deny: {server: b.example}, allow: all}", true),
    ] {
        let modules = "modules: {mod_muc: {access: rule}}";
        let old = format!("{modules}\naccess_rules: {{rule: {rule}}}");
        let (printed, _) = settings_of(&old);
        assert_eq!(
            printed.contains("- mod_muc.access: "),
            is_listed,
            "{printed}"
        );
    }
}

#[test]
fn the_settings_archive_the_same_chats_and_keep_the_archives_of_rooms() {
    let only_chats = |word: &str| json!({"default": "always", "accounts": word});
    for (old, wanted) in [
        ("modules: {mod_muc: {}, mod_mam: {}}", only_chats("never")),
        ("modules: {mod_mam: {default: never}}", only_chats("never")),
        (
            "host_config: {b.example: {modules: {mod_mam: {default: always}}}}",
            only_chats("never"),
        ),
        (
            "modules: {mod_mam: {default: roster}}",
            only_chats("roster"),
        ),
        (
            "modules: {mod_mam: {default: always}}",
            only_chats("always"),
        ),
        ("modules: {mod_muc: {}}", json!({"default": "never"})),
    ] {
        assert_eq!(settings_of(old).1["archive"], wanted, "{old}");
    }
}

#[test]
fn the_older_form_of_access_rules_applies() {
    let (_, settings) = settings_of(
        "acl: {admin: {user: [ann: a.example]}, boss: {user: [bob: a.example]}}\n\
         access: {configure: {admin: deny, boss: allow}, max_user_sessions: {all: 3}}",
    );
    assert_eq!(settings["admin"]["admins"], json!(["bob@a.example"]));
    assert_eq!(settings["limits"]["resources_max"], 3);
}

#[test]
fn a_file_from_windows_gives_the_same_settings() {
    let scene = Scene::new("");
    scene.file("modules.yml", &MODULES.replace('\n', "\r\n"));
    let old = scene.file("ejabberd.yml", APP);
    let wanted = convert(&scene, &old);

    let saved = format!("\u{feff}{}", APP.replace('\n', "\r\n"));
    let utf16 = Vec::from_iter(saved.encode_utf16().flat_map(u16::to_le_bytes));
    for bytes in [saved.into_bytes(), utf16] {
        std::fs::write(&old, bytes).unwrap();
        assert_eq!(convert(&scene, &old), wanted);
    }
}

#[test]
fn a_broken_file_is_refused_without_its_secrets() {
    let scene = Scene::new("");
    for (old, reason) in [
        ("hosts: [a.example]\nsql_password: *s3cret", "line 2"),
        (
            "hosts: [a.example]\nsql_password: \"s3cret",
            "not valid YAML",
        ),
        ("sql_password: s3cret", "The option hosts"),
        ("hosts: A\ndefine_macro: {A: [A, A]}", "contains itself"),
        (
            "hosts: [a.example]\ninclude_config_file: ejabberd.yml",
            "includes itself",
        ),
        (
            "hosts: [a.example]\ninclude_config_file: absent.yml",
            "absent.yml",
        ),
    ] {
        let file = scene.file("ejabberd.yml", old);
        let (code, error) = scene.refuses(&["import", text(&file), "--dry-run"], "");
        assert!(
            code == 65 && error.contains(reason) && !error.contains("s3cret"),
            "{error}"
        );
    }

    let (code, error) = scene.refuses(&["import", "ejabberd.yml"], "");
    assert!(code == 64 && error.contains("--dry-run"), "{error}");
}
