use muster_actors::storage::{Batch, Memory};
use muster_config::{Kind, Listener};
use muster_proto::store::CLUSTER;
use serde_json::{Value, json};

use super::*;

const LIMIT: &str = "limits.resources_max";

fn node(id: &str, keys: &str) -> Config {
    let text =
        format!("[node]\nid = '{id}'\ndata = 'absent'\n[[domain]]\nname = 'capulet.lit'\n{keys}");
    let mut config = Config::parse("muster.toml".as_ref(), &text, &[]).unwrap();
    config.listeners.push(Listener {
        kind: Kind::Link,
        ..Listener::default()
    });
    config.options.server_secret.replace(vec![vec![1]]);
    config
}

async fn set(
    editor: &Editor<'_>,
    file: Option<&str>,
    changes: Value,
) -> Result<u64, SettingsError> {
    let patch = serde_json::from_value(json!({ "changes": changes, "file": file })).unwrap();
    Ok(editor.change("test", &Edit::Patch(&patch)).await?.revision)
}

async fn values(editor: &Editor<'_>) -> Value {
    json!(editor.read().await.unwrap().values(&editor.sealing))
}

#[tokio::test]
async fn a_file_applies_to_its_node_until_the_cluster_has_the_key() {
    let store = Memory::default();
    let config = node("a", "[limits]\nresources_max = 3");
    let editor = Editor::new(&config, &store);
    let state = async || {
        editor
            .predict()
            .await
            .map(|(it, note)| (it.values[LIMIT].as_u64(), note.is_some()))
            .unwrap()
    };
    assert_eq!(
        (state().await, values(&editor).await),
        ((Some(3), false), json!({}))
    );
    let refused = set(&editor, None, json!({ LIMIT: null })).await;
    assert!(refused.is_err_and(|error| error.to_string().contains("delete it there")));
    set(&editor, None, json!({ LIMIT: 4 })).await.unwrap();
    assert_eq!(state().await, (Some(4), true));
    assert!(
        editor
            .change("test", &Edit::Undo(1))
            .await
            .unwrap()
            .warnings[0]
            .contains("node's file")
    );
    assert_eq!(state().await, (Some(3), false));
}

#[tokio::test]
async fn a_secret_of_the_file_reaches_no_stored_address() {
    let store = Memory::default();
    let mut config = node("a", "");
    let key = |name| format!("domain.capulet.lit.accounts.http.{name}");
    let file = |secret| {
        Values::from([
            (key("url"), json!("https://own.lit")),
            (key("secret"), json!(secret)),
        ])
    };
    config.file_values = Some(muster_config::FileValues(file("real")));
    let editor = Editor::new(&config, &store);
    assert!(
        editor
            .with_file(&SettingsDocument::default(), file(""))
            .is_err(),
        "a half-written secret is refused"
    );
    assert!(
        set(&editor, None, json!({ key("url"): "https://other.lit" }))
            .await
            .is_err()
    );
    set(
        &editor,
        None,
        json!({ key("url"): "https://other.lit", key("secret"): null }),
    )
    .await
    .unwrap();
    assert_eq!(
        json!(editor.predict().await.unwrap().0.values),
        json!({ key("url"): "https://other.lit" })
    );
}

#[tokio::test]
async fn an_applied_file_unsets_only_its_own_keys_and_replaces_a_damaged_document() {
    let store = Memory::default();
    let config = node("a", "");
    let editor = Editor::new(&config, &store);
    store
        .write(Batch::unfenced(vec![
            CLUSTER_SETTINGS.raw().put(CLUSTER, &b"{".to_vec()),
        ]))
        .await
        .unwrap();
    assert!(set(&editor, None, json!({ LIMIT: 1 })).await.is_err());
    set(
        &editor,
        Some("one"),
        json!({ LIMIT: 1, "rooms": { "public": false } }),
    )
    .await
    .unwrap();
    set(
        &editor,
        Some("other"),
        json!({ "domain": [{ "name": "Capulet.lit", "search": true }] }),
    )
    .await
    .unwrap();
    for _ in 0..2 {
        assert_eq!(
            set(&editor, Some("one"), json!({ LIMIT: 1 }))
                .await
                .unwrap(),
            3
        );
    }
    assert_eq!(
        values(&editor).await,
        json!({ LIMIT: 1, "domain.capulet.lit.search": true })
    );
}

#[tokio::test]
async fn no_applied_file_removes_a_source_of_accounts_and_a_command_warns() {
    const SOURCE: &str = "domain.capulet.lit.accounts.ldap";
    let config = node("a", "");
    let keys = json!({ SOURCE: { "urls": ["ldaps://127.0.0.1:1"], "base": "dc=c" } });
    let store = Memory::default();
    let editor = Editor::new(&config, &store);
    let remove = async || set(&editor, Some("one"), json!({})).await;
    set(&editor, Some("one"), keys).await.unwrap();
    let before = values(&editor).await;
    assert!(
        remove()
            .await
            .unwrap_err()
            .to_string()
            .contains(&format!("muster config unset {SOURCE}"))
    );
    assert_eq!(values(&editor).await, before);

    let patch = serde_json::from_value(json!({ "changes": { SOURCE: null } })).unwrap();
    let warnings = editor
        .change("test", &Edit::Patch(&patch))
        .await
        .unwrap()
        .warnings;
    assert!(
        matches!(&warnings[..], [only] if only.contains("cannot log in")),
        "{warnings:?}"
    );
    remove().await.unwrap();
    assert!(
        editor
            .change("test", &Edit::Undo(2))
            .await
            .unwrap()
            .warnings
            .is_empty()
    );
}

#[tokio::test]
async fn a_secret_is_sealed_and_its_loss_leaves_the_other_settings_in_use() {
    let store = Memory::default();
    let config = node("a", "");
    let editor = Editor::new(&config, &store);
    let keys = &config.options.server_secret;
    for secret in ["first mandrake", "second mandrake"] {
        set(
            &editor,
            None,
            json!({ LIMIT: 7, "component.irc.lit.secret": secret }),
        )
        .await
        .unwrap();
    }
    assert!(
        !json!(editor.read().await.unwrap())
            .to_string()
            .contains("mandrake")
    );
    keys.replace(vec![vec![2], vec![1]]);
    assert_eq!(
        [editor.reseal().await, editor.reseal().await],
        [Ok(1), Ok(0)]
    );
    keys.replace(vec![vec![2]]);
    editor.change("test", &Edit::Undo(2)).await.unwrap();
    assert_eq!(
        editor
            .predict()
            .await
            .unwrap()
            .0
            .publish()
            .options
            .components[0]
            .secret
            .current(),
        b"first mandrake"
    );

    keys.replace(vec![vec![3]]);
    set(&editor, None, json!({ LIMIT: 8 })).await.unwrap();
    let (usable, _) = editor.predict().await.unwrap();
    assert!(matches!(&usable.problems[..], [only] if only.contains("cannot be decrypted")));
    assert_eq!(json!(usable.values), json!({ LIMIT: 8 }));
}

#[tokio::test]
async fn the_history_is_bounded() {
    let store = Memory::default();
    let config = node("a", "");
    let editor = Editor::new(&config, &store);
    for number in 1..=101 {
        assert_eq!(
            set(&editor, None, json!({ LIMIT: number })).await.unwrap(),
            number
        );
    }
    assert!(matches!(
        editor.change("test", &Edit::Undo(1)).await,
        Err(SettingsError::Unknown(_))
    ));
    assert!(matches!(
        editor.change("test", &Edit::Undo(2)).await,
        Err(SettingsError::Conflict(_))
    ));
}

#[tokio::test]
async fn a_stored_password_cannot_be_sent_to_another_server() {
    let store = Memory::default();
    let config = node("a", "");
    let editor = Editor::new(&config, &store);
    let change =
        async |keys: Value| set(&editor, None, json!({ "domain.accounts.ldap": keys })).await;
    change(json!({ "urls": "ldaps://own.lit", "base": "dc=lit", "bind_dn": "cn=m", "password": "real" }))
        .await
        .unwrap();
    let refused = change(json!({ "urls": "ldaps://other.lit" })).await;
    assert!(refused.is_err_and(|error| error.to_string().contains("another server")));
    let replaced = change(json!({ "password": "known" })).await.unwrap();
    change(json!({ "urls": "ldaps://other.lit", "password": "known" }))
        .await
        .unwrap();
    assert!(editor.change("test", &Edit::Undo(replaced)).await.is_err());
    for revision in [replaced + 1, replaced] {
        editor.change("test", &Edit::Undo(revision)).await.unwrap();
    }
}

#[tokio::test]
async fn a_restored_key_of_another_version_is_reported_and_can_be_unset() {
    const UNKNOWN: &str = "limits.unknown_max";
    let store = Memory::default();
    let config = node("a", "");
    let editor = Editor::new(&config, &store);
    let mut restored = SettingsDocument::default();
    let value = muster_proto::revisions::Stored::Plain(json!(3));
    restored.entries.entry(UNKNOWN.into()).or_default().value = Some(value);
    store
        .write(Batch::unfenced(vec![
            CLUSTER_SETTINGS.put(CLUSTER, &restored),
        ]))
        .await
        .unwrap();
    set(&editor, None, json!({ LIMIT: 8 })).await.unwrap();
    let (usable, _) = editor.predict().await.unwrap();
    assert!(matches!(&usable.problems[..], [only] if only.contains(UNKNOWN)));
    assert_eq!(json!(usable.values), json!({ LIMIT: 8 }));
    set(&editor, None, json!({ UNKNOWN: null })).await.unwrap();
    assert_eq!(values(&editor).await, json!({ LIMIT: 8 }));
}

const HOLD: &str = "archive.legal_hold";

async fn patch(editor: &Editor<'_>, patch: Value) -> Result<(), String> {
    let patch = serde_json::from_value(patch).unwrap();
    let outcome = editor.change("test", &Edit::Patch(&patch)).await;
    outcome.map(drop).map_err(|error| error.to_string())
}

#[tokio::test]
async fn a_list_of_addresses_loses_no_entry_by_the_way() {
    for (key, [first, second]) in [
        (HOLD, ["ann@capulet.lit", "bob@capulet.lit"]),
        ("admin.admins", ["ann@capulet.lit", "bob@capulet.lit"]),
        ("federation.deny", ["spam.lit", "ads.lit"]),
    ] {
        let store = Memory::default();
        let config = node("a", "");
        let editor = Editor::new(&config, &store);
        set(&editor, None, json!({ key: first })).await.unwrap();

        let section = key.split('.').next().unwrap();
        for refused in [
            json!({ "changes": { key: "" } }),
            json!({ "changes": { section: null } }),
            json!({ "changes": { key: [second] }, "file": "cluster.toml" }),
        ] {
            let error = patch(&editor, refused).await.unwrap_err();
            assert!(error.contains(&format!("would drop {first}")), "{error}");
        }
        assert_eq!(values(&editor).await, json!({ key: [first] }));

        let (revision, list) = match set(&editor, None, json!({ key: second })).await {
            Ok(revision) => (revision, json!([first, second])),
            Err(_) => (1, json!([first])),
        };
        assert_eq!(revision == 2, key == HOLD);
        assert_eq!(values(&editor).await[key], list);

        let seen = json!({ "changes": { key: second }, "revision": revision });
        patch(&editor, seen).await.unwrap();
        set(&editor, None, json!({ key: null })).await.unwrap();
        assert_eq!(values(&editor).await, json!({}));
    }
}

#[tokio::test]
async fn an_empty_list_releases_holds_only_with_the_revision() {
    let store = Memory::default();
    let config = node("a", "");
    let editor = Editor::new(&config, &store);
    let holds = json!({ HOLD: ["ann@capulet.lit"] });
    let revision = set(&editor, None, holds.clone()).await.unwrap();

    for changes in [
        json!({ HOLD: [] }),
        json!({ HOLD: "[]" }),
        json!({ "archive": { "legal_hold": [] } }),
    ] {
        let error = patch(&editor, json!({ "changes": changes })).await;
        assert!(error.unwrap_err().contains("would drop ann@"), "{changes}");
    }
    assert_eq!(values(&editor).await, holds);

    let seen = json!({ "changes": { HOLD: [] }, "revision": revision });
    patch(&editor, seen).await.unwrap();
    assert_eq!(values(&editor).await[HOLD], json!([]));
}

#[tokio::test]
async fn a_file_shortens_its_own_lists_but_releases_no_hold() {
    let store = Memory::default();
    let config = node("a", "");
    let editor = Editor::new(&config, &store);
    let apply = async |keys| set(&editor, Some("cluster.toml"), keys).await;

    apply(json!({ HOLD: "capulet.lit", "federation.deny": "a.lit b.lit" }))
        .await
        .unwrap();
    apply(json!({ HOLD: "capulet.lit", "federation.deny": "b.lit" }))
        .await
        .unwrap();
    let error = apply(json!({})).await.unwrap_err().to_string();
    assert!(error.contains("would drop capulet.lit"), "{error}");
}

#[tokio::test]
async fn simultaneous_edits_of_a_list_keep_each_other_and_the_entries_of_the_file() {
    let store = Memory::default();
    let config = node("a", "[federation]\ndeny = ['file.lit', 'old.lit']");
    let editor = Editor::new(&config, &store);
    let edit =
        |verb: &str, entry: &str| patch(&editor, json!({ verb: { "federation.deny": entry } }));

    let edits = [
        edit("add", "a.lit"),
        edit("remove", "OLD.lit"),
        edit("add", "b.lit; file.lit"),
    ];
    futures_util::future::try_join_all(edits).await.unwrap();
    let mut list: Vec<String> =
        serde_json::from_value(values(&editor).await["federation.deny"].take()).unwrap();
    list.sort();
    assert_eq!(list, ["a.lit", "b.lit", "file.lit"]);

    let error = edit("remove", "a.lit c.lit").await.unwrap_err();
    assert!(error.contains("has no entry \"c.lit\""), "{error}");
    let error = patch(&editor, json!({ "add": { LIMIT: 1 } })).await;
    assert!(error.unwrap_err().contains("is no list"));
}

#[tokio::test]
async fn holds_that_were_stored_unchecked_load_and_can_be_released() {
    let store = Memory::default();
    let config = node("a", "");
    let editor = Editor::new(&config, &store);
    let mut document = SettingsDocument::default();
    let holds = json!(["ann@capulet.lit;Bob@capulet.lit", "cat", "eve@far.lit"]);
    document.entries.entry(HOLD.into()).or_default().value = Some(Stored::Plain(holds));
    let write = CLUSTER_SETTINGS.put(CLUSTER, &document);
    store.write(Batch::unfenced(vec![write])).await.unwrap();

    let options = editor.predict().await.unwrap().0.publish().options;
    for name in ["ann", "bob", "cat"] {
        assert!(options.is_held(&format!("{name}@capulet.lit").parse().unwrap()));
    }

    let edit = json!({
        "add": { HOLD: "dan@capulet.lit" },
        "remove": { HOLD: "bob@capulet.lit, cat" },
    });
    patch(&editor, edit).await.unwrap();
    assert_eq!(
        values(&editor).await[HOLD],
        json!(["ann@capulet.lit", "eve@far.lit", "dan@capulet.lit"])
    );
}
