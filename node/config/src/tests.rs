use super::*;

const LEAST: &str = "[[domain]]\nname = \"Example.org\"\n[[listener]]\nkind = \"client\"\naddress = \"127.0.0.1:5221\"\ntls = \"none\"\n";

fn parse(text: &str, environment: &[(&str, &str)]) -> Result<Config, ConfigError> {
    let environment: Vec<_> = environment
        .iter()
        .map(|(k, v)| ((*k).to_owned(), (*v).to_owned()))
        .collect();
    Config::parse(Path::new("/etc/muster/muster.toml"), text, &environment)
}

#[test]
fn a_short_file_is_enough() {
    let config = parse(LEAST, &[]).unwrap();
    assert_eq!(config.options.domains.first().unwrap().name, "example.org");
    assert_eq!(
        config.options.domains.first().unwrap().password_chars_min,
        8
    );
    assert_eq!(
        config.options.domains.first().unwrap().conference,
        "conference.example.org"
    );
    assert_eq!(
        config.node,
        Node {
            id: host_name(),
            ..Node::default()
        }
    );
}

#[test]
fn a_jwt_opens_no_local_accounts_beside_an_account_service() {
    let jwt =
        "[domain.accounts.jwt]\njwks_url = 'https://app.example.org/keys'\nlocal_accounts = true\n";
    let http = "[domain.accounts.http]\nurl = 'https://app.example.org'\n";

    assert!(parse(&format!("{LEAST}{jwt}"), &[]).is_ok());
    let error = parse(&format!("{LEAST}{jwt}{http}"), &[]).unwrap_err();
    assert!(error.to_string().contains("local_accounts"), "{error}");
}

#[test]
fn an_exempt_account_has_a_normal_and_reserved_address() {
    let exempt = |name: &str| {
        parse(
            &format!("{LEAST}[limits]\nexempt_accounts = [\"{name}\"]\n"),
            &[],
        )
    };
    assert!(
        exempt("bot@example.org")
            .unwrap()
            .options
            .is_reserved(&"bot@example.org".parse().unwrap())
    );
    assert!(exempt("example.org").is_err() && exempt("Bot@example.org").is_err());
}

#[test]
fn only_an_internal_address_or_an_exception_frees_a_peer_from_its_certificate() {
    for (general, peer, expected) in [
        ("", "", false),
        ("", "address = 'xmpp.b.example:5269'", false),
        ("", "address = '9.9.9.9:5269'", false),
        ("", "address = '10.0.0.7:5269'", true),
        ("", "address = '[::1]:5269'", true),
        ("", "address = 'localhost:5269'", true),
        (
            "",
            "address = '10.0.0.7:5269'\ncertificates = 'verified'",
            false,
        ),
        ("", "certificates = 'wanted'", true),
        (
            "certificates = 'required'",
            "address = '10.0.0.7:5269'",
            false,
        ),
    ] {
        let federation = toml::from_str(&format!("dns = true\n{general}")).unwrap();
        let entry = toml::from_str(&format!("name = 'b.example'\n{peer}")).unwrap();
        let rules = peers::rules(&federation, &[entry]);

        assert_eq!(rules.sends_unverified("b.example"), expected, "{peer}");
        assert!(!rules.sends_unverified("c.example"));
    }
}

#[test]
fn a_list_of_networks_accepts_a_single_address() {
    let config = parse(
        &format!("{LEAST}[limits]\nshared_networks = [\"192.0.2.1\"]\n"),
        &[],
    )
    .unwrap();
    assert_eq!(
        config.options.limits.shared_networks,
        ["192.0.2.1/32".parse().unwrap()]
    );
}

#[test]
fn all_errors_are_reported_together_each_with_its_line_and_a_fix() {
    let text = "[node]\nid = \"A B\"\nwieght = 2\nweight = \"x\"\n\n[[listener]]\nkind = \"client\"\n\
                address = \"0.0.0.0:5222\"\ntls = \"none\"\n[limits]\nstanza_bytes_max = 10\n[nodes]\n";
    let errors = parse(text, &[]).unwrap_err().issues;
    let found: Vec<_> = errors
        .iter()
        .map(|issue| issue.location.rsplit(':').next().unwrap().to_owned())
        .collect();
    assert_eq!(found, ["2", "3", "4", "9", "11", "12"], "{errors:#?}");
    assert!(errors.iter().all(|issue| !issue.fix.is_empty()));
    assert!(errors[1].message.contains("no such key"), "{errors:#?}");
}

#[test]
fn a_journal_in_files_needs_a_directory_that_all_nodes_share() {
    for (kind, upload, is_refused) in [
        ("sqlite", "off", false),
        ("postgres", "directory", false),
        ("postgres", "s3", true),
        ("redis", "off", true),
    ] {
        let text = format!(
            "[storage]\nkind = '{kind}'\n[upload]\nstore = '{upload}'\n[[webhook]]\nurl = 'files:'\njournal = true"
        );
        let errors = format!("{:?}", parse(&text, &[]).unwrap_err().issues);
        assert_eq!(
            errors.contains("that all nodes share"),
            is_refused,
            "{errors}"
        );
    }
}

#[test]
fn a_bucket_needs_either_a_key_or_a_role() {
    let parse = |keys: &str| {
        let upload = "store = 's3'\nurl = 'https://f.example'\nbucket_url = 'https://b.example'";
        let text = format!("[[domain]]\nname = 'capulet.lit'\n[upload]\n{upload}\n{keys}");
        parse(&text, &[]).map_err(|errors| format!("{:?}", errors.issues))
    };

    let config = parse("role = 'web-identity'").unwrap();
    assert_eq!(config.upload.role, Some(crate::BucketRole::WebIdentity));
    for (keys, expected) in [
        ("", "or set upload.role"),
        ("role = 'instance'\naccess_key = 'a'", "conflicts with"),
        ("role = 'arn:aws:iam::1:role/chat'", "web-identity"),
    ] {
        let errors = parse(keys).unwrap_err();
        assert!(errors.contains(expected), "{errors}");
    }
}

#[test]
fn a_journal_in_a_bucket_needs_the_access_key_of_uploads() {
    for (upload, is_refused) in [("off", true), ("directory", true), ("s3", false)] {
        let text = format!(
            "[upload]\nstore = '{upload}'\n[[webhook]]\nurl = 's3:https://b.example'\njournal = true"
        );
        let errors = format!("{:?}", parse(&text, &[]).unwrap_err().issues);
        assert_eq!(
            errors.contains("access key of the bucket of uploads"),
            is_refused,
            "{errors}"
        );
    }
}

#[test]
fn the_name_of_a_webhook_fits_into_the_keys_of_the_store() {
    for (bytes, is_refused) in [(1_023, false), (1_024, true)] {
        let text = format!("[[webhook]]\nname = '{}'", "n".repeat(bytes));
        let errors = format!("{:?}", parse(&text, &[]).unwrap_err().issues);
        assert_eq!(errors.contains("too long"), is_refused, "{errors}");
    }
}

#[test]
fn the_number_of_partitions_has_bounds() {
    for section in ["peer", "component"] {
        let is_refused = |count: u8| {
            let text =
                format!("{LEAST}[[{section}]]\nname = 'push.example'\npartitions = {count}\n");
            parse(&text, &[])
                .is_err_and(|error| error.issues.iter().any(|it| it.message.contains("1 to 32")))
        };
        assert_eq!([0, 1, 32, 33].map(is_refused), [true, false, false, true]);
    }
}

#[test]
fn text_that_is_not_toml_is_refused_with_its_line() {
    let errors = parse("[node]\nid = muster\nweight = = 2\n", &[])
        .unwrap_err()
        .issues;
    assert!(errors[0].location.ends_with("muster.toml:2"), "{errors:#?}");
    assert!(
        errors.iter().any(|issue| issue.location.ends_with(":3")),
        "{errors:#?}"
    );
}

#[test]
fn the_environment_overrides_the_file() {
    let config = parse(
        LEAST,
        &[
            ("MUSTER_NODE__ID", "muster-7"),
            ("MUSTER_NODE__WEIGHT", "300"),
            ("MUSTER_NODE__ROLES", "[\"edge\"]"),
            ("MUSTER_LISTENER__0__ADDRESS", "127.0.0.1:6221"),
            ("MUSTER_SERVICE_HOST", "10.0.0.1"),
        ],
    )
    .unwrap();
    assert_eq!(config.node.id, "muster-7");
    assert_eq!(config.node.weight, 300);
    assert_eq!(config.node.roles, [Role::Edge]);
    assert_eq!(config.listeners[0].address.port(), 6221);
}

#[test]
fn a_zone_that_the_environment_leaves_empty_is_the_default_one() {
    let config = parse(LEAST, &[("MUSTER_NODE__ZONE", "")]).unwrap();
    assert_eq!(config.node.zone, "default");
}

#[test]
fn a_bad_variable_is_named() {
    let errors = parse(
        LEAST,
        &[
            ("MUSTER_NODE__WEIGHT", "many"),
            ("MUSTER_NODE__COLOUR", "red"),
        ],
    )
    .unwrap_err()
    .issues;
    let places: Vec<_> = errors.iter().map(|issue| issue.location.as_str()).collect();
    assert!(
        places.contains(&"environment variable MUSTER_NODE__WEIGHT"),
        "{errors:#?}"
    );
    assert!(
        places.contains(&"environment variable MUSTER_NODE__COLOUR"),
        "{errors:#?}"
    );
}

#[test]
fn a_listener_without_tls_is_refused_off_loopback_and_for_servers_anywhere() {
    let text = LEAST.replace("127.0.0.1:5221", "192.0.2.1:5221")
        + "[[listener]]\nkind = \"server\"\naddress = \"127.0.0.1:5269\"\ntls = \"none\"\n";
    let errors = parse(&text, &[]).unwrap_err().to_string();
    assert!(errors.contains("muster.toml:6: listener.0.tls"), "{errors}");
    assert!(
        errors.contains("listener.1.tls: server connections require TLS"),
        "{errors}"
    );
}

#[test]
fn a_secret_that_everybody_can_read_is_refused() {
    use std::os::unix::fs::PermissionsExt;
    let directory = tempfile::tempdir().unwrap();
    let secret = directory.path().join("secret");
    std::fs::write(&secret, "0123456789abcdef").unwrap();
    let text = format!("{LEAST}[auth]\nsecret_file = {secret:?}\n");
    std::fs::set_permissions(&secret, std::fs::Permissions::from_mode(0o644)).unwrap();
    assert!(
        parse(&text, &[])
            .unwrap_err()
            .to_string()
            .contains("chmod 600")
    );
    std::fs::set_permissions(&secret, std::fs::Permissions::from_mode(0o640)).unwrap();
    parse(&text, &[]).unwrap();
}

#[test]
fn only_http_and_upload_listeners_have_threads_and_a_connection_limit() {
    let http = format!("{LEAST}[[listener]]\nkind = \"http\"\naddress = \"127.0.0.1:5280\"\n");
    let limits = |more: &str| {
        let config = parse(&format!("{http}{more}"), &[]).ok()?;
        Some((
            config.listeners[1].connection_limit(),
            config.listeners[1].threads,
        ))
    };
    assert_eq!(limits(""), Some((1_024, 1)));
    assert_eq!(
        limits("connections_max = 5000\nthreads = 4\n"),
        Some((5_000, 4))
    );
    assert_eq!(
        [limits("threads = 0\n"), limits("connections_max = 0\n")],
        [None, None]
    );
    assert!(parse(&format!("{LEAST}threads = 2\n"), &[]).is_err());
}

/// The reference: every line `key = value` and `# key = value`, by section.
fn reference() -> (toml::Table, toml::Table) {
    let text =
        std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("../../muster.toml"))
            .unwrap();
    let key = |line: &str| {
        line.starts_with("[domain.")
            || line.starts_with("[[") && line.ends_with("]]")
            || line
                .split_once(" = ")
                .is_some_and(|(key, _)| key.bytes().all(|b| b.is_ascii_lowercase() || b == b'_'))
    };
    let shown: Vec<_> = text
        .lines()
        .map(|line| {
            line.strip_prefix("# ")
                .filter(|rest| key(rest))
                .unwrap_or(line)
        })
        .collect();
    (text.parse().unwrap(), shown.join("\n").parse().unwrap())
}

#[test]
fn the_reference_shows_every_key_and_its_default() {
    let (set, shown) = reference();
    let defaults = serde_json::to_value(sections::Sections::default()).unwrap();
    for (name, section) in defaults.as_object().unwrap() {
        let Some(section) = section.as_object() else {
            continue;
        };
        let shown = shown
            .get(name)
            .unwrap_or_else(|| panic!("[{name}] is not shown"))
            .as_table()
            .unwrap();
        let keys: Vec<_> = shown.keys().cloned().collect();
        let mut wanted: Vec<_> = section.keys().cloned().collect();
        wanted.sort();
        let mut sorted = keys.clone();
        sorted.sort();
        assert_eq!(sorted, wanted, "[{name}]");
        for (key, default) in section {
            let written = set.get(name).and_then(|section| section.get(key));
            let written = serde_json::to_value(written).unwrap();
            assert_eq!(&written, default, "{name}.{key}");
        }
    }
    let lists = [
        ("domain", load::keys_of::<domain::Domain>()),
        ("component", load::keys_of::<Component>()),
        ("peer", load::keys_of::<Peer>()),
        ("listener", load::keys_of::<Listener>()),
        ("webhook", load::keys_of::<Webhook>()),
        ("redis_stream", load::keys_of::<RedisStream>()),
        ("filter", load::keys_of::<Filter>()),
    ];
    for (name, keys) in lists {
        let entry = shown[name][0].as_table().unwrap();
        for key in keys {
            assert!(entry.contains_key(&key), "{name}.{key} is not shown");
        }
    }
    for (name, keys) in [
        ("http", load::keys_of::<accounts::Http>()),
        ("jwt", load::keys_of::<accounts::Jwt>()),
        ("oidc", load::keys_of::<accounts::Oidc>()),
    ] {
        let table = shown["domain"][0]["accounts"][name].as_table().unwrap();
        assert!(
            keys.iter().all(|key| table.contains_key(key)),
            "a key of {name} is not shown"
        );
    }
}

#[test]
fn the_reference_is_valid() {
    parse(include_str!("../../../muster.toml"), &[]).unwrap();
}

#[test]
fn one_mistake_gives_one_error() {
    for (right, wrong) in [
        ("name =", "nmae ="),
        ("[[domain]]", "[[domains]]"),
        ("[[domain]]", "[domain]"),
        ("Example.org", "a b"),
        ("\"Example.org\"", "a b"),
        ("127.0.0.1:5221", "localhost"),
        ("none", "off"),
        ("none", "direct"),
        ("\"client\"", "'web'\nthreads = 2"),
        (
            "[[listener]]",
            "[[domain]]\nname = 'example.org'\n[[listener]]",
        ),
    ] {
        let issues = parse(&LEAST.replace(right, wrong), &[]).unwrap_err().issues;
        assert_eq!(issues.len(), 1, "{wrong}: {issues:#?}");
    }
}

#[test]
fn files_and_variables_take_units() {
    let quota = [("MUSTER_DOMAIN__0__QUOTA", "{ upload_bytes_max = '2kB' }")];
    let config = parse(
        &format!("{LEAST}[limits]\nresume_seconds_max = '2m'"),
        &quota,
    )
    .unwrap();
    assert_eq!(config.limits().resume_seconds_max, 120);
    assert_eq!(
        config
            .options
            .domains
            .first()
            .unwrap()
            .quota
            .upload_bytes_max,
        Some(2_000)
    );
}

#[test]
fn the_configuration_for_kubernetes_lacks_only_its_secrets() {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../k8s/base/muster.toml");
    let text = std::fs::read_to_string(file).unwrap();
    let environment = [
        ("MUSTER_NODE__ID", "muster-2"),
        ("MUSTER_NODE__ZONE", ""),
        ("MUSTER_CLUSTER__ADVERTISE", "10.2.0.7"),
    ];
    let errors = parse(&text, &environment).unwrap_err().issues;
    assert!(
        errors
            .iter()
            .all(|issue| issue.message.contains("cannot be read")),
        "{errors:#?}"
    );
}

#[test]
fn the_store_for_archives_is_resolved_and_checked_like_the_first() {
    let archive = |keys: &str| parse(&format!("{LEAST}[storage.archive]\n{keys}"), &[]);
    let config = archive("kind = \"sqlite\"\npath = \"archive.db\"\n").unwrap();
    assert_eq!(
        config.storage.archive.as_ref().unwrap().path,
        Path::new("/etc/muster/archive.db")
    );
    let errors =
        archive("kind = \"postgres\"\nurl = \"x\"\npassword_file = \"none\"\nconnections = 0\n")
            .unwrap_err()
            .to_string();
    for part in [
        "storage.archive.url",
        "storage.archive.password_file",
        "storage.archive.connections",
    ] {
        assert!(errors.contains(part), "{errors}");
    }
}
