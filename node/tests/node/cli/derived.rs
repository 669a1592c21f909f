//! Commands that are derived from the API: their arguments, tables, JSON, confirmations
//! and partial results.

use serde_json::Value;

use super::*;

impl Scene {
    /// The output of a command line, with single spaces.
    fn output_of(&self, line: &str) -> String {
        let words = references::words(line);
        let output = self.says(&Vec::from_iter(words.iter().map(String::as_str)), "");
        output
            .split(' ')
            .filter(|word| !word.is_empty())
            .collect::<Vec<_>>()
            .join(" ")
    }

    /// The screen after a command line has run at a terminal.
    fn at_terminal(&self, line: &str, input: &str) -> String {
        let line = format!(
            "'{}' {line} --config '{}'",
            env!("CARGO_BIN_EXE_muster"),
            text(&self.config)
        );
        let input = std::fs::File::open(self.file("input", input)).unwrap();
        let output = Command::new("script")
            .args(["-qc", &line, "/dev/null"])
            .stdin(input)
            .output();
        String::from_utf8(output.expect("the program script of util-linux").stdout).unwrap()
    }
}

/// Commands in their order, each with a part of its output.
const STEPS: &[(&str, &str)] = &[
    (
        "user disable romeo@capulet.lit",
        "romeo@capulet.lit: disabled",
    ),
    ("user show romeo@capulet.lit", "enabled no\n"),
    ("user enable romeo@capulet.lit --json", "{}"),
    ("user info romeo@capulet.lit --json", "\"enabled\": true"),
    (
        "contact set juliet@capulet.lit romeo@capulet.lit --name Romeo --groups a,b",
        "is a contact",
    ),
    ("contact list juliet@capulet.lit", "Romeo none a, b\n"),
    (
        "contact block juliet@capulet.lit example.net",
        "blocks example.net",
    ),
    (
        "contact blocked juliet@capulet.lit",
        "blocked example.net\n",
    ),
    (
        "room add hall@conference.capulet.lit --owner juliet@capulet.lit --members-only",
        "added",
    ),
    (
        "room set hall@conference.capulet.lit roomname='The hall, east' moderatedroom=1",
        "changed",
    ),
    (
        "room settings hall@conference.capulet.lit",
        "\nroomname The hall, east ",
    ),
    (
        "room ban hall@conference.capulet.lit romeo@capulet.lit --reason 'a\nb'",
        "banned",
    ),
    (
        "room affiliations hall@conference.capulet.lit --affiliation outcast",
        "REASON\nromeo@capulet.lit outcast a\\nb\n",
    ),
    (
        "room show hall@conference.capulet.lit",
        "members only yes\nmoderated yes\n",
    ),
    (
        "group add kin --contacts false --rooms hall@conference.capulet.lit",
        "kin: added",
    ),
    ("group add-member kin juliet romeo --json", "\"added\": 2"),
    ("group set kin --rooms '' --json", "\"rooms\": []"),
    ("group show kin", "contacts no\n"),
    ("group list", "kin\t2\tkin\n"),
    (
        concat!(
            "rules set '",
            env!("CARGO_MANIFEST_DIR"),
            "/../docs/rules/strangers.toml'"
        ),
        "strangers 0\n",
    ),
    ("rules list", "[[rules]]\nname = \"strangers\"\n"),
    (
        "rules explain juliet@capulet.lit a@example.org",
        "\"strangers\" of the cluster decides: refuse\n",
    ),
    (
        "rules explain juliet@capulet.lit a@example.org --contact",
        "Result: pass\n",
    ),
    (
        "rules counters --domain capulet.lit --json",
        "\"counters\": []",
    ),
    ("invitation add --group kin --name paris", "valid until 2"),
    ("invitation list", " paris@capulet.lit kin\n"),
    ("message send juliet@capulet.lit Hist!", "sent: "),
    ("message list juliet@capulet.lit --search hist", "Hist!"),
    (
        "message status juliet@capulet.lit capulet.lit",
        " waiting offline juliet@capulet.lit\n",
    ),
    ("user set-profile juliet@capulet.lit --name Jule", "changed"),
    ("user profile juliet@capulet.lit", "Jule"),
    ("user show juliet@capulet.lit", "waiting 1\n"),
    (
        "token add shop --scopes accounts,messages --json",
        "\"secret\": ",
    ),
    ("token list", "\nshop accounts, messages 2"),
    ("node list", "Z own "),
    (
        "cluster top",
        "\nROOM DELIVERIES PER SECOND NODES\nhall@conference.capulet.lit ",
    ),
    ("usage list --month 2020-01 --json", "\"domains\": []"),
    (
        "usage csv",
        "month,site,domain,added,active_accounts,messages,",
    ),
    ("trace list --json", "\"traces\": []"),
];

#[test]
#[ignore = "needs the program script: make test-all"]
fn daily_work_needs_only_the_command_line() {
    let scene = Scene::new("[auth]\niterations = 4096\n");
    let _running = scene.run();
    scene.says(
        &["user", "import", "-"],
        "juliet@capulet.lit balcony-1\nromeo@capulet.lit orchard-1\n",
    );
    for (line, expected) in STEPS {
        let output = scene.output_of(line);
        assert!(output.contains(expected), "{line}:\n{output}");
    }
    for line in [
        "check",
        "archive size",
        "domain list",
        "cluster status",
        "user mechanisms capulet.lit",
    ] {
        let output = scene.output_of(&format!("--json {line}"));
        assert!(
            output.parse::<Value>().is_ok_and(|json| json.is_object()),
            "{line}:\n{output}"
        );
    }
    assert!(
        scene
            .at_terminal("user remove romeo@capulet.lit", "\n")
            .contains("nothing was changed")
    );
    assert!(
        scene
            .at_terminal("user remove romeo@capulet.lit", "y\n")
            .contains("romeo@capulet.lit: removed")
    );
    assert!(
        scene
            .at_terminal("group remove kin --yes", "")
            .starts_with("kin: removed")
    );
}

#[test]
#[ignore = "needs the program script: make test-all"]
fn a_declaration_keeps_the_password_and_asks_before_removals() {
    let scene = Scene::new("[auth]\niterations = 4096\n");
    let _running = scene.run();
    let file = scene.file("password", "balcony-1\n");
    let create = format!(
        "user apply juliet@capulet.lit --password-file {}",
        text(&file)
    );
    scene.output_of(&create);

    let disable = [
        "user",
        "apply",
        "juliet@capulet.lit",
        "--enabled",
        "false",
        "--json",
    ];
    let answer: Value = scene.says(&disable, "").parse().unwrap();
    assert_eq!(answer["fields"], serde_json::json!(["enabled"]));

    let apply = "room apply hall@conference.capulet.lit --affiliation juliet@capulet.lit=owner";
    assert!(!scene.at_terminal(apply, "\n").contains("[y/N]"));
    let screen = scene.at_terminal(&format!("{apply} --remove-others"), "\n");
    assert!(screen.contains("nothing was changed"), "{screen}");
}

#[test]
#[ignore = "slow: make test-all"]
fn a_list_joins_its_pages_and_fails_if_a_site_is_missing() {
    let scene = Scene::new("");
    let listener = TcpListener::bind(scene.config().admin_listener().unwrap().address).unwrap();
    std::fs::create_dir(scene.config().node.data).unwrap();
    scene.file("data/admin-token", "token");
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let lines = std::io::BufRead::lines(std::io::BufReader::new(&stream));
            let request: String = lines
                .map_while(Result::ok)
                .take_while(|line| !line.is_empty())
                .collect();
            let page = if request.contains("?prefix=a&limit=1000&after=a1 ") {
                r#"{"accounts": [{"jid": "a2"}], "next": null}"#
            } else {
                r#"{"accounts": [{"jid": "a1"}], "next": "a1", "unanswered_sites": ["mantua"]}"#
            };
            write!(
                stream,
                "HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{page}",
                page.len()
            )
            .ok();
        }
    });
    let output = scene.muster(&["user", "list", "--prefix", "a"], "");
    assert_eq!(
        (output.status.code(), &output.stdout[..]),
        (Some(1), &b"a1\na2\n"[..])
    );
    assert!(String::from_utf8_lossy(&output.stderr).contains("mantua did not answer"));
    assert_eq!(
        scene.muster(&["user", "list", "--limit", "1"], "").stdout,
        b"a1\n"
    );
}
