use muster_actors::storage::{Batch, Memory};
use muster_proto::store::CLUSTER;
use serde_json::{Value, json};

use super::*;
use muster_config::{Kind, Listener};

const LIMIT: &str = "limits.resources_max";

fn node(id: &str, keys: &str) -> Config {
    let text = format!("[node]\nid = '{id}'\ndata = 'absent'\n[[domain]]\nname = 'capulet.lit'\n{keys}");
    let mut config = Config::parse("muster.toml".as_ref(), &text, &[]).unwrap();
    config.listeners.push(Listener { kind: Kind::Link, ..Listener::default() });
    config.options.server_secret.replace(vec![vec![1]]);
    config
}

async fn set(editor: &Editor<'_>, file: Option<&str>, changes: Value) -> Result<u64, SettingsError> {
    let patch = serde_json::from_value(json!({ "changes": changes, "file": file })).unwrap();
    Ok(editor.change("test", &Edit::Patch(&patch)).await?.revision)
}

async fn values(editor: &Editor<'_>) -> Value {
    json!(editor.read().await.unwrap().values(&editor.sealing))
}

#[tokio::test]
async fn only_a_change_in_the_file_of_a_known_node_replaces_a_setting() {
    let (store, config) = (Memory::default(), node("admin", ""));
    let admin = Editor::new(&config, &store);
    let start = async |id, limit: Option<u64>| {
        let config = node(id, &limit.map(|it| format!("[limits]\nresources_max = {it}")).unwrap_or_default());
        Editor::new(&config, &store).merge_file(&config.cluster_values().unwrap()).await.unwrap();
        values(&admin).await[LIMIT].as_u64()
    };
    for (id, written, expected) in [
        ("a", Some(1), Some(1)),
        ("b", Some(2), Some(1)),
        ("c", None, Some(1)),
        ("b", Some(3), Some(3)),
        ("a", Some(1), Some(3)),
        ("a", None, Some(3)),
        ("b", None, None),
        ("d", Some(4), None),
        ("c", Some(5), Some(5)),
    ] {
        assert_eq!(start(id, written).await, expected, "{id} with {written:?}");
    }
    set(&admin, None, json!({ LIMIT: 5 })).await.unwrap();
    assert_eq!(start("c", None).await, Some(5), "the administrator has taken the key over");
    forget_file(&store, "d").await.unwrap();
    assert_eq!(start("d", Some(6)).await, Some(5));
}

#[tokio::test]
async fn an_applied_file_unsets_only_its_own_keys_and_replaces_a_damaged_document() {
    let (store, config) = (Memory::default(), node("a", ""));
    let editor = Editor::new(&config, &store);
    store.write(Batch::unfenced(vec![CLUSTER_SETTINGS.raw().put(CLUSTER, &b"{".to_vec())])).await.unwrap();
    assert!(set(&editor, None, json!({ LIMIT: 1 })).await.is_err());
    set(&editor, Some("one"), json!({ LIMIT: 1, "rooms": { "public": false } })).await.unwrap();
    set(&editor, Some("other"), json!({ "domain": [{ "name": "Capulet.lit", "search": true }] }))
        .await
        .unwrap();
    for _ in 0..2 {
        assert_eq!(set(&editor, Some("one"), json!({ LIMIT: 1 })).await.unwrap(), 3);
    }
    assert_eq!(values(&editor).await, json!({ LIMIT: 1, "domain.capulet.lit.search": true }));
}

#[tokio::test]
async fn no_file_removes_a_source_of_accounts_and_a_command_warns() {
    const SOURCE: &str = "domain.capulet.lit.accounts.ldap";
    let config = node("a", "");
    let keys = json!({ SOURCE: { "urls": ["ldaps://127.0.0.1:1"], "base": "dc=c" } });
    let with_source = node("a", "[domain.accounts.ldap]\nurls = ['ldaps://127.0.0.1:1']\nbase = 'dc=c'");
    for is_node_file in [false, true] {
        let store = Memory::default();
        let editor = Editor::new(&config, &store);
        let remove = async || match is_node_file {
            true => editor.merge_file(&Values::new()).await,
            false => set(&editor, Some("one"), json!({})).await.map(drop),
        };
        match is_node_file {
            true => editor.merge_file(&with_source.cluster_values().unwrap()).await.unwrap(),
            false => set(&editor, Some("one"), keys.clone()).await.map(drop).unwrap(),
        }
        let before = values(&editor).await;
        assert!(remove().await.unwrap_err().to_string().contains(&format!("muster config unset {SOURCE}")));
        assert_eq!(values(&editor).await, before);

        let patch = serde_json::from_value(json!({ "changes": { SOURCE: null } })).unwrap();
        let warnings = editor.change("test", &Edit::Patch(&patch)).await.unwrap().warnings;
        assert!(matches!(&warnings[..], [only] if only.contains("cannot log in")), "{warnings:?}");
        remove().await.unwrap();
        assert!(editor.change("test", &Edit::Undo(None)).await.unwrap().warnings.is_empty());
    }
}

#[tokio::test]
async fn a_secret_is_sealed_and_its_loss_leaves_the_other_settings_in_use() {
    let (store, config) = (Memory::default(), node("a", ""));
    let (editor, keys) = (Editor::new(&config, &store), &config.options.server_secret);
    for secret in ["first mandrake", "second mandrake"] {
        set(&editor, None, json!({ LIMIT: 7, "component.irc.lit.secret": secret })).await.unwrap();
    }
    assert!(!json!(editor.read().await.unwrap()).to_string().contains("mandrake"));
    keys.replace(vec![vec![2], vec![1]]);
    assert_eq!([editor.reseal().await, editor.reseal().await], [Ok(1), Ok(0)]);
    keys.replace(vec![vec![2]]);
    editor.change("test", &Edit::Undo(None)).await.unwrap();
    assert_eq!(
        editor.predict().await.unwrap().0.publish().options.components[0].secret.current(),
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
    let (store, config) = (Memory::default(), node("a", ""));
    let editor = Editor::new(&config, &store);
    for number in 1..=101 {
        assert_eq!(set(&editor, None, json!({ LIMIT: number })).await.unwrap(), number);
    }
    assert!(matches!(editor.change("test", &Edit::Undo(Some(1))).await, Err(SettingsError::Unknown(_))));
    assert!(matches!(editor.change("test", &Edit::Undo(Some(2))).await, Err(SettingsError::Conflict(_))));
}

#[tokio::test]
async fn a_stored_password_cannot_be_sent_to_another_server() {
    let (store, config) = (Memory::default(), node("a", ""));
    let editor = Editor::new(&config, &store);
    let change = async |keys: Value| set(&editor, None, json!({ "domain.accounts.ldap": keys })).await;
    change(json!({ "urls": "ldaps://own.lit", "base": "dc=lit", "bind_dn": "cn=m", "password": "real" }))
        .await
        .unwrap();
    let refused = change(json!({ "urls": "ldaps://other.lit" })).await;
    assert!(refused.is_err_and(|error| error.to_string().contains("another server")));
    let replaced = change(json!({ "password": "known" })).await.unwrap();
    change(json!({ "urls": "ldaps://other.lit", "password": "known" })).await.unwrap();
    assert!(editor.change("test", &Edit::Undo(Some(replaced))).await.is_err());
    for revision in [replaced + 1, replaced] {
        editor.change("test", &Edit::Undo(Some(revision))).await.unwrap();
    }
}
