//! The detection of damaged values, and those that do not prevent the load of an account.

use std::sync::atomic::Ordering;

use muster_proto::archive::ARCHIVE;
use muster_proto::session::offline::OFFLINE;
use muster_proto::session::roster::ROSTER;
use serde::{Serialize, de::DeserializeOwned};

use super::*;

const ACCOUNT: &str = "juliet@capulet.lit";

#[test]
fn a_damaged_roster_item_is_counted_and_gets_no_presence() {
    for (item, is_damaged) in [(r#"{"from":true}"#, false), (r#"{"from":true"#, true)] {
        let mut world = crate::testing::new_world();
        world
            .store
            .set_field(&ROSTER, "romeo@montague.lit", ACCOUNT, r#"{"to":true}"#);
        world
            .store
            .set_field(&ROSTER, ACCOUNT, "romeo@montague.lit", item);
        let romeo = world.enter(ROMEO);
        world.enter(JULIET);
        assert_eq!(world.hears(romeo).is_empty(), is_damaged);
    }
    assert!(ROSTER.damaged_reads.load(Ordering::Relaxed) > 0);
}

#[test]
fn damaged_messages_are_counted_and_block_no_other_message() {
    let query = "<iq type='set' id='q'><query xmlns='urn:xmpp:mam:2'/></iq>";
    for (log, request) in [(OFFLINE, "<presence/>"), (ARCHIVE, query)] {
        let mut world = crate::testing::new_world();
        let message = format!(
            "<message xmlns='jabber:client' from='{ROMEO}' type='chat'><body>Hist!</body></message>"
        );
        // The first page of stored messages has only damaged ones.
        let entry = |id| {
            log.raw().append(
                ACCOUNT,
                id,
                &if id == 10 { message.as_str() } else { "<mess" }.into(),
            )
        };
        world.store.persist(&Vec::from_iter((1..=11).map(entry)));
        let juliet = world.bind(JULIET);
        world.says(juliet, request);
        let heard = Vec::from_iter(
            world
                .hears(juliet)
                .iter()
                .flat_map(|stanza| stanza.to_xml()),
        );
        assert_eq!(
            String::from_utf8(heard).unwrap().matches("Hist!").count(),
            1,
            "{}",
            log.name
        );
        assert!(log.damaged_reads.load(Ordering::Relaxed) >= 10);
        assert!(!world.store.has(OFFLINE.name, ACCOUNT));
    }
}

#[test]
fn a_damaged_block_list_of_a_domain_stops_local_senders_until_its_repair() {
    let mut world = crate::testing::new_world();
    let juliet = world.enter(JULIET);
    let tybalt = world.enter("tybalt@capulet.lit/street");
    for (list, arrives) in [
        ("[", false),
        (r#"["tybalt@@apulet.lit"]"#, false),
        ("[]", true),
    ] {
        world.options.runtime_settings.replace(
            "capulet.lit",
            0,
            vec![("blocked".into(), list.into())],
        );
        world.says(
            tybalt,
            &format!("<message to='{JULIET}' type='chat'><body>Cousin</body></message>"),
        );
        assert_eq!(
            world.hears_xml(juliet).concat().contains("Cousin"),
            arrives,
            "{list}"
        );
    }
}

/// The members of an object whose change of name `T` does not notice. `T` must notice the loss of
/// the `required` ones.
fn unnoticed<T: Serialize + DeserializeOwned>(value: &T, required: &[&str]) -> String {
    let json = serde_json::to_value(value).unwrap();
    assert!(T::deserialize(&json).is_ok());
    let is_unnoticed = |name: &&str| {
        let mut json = json.clone();
        let member = json.as_object_mut().unwrap().remove(*name).unwrap();
        assert!(
            !required.contains(name) || T::deserialize(&json).is_err(),
            "{name}"
        );
        json["changed"] = member;
        T::deserialize(&json).is_ok()
    };
    Vec::from_iter(
        json.as_object()
            .unwrap()
            .keys()
            .map(String::as_str)
            .filter(is_unnoticed),
    )
    .join(" ")
}

#[test]
fn a_member_that_restricts_access_cannot_change_its_name() {
    use muster_proto::{groups, invitations, pubsub, room, sasl, site};
    assert_eq!(
        unnoticed(&room::affiliations::Entry::default(), &["affiliation"]),
        "granted_by reason self_registered"
    );
    assert_eq!(
        unnoticed(
            &room::config::Config::default(),
            &["password", "members_only"]
        ),
        ""
    );
    assert_eq!(
        unnoticed(&pubsub::Config::default(), &["access", "publishers"]),
        ""
    );
    assert_eq!(
        unnoticed(
            &sasl::Credentials {
                disabled: true,
                ..Default::default()
            },
            &[]
        ),
        ""
    );
    assert_eq!(unnoticed(&sasl::tokens::ClientTokens::default(), &[]), "");
    assert_eq!(
        unnoticed(&invitations::Invitation::default(), &["used_by", "name"]),
        ""
    );
    assert_eq!(
        unnoticed(&groups::Group::default(), &["members_see_each_other"]),
        "role"
    );
    assert_eq!(unnoticed(&site::Site::default(), &["is_removed"]), "proof");
    assert_eq!(
        unnoticed(&site::homes::stored::Decision::default(), &["record"]),
        ""
    );
}
