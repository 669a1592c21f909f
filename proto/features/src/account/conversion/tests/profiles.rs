//! vcard-temp, vCard4, nicknames and avatars.

use muster_proto::profile::{USER_SEARCH, VCARD};
use muster_proto::store::Write;

use super::*;

const GET: &str = "<vCard xmlns='vcard-temp'/>";
const DATA: &str = "aGVhcnQ=";
const HASH: &str = "ef8201e13a29bcc30d4df6b11b34d56cdade2bbd";
const PHOTO: &str = "<PHOTO><TYPE>image/png</TYPE><BINVAL>aGVhcnQ=</BINVAL></PHOTO>";

fn vcard(fields: &str) -> String {
    format!("<vCard xmlns='vcard-temp'>{fields}</vCard>")
}

fn vcard4(properties: &str) -> String {
    format!("<vcard xmlns='{}'>{properties}</vcard>", ns::VCARD4)
}

/// A part of a profile in both formats.
struct Part {
    /// The nodes of the new format, each with its item.
    items: Vec<(&'static str, String)>,
    /// The same as a field of a vcard-temp.
    field: &'static str,
    /// A text that both formats have.
    secret: &'static str,
    /// The node that takes an empty item to delete the part, and that item.
    empty: (&'static str, String),
    /// The field of a search that finds the part.
    search: Option<&'static str>,
}

fn parts() -> [Part; 3] {
    let info = format!("<info id='{HASH}' type='image/png' bytes='5'/>");
    let metadata = |info: &str| {
        format!(
            "<metadata xmlns='{}'>{info}</metadata>",
            ns::AVATAR_METADATA
        )
    };
    let nick = |text: &str| format!("<nick xmlns='{}'>{text}</nick>", ns::NICK);
    [
        Part {
            items: vec![(
                ns::VCARD4_NODE,
                vcard4("<email><text>rose@verona.lit</text></email>"),
            )],
            field: "<EMAIL><USERID>rose@verona.lit</USERID></EMAIL><LABEL><LINE>rose@verona.lit</LINE></LABEL>",
            secret: "rose@verona.lit",
            empty: (ns::VCARD4_NODE, vcard4("")),
            search: Some("<email>rose</email>"),
        },
        Part {
            items: vec![(ns::NICK, nick("Ladybird"))],
            field: "<NICKNAME>Ladybird</NICKNAME>",
            secret: "Ladybird",
            empty: (ns::NICK, nick("")),
            search: Some("<nick>lady</nick>"),
        },
        Part {
            items: vec![
                (
                    ns::AVATAR_DATA,
                    format!("<data xmlns='{}'>{DATA}</data>", ns::AVATAR_DATA),
                ),
                (ns::AVATAR_METADATA, metadata(&info)),
            ],
            field: PHOTO,
            secret: DATA,
            empty: (ns::AVATAR_METADATA, metadata("")),
            search: None,
        },
    ]
}

impl Fixture {
    fn publish(&mut self, part: &Part, model: &str) {
        for (node, item) in &part.items {
            self.set(&publish(node, HASH, item, Some(model)));
        }
    }

    /// An older client reads the vCard, adds fields and saves it.
    fn save_again(&mut self, fields: &str) {
        let answer = self.get(Owner, GET);
        let saved = &answer[answer.find("<vCard").unwrap()..answer.find("</vCard>").unwrap()];
        self.set(&format!("{saved}{fields}</vCard>"));
    }

    fn search(&mut self, role: Role, field: &str) -> String {
        self.hears(role);
        let query = format!("<query xmlns='{}'>{field}</query>", ns::SEARCH);
        self.says(
            role,
            &format!("<iq type='set' id='f' to='capulet.lit'>{query}</iq>"),
        );
        let answer = self.hears(role);
        assert!(answer.contains("type='result'"), "{answer}");
        answer
    }

    /// Checks all formats with all readers. `None`: the part is deleted.
    fn check(&mut self, part: &Part, model: Option<&str>, case: &str) {
        let case = format!("{} ({model:?}, {case})", part.secret);
        for role in ROLES {
            let may_read = model.is_some_and(|model| role.may_read(model));
            assert_eq!(
                self.get(role, GET).contains(part.secret),
                may_read,
                "{case}: vCard for {role:?}"
            );
            if role != Occupant && (model.is_some() || part.secret != DATA) {
                let all = [ns::VCARD4_NODE, ns::NICK, ns::AVATAR_DATA]
                    .map(|node| self.get(role, &items(node)));
                assert_eq!(
                    all.concat().contains(part.secret),
                    may_read,
                    "{case}: items for {role:?}"
                );
            }
        }
        for (role, field) in [Stranger, Blocked]
            .into_iter()
            .filter_map(|role| Some((role, part.search?)))
        {
            let may_find = model == Some("open") && role == Stranger;
            assert_eq!(
                self.search(role, field).contains(JULIET),
                may_find,
                "{case}: search of {role:?}"
            );
        }
        if part.secret == DATA {
            // An older client computes the hash itself.
            let update = format!("<x xmlns='{}'><photo>{HASH}</photo></x>", ns::VCARD_UPDATE);
            for (to, role) in [("", Contact), (&format!(" to='{HALL}/Juliet'"), Occupant)] {
                for content in [update.as_str(), ""]
                    .into_iter()
                    .skip(model.is_none().into())
                {
                    self.forget();
                    self.says(Owner, &format!("<presence{to}>{content}</presence>"));
                    let may_read = model.is_some_and(|model| role.may_read(model));
                    assert_eq!(
                        self.hears(role).contains(HASH),
                        may_read,
                        "{case}: presence for {role:?}"
                    );
                }
            }
        }
    }
}

#[test]
#[ignore = "slow: make test-all"]
fn no_format_shows_more_than_the_access_model_allows() {
    for part in parts() {
        for model in MODELS {
            for written in ["with options", "reconfigured", "as vCard"] {
                let mut it = Fixture::new();
                match written {
                    "with options" => it.publish(&part, model),
                    "reconfigured" => {
                        it.publish(&part, if model == "open" { "whitelist" } else { "open" })
                    }
                    // A vCard does not create the node for nicknames.
                    _ if part.empty.0 == ns::NICK => {
                        it.set(&publish(ns::NICK, "current", &part.empty.1, None));
                        it.set(&vcard(part.field));
                    }
                    _ => drop(it.set(&vcard(part.field))),
                }
                for (node, _) in &part.items {
                    if written != "with options" {
                        it.configure(node, model);
                    }
                    it.add_member(node);
                }
                it.check(&part, Some(model), written);
                it.save_again("<TITLE>Lady</TITLE>");
                it.check(&part, Some(model), &format!("{written}, saved again"));
            }
        }
    }
}

#[test]
fn an_avatar_needs_access_to_both_nodes_and_its_hash_skips_no_ban() {
    let [.., avatar] = parts();
    for (node, _) in &avatar.items {
        let mut it = Fixture::new();
        it.publish(&avatar, "open");
        it.configure(node, "presence");
        it.add_member(node);
        for role in ROLES {
            assert_eq!(
                it.get(role, GET).contains(DATA),
                role.may_read("presence"),
                "{node}: {role:?}"
            );
        }
        let ban = format!(
            "<affiliation jid='{}' affiliation='outcast'/>",
            Contact.account()
        );
        it.set(&owner(&format!(
            "<affiliations node='{node}'>{ban}</affiliations>"
        )));
        it.says(Owner, "<presence/>");
        assert!(!it.hears(Contact).contains(HASH), "{node}");
    }
}

#[test]
fn a_deletion_in_one_format_deletes_in_all() {
    for part in parts() {
        let mut deletions = vec![
            vcard(""),
            vcard("<FN>Juliet</FN>"),
            publish(part.empty.0, HASH, &part.empty.1, None),
        ];
        deletions.extend(part.items.iter().flat_map(|(node, _)| removals(node, HASH)));
        for (deletion, has_vcard) in deletions.iter().flat_map(|it| [(it, false), (it, true)]) {
            let mut it = Fixture::new();
            it.wants(Contact, &[part.empty.0]);
            if has_vcard {
                it.set(&vcard(part.field));
            }
            for (node, item) in &part.items {
                it.set(&publish(node, HASH, item, None));
            }
            it.forget();
            it.set(deletion);
            let heard = it.hears(Contact);
            assert!(
                heard.contains(&format!("node='{}'", part.empty.0)),
                "{deletion}: {heard}"
            );
            assert_eq!(
                heard.contains("<photo/>"),
                part.secret == DATA,
                "{deletion}: {heard}"
            );
            it.check(&part, None, deletion);
            assert!(
                !it.get(Owner, &items(ns::AVATAR_METADATA)).contains("<info"),
                "{deletion}"
            );
            // XEP-0084 leaves the picture in its node when a client removes only the metadata.
            assert!(
                !it.is_stored(part.secret) || deletion.contains(ns::AVATAR_METADATA),
                "{deletion}"
            );
        }
    }
}

#[test]
fn contacts_learn_of_each_new_avatar_unless_the_client_says_that_it_has_none() {
    let mut it = Fixture::new();
    for (fields, expected) in [(PHOTO, HASH), ("<PHOTO/>", "<photo/>"), (PHOTO, HASH)] {
        it.set(&vcard(fields));
        assert!(it.hears(Contact).contains(expected), "{fields}");
    }
    it.set(&vcard(""));
    it.says(
        Owner,
        &format!(
            "<presence><x xmlns='{}'><photo/></x></presence>",
            ns::VCARD_UPDATE
        ),
    );
    it.set(&vcard(PHOTO));
    assert!(!it.hears(Contact).contains(HASH));
    let metadata = it.get(Stranger, &items(ns::AVATAR_METADATA));
    assert!(
        metadata.contains("bytes='5'") && metadata.contains("type='image/png'"),
        "{metadata}"
    );
}

#[test]
fn a_write_keeps_what_only_the_other_format_can_express() {
    let new_only = [
        "<gender><sex>F</sex></gender>",
        "<impp><uri>sip:juliet@capulet.lit</uri></impp>",
        "<tel><parameters><pref><integer>1</integer></pref></parameters><text>555</text></tel>",
        "<pronouns xmlns='urn:example'>she</pronouns>",
    ];
    let old_only = [
        "<MAILER>m</MAILER>",
        "<ORG><ORGNAME>Capulet</ORGNAME><ORGUNIT>Kitchen</ORGUNIT></ORG>",
    ];
    let mut it = Fixture::new();
    it.set(&publish(
        ns::VCARD4_NODE,
        "current",
        &vcard4(&new_only.concat()),
        None,
    ));
    let link = format!(
        "<metadata xmlns='{}'><info id='1' url='https://a'/></metadata>",
        ns::AVATAR_METADATA
    );
    it.set(&publish(ns::AVATAR_METADATA, "1", &link, None));
    it.save_again(&old_only.concat());
    let published = it.get(Owner, &items(ns::VCARD4_NODE));
    assert!(
        new_only.iter().all(|property| published.contains(property)),
        "{published}"
    );
    assert!(
        it.get(Owner, &items(ns::AVATAR_METADATA))
            .contains("https://a")
    );

    let changed =
        "<fn><text>Juliet</text></fn><org><text>Capulet</text></org><gender><sex>F</sex></gender>";
    it.set(&publish(ns::VCARD4_NODE, "current", &vcard4(changed), None));
    assert!(
        it.get(Owner, GET)
            .contains(&vcard(&(old_only.concat() + "<FN>Juliet</FN>")))
    );

    it.set(&vcard("<FN/>"));
    assert!(
        !it.is_stored("gender") && !it.is_stored("https://a"),
        "an empty vCard deletes everything"
    );
    it.set(&vcard(old_only[0]));
    assert!(it.get(Contact, GET).contains(old_only[0]));
}

#[test]
fn stored_copies_are_not_shown() {
    let [profile, _, avatar] = parts();
    let mut it = Fixture::new();
    for part in [&profile, &avatar] {
        it.publish(part, "presence");
        for (node, _) in part.items.iter() {
            it.add_member(node);
        }
    }
    let entry = br#"{"email":"rose@verona.lit"}"#.to_vec();
    let copies = [
        Write::Put(
            VCARD.key(JULIET),
            vcard(&format!("{}{PHOTO}", profile.field)).into(),
        ),
        Write::SetField(USER_SEARCH.key("capulet.lit"), JULIET.into(), entry),
    ];
    it.world.store.write(&copies).unwrap();
    it.check(&profile, Some("presence"), "copy");
    it.check(&avatar, Some("presence"), "copy");
}

#[test]
fn an_avatar_does_not_count_for_the_size_of_a_vcard_that_is_saved_again() {
    let [.., avatar] = parts();
    let mut it = Fixture::new();
    it.publish(&avatar, "open");
    it.world.options.limits.vcard_bytes_max = 60;
    it.save_again("<FN>Juliet</FN>");
    it.says(
        Owner,
        &format!(
            "<iq type='set' id='s'>{}</iq>",
            vcard(&PHOTO.replace(DATA, "AAAA"))
        ),
    );
    assert!(it.hears(Owner).contains("<policy-violation"));
}
