//! `muster domain`, and commands that meet its domains without a node.

use super::*;

#[test]
#[ignore = "slow: make test-all"]
fn domains_are_managed_through_a_node_and_known_without_one() {
    let scene = Scene::new("[auth]\niterations = 4096\n");
    let running = scene.run();
    scene.file("password", "mandrake\n");
    let ldap = "[accounts.ldap]\nurls = ['ldaps://127.0.0.1:1']\nbase = 'dc=v'\nbind_dn = 'cn=m'\npassword_file = 'password'\n";
    let settings = scene.file("verona.toml", ldap);
    scene.says(
        &[
            "domain",
            "add",
            "verona.example",
            "mantua.example",
            "--accounts-max",
            "1",
        ],
        "",
    );
    let shown = scene.says(
        &[
            "domain",
            "set",
            "verona.example",
            "--settings",
            text(&settings),
            "--set",
            "search=true",
        ],
        "",
    );
    assert!(
        ["local, ldap", "0 of 1", "\"search\":true"]
            .iter()
            .all(|it| shown.contains(it)),
        "{shown}"
    );
    let unset = scene.muster(
        &["domain", "set", "verona.example", "--unset", "accounts"],
        "",
    );
    assert!(!String::from_utf8(unset.stdout).unwrap().contains("ldap"));
    assert!(
        String::from_utf8(unset.stderr)
            .unwrap()
            .contains("its users cannot log in")
    );
    scene.says(&["domain", "suspend", "verona.example"], "");
    let list = scene.says(&["domain", "list"], "");
    assert!(
        list.contains("(configuration file)") && list.contains("suspended"),
        "{list}"
    );
    assert!(
        scene
            .refuses(&["domain", "remove", "mantua.example"], "yes\n")
            .1
            .contains("nothing was removed")
    );
    scene.says(&["domain", "remove", "mantua.example"], "mantua.example\n");
    wait_until(|| !scene.says(&["domain", "list"], "").contains("mantua"));
    running.stop().unwrap();

    scene.says(&["user", "add", "prince@verona.example"], "escalus\n");
    assert!(
        scene
            .refuses(&["user", "add", "paris@verona.example"], "county\n")
            .1
            .contains("quota of 1")
    );
    assert!(
        scene
            .refuses(&["user", "add", "a@mantua.example"], "apothecary\n")
            .1
            .contains("not a domain")
    );
    assert_eq!(scene.says(&["user", "list"], ""), "prince@verona.example\n");

    assert!(
        scene
            .refuses(&["domain", "suspend", "mantua.example"], "")
            .1
            .contains("was not added")
    );
    for (action, state) in [("resume", "active"), ("suspend", "suspended")] {
        scene.says(&["domain", action, "Verona.example"], "");
        let running = scene.run();
        assert!(
            scene
                .says(&["domain", "show", "verona.example"], "")
                .contains(state)
        );
        running.stop().unwrap();
    }
}
