//! Operations on accounts under races and faults.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use jid::BareJid;
use muster_proto::accounts::{self, *};
use muster_proto::groups::{self, Group, GroupId, Role};
use muster_proto::invitations::{INVITATION_INDEX, INVITATIONS, Invitation, Token};
use muster_proto::machine::Timestamp;
use muster_proto::ns;
use muster_proto::runtime_settings::SETTINGS;
use muster_proto::sasl::{Credentials, External, Source};
use muster_proto::store::{Store, Write};
use muster_proto::upload::Upload;

use crate::testing::accounts::finish;
use crate::testing::{Client, World};

const JULIET: &str = "juliet@capulet.lit";
const ROMEO: &str = "romeo@montague.lit";
const ROOM: &str = "crypt@conference.montague.lit";

fn jid(text: &str) -> BareJid {
    text.parse().unwrap()
}

fn keys(password: &str) -> Box<Credentials> {
    Box::new(Credentials::derive(password, [1; 32], 1).unwrap())
}

fn stored(world: &World) -> Option<Credentials> {
    world.store.select(stored::CREDENTIALS.get(JULIET))
}

/// Runs two operations step by step. The second one begins after `delay` steps of the first one.
fn race<T>(
    delay: usize,
    first: impl Future<Output = T>,
    second: impl Future<Output = T>,
) -> [T; 2] {
    let mut first = pin!(first);
    let mut second = pin!(second);
    let mut results = [None, None];
    let mut step = 0;
    finish(poll_fn(|cx| {
        if results[0].is_none()
            && let Poll::Ready(result) = first.as_mut().poll(cx)
        {
            results[0] = Some(result);
        }
        if step >= delay
            && results[1].is_none()
            && let Poll::Ready(result) = second.as_mut().poll(cx)
        {
            results[1] = Some(result);
        }
        step += 1;
        if results.iter().all(Option::is_some) {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    }));
    results.map(Option::unwrap)
}

fn sets(world: &mut World, client: Client, to: &str, payload: &str) {
    world.says(
        client,
        &format!("<iq type='set' id='q' to='{to}'>{payload}</iq>"),
    );
    let heard = world.hears_xml(client).concat();
    assert!(
        heard.contains("type='result'") && !heard.contains("type='error'"),
        "{payload}: {heard}"
    );
}

fn form(fields: &[(&str, &str)]) -> String {
    let field = |(name, value): &(&str, &str)| {
        format!("<field var='{name}'><value>{value}</value></field>")
    };
    format!(
        "<x xmlns='jabber:x:data' type='submit'>{}</x>",
        fields.iter().map(field).collect::<String>()
    )
}

fn command(node: &str, content: &str) -> String {
    format!(
        "<command xmlns='http://jabber.org/protocol/commands' node='{node}'>{content}</command>"
    )
}

/// Enters a room. Returns the presence that the client gets about itself.
fn joins(world: &mut World, client: Client, seat: &str) -> String {
    world.says(
        client,
        &format!("<presence to='{seat}'><x xmlns='{}'/></presence>", ns::MUC),
    );
    world
        .hears_xml(client)
        .into_iter()
        .find(|xml| xml.contains("code='110'"))
        .unwrap()
}

/// The stored entries that contain this text.
fn traces(world: &World, text: &str) -> Vec<String> {
    let line = |write: Write| match &write {
        Write::SetField(key, name, value) => {
            format!("{key:?} {name} {}", String::from_utf8_lossy(value))
        }
        Write::Put(key, value) | Write::Append(key, _, value) => {
            format!("{key:?} {}", String::from_utf8_lossy(value))
        }
        _ => unreachable!(),
    };
    world
        .store
        .writes()
        .into_iter()
        .map(line)
        .filter(|line| line.contains(text))
        .collect()
}

#[test]
fn one_of_two_simultaneous_creations_succeeds() {
    for delay in 0..12 {
        let mut world = crate::testing::new_world();
        let host = world.host();
        let juliet = jid(JULIET);
        let create = |password| accounts::run(&host, &juliet, Operation::Create(keys(password)));
        assert_eq!(
            race(delay, create("one"), create("two")),
            [Ok(()), Err(AccountError::Exists)]
        );
        assert_eq!(stored(&world), Some(*keys("one")));
    }
}

#[test]
fn a_creation_that_a_new_password_follows_at_once_is_not_refused() {
    let mut world = crate::testing::new_world();
    let host = world.host();
    let juliet = jid(JULIET);
    let mut creation = pin!(accounts::run(
        &host,
        &juliet,
        Operation::Create(keys("one"))
    ));
    while finish(host.exists(&juliet)).unwrap().is_none() {
        assert!(
            creation
                .as_mut()
                .poll(&mut Context::from_waker(Waker::noop()))
                .is_pending()
        );
    }
    finish(accounts::run(
        &host,
        &juliet,
        Operation::reset_password(keys("two")),
    ))
    .unwrap();
    let error = muster_proto::stanza::StanzaError::from(finish(creation).unwrap_err());
    assert_eq!(
        error.condition,
        muster_proto::machine::unknown_outcome().condition
    );
}

#[test]
fn an_invitation_creates_one_account() {
    for delay in 0..16 {
        let mut world = crate::testing::new_world();
        let token = Token::new(jid("capulet.lit"), [7; 12]);
        let invitation = Invitation {
            account: true,
            expires: Timestamp(u64::MAX),
            ..Invitation::default()
        };
        world
            .store
            .write(&invitation.creation_writes(&token))
            .unwrap();
        let host = world.host();
        let create = async |name| register(&host, &jid(name), &keys("one"), &token).await;
        let results = race(delay, create(JULIET), create("nurse@capulet.lit"));
        assert_eq!(results, [Ok(false), Err(AccountError::NoInvitation)]);
    }
}

#[test]
fn the_new_home_of_an_account_lists_its_invitations_to_register() {
    let mut world = crate::testing::new_world();
    let token = Token::new(jid(JULIET), [7; 12]);
    let invitation = Invitation {
        account: true,
        ..Invitation::default()
    };
    let copied = [
        INVITATIONS.set(JULIET, &token.id, &invitation),
        INVITATIONS.set(JULIET, "of-a-contact", &Invitation::default()),
    ];
    world.store.write(&copied).unwrap();

    let options = world.options.clone();
    let writes = finish(holder_writes(&world.host(), &token.owner, None, &options));
    world.store.write(&writes.unwrap()).unwrap();

    assert_eq!(
        world.store.select(INVITATION_INDEX.all("capulet.lit")),
        [(invitation.sort_key(&token), token.path())]
    );
}

#[test]
fn an_invited_user_joins_the_groups_that_grant_no_role() {
    let mut world = crate::testing::new_world();
    let token = Token::new(jid("capulet.lit"), [7; 12]);
    let ids = ["sales", "root", "removed"].map(String::from).into();
    let invitation = Invitation {
        account: true,
        expires: Timestamp(u64::MAX),
        groups: ids,
        ..Invitation::default()
    };
    world
        .store
        .write(&invitation.creation_writes(&token))
        .unwrap();
    let host = world.host();
    let sales = GroupId::new("capulet.lit", "sales");
    let joined = async {
        let root = Group {
            role: Some(Role::ClusterAdmin),
            ..Group::named("Root")
        };
        groups::put(&host, &GroupId::new("capulet.lit", "root"), &root)
            .await
            .unwrap();
        groups::put(&host, &sales, &Group::named("Sales"))
            .await
            .unwrap();
        register(&host, &jid(JULIET), &keys("one"), &token)
            .await
            .unwrap();
        groups::of_account(&host, &jid(JULIET)).await.unwrap()
    };
    assert_eq!(finish(joined), std::slice::from_ref(&sales));
}

#[test]
fn a_new_password_restores_no_removed_or_disabled_account() {
    for delay in 0..10 {
        for operation in [Operation::Remove, Operation::Disable(None)] {
            let mut world = crate::testing::new_world();
            world.account(JULIET);
            let host = world.host();
            let juliet = jid(JULIET);
            let change = accounts::run(&host, &juliet, Operation::reset_password(keys("new")));
            assert_eq!(
                race(delay, accounts::run(&host, &juliet, operation), change)[0],
                Ok(())
            );
            assert!(stored(&world).is_none_or(|stored| stored.disabled));
        }
    }
}

/// A client of Juliet with a push registration and an invitation.
fn device(world: &mut World, name: &str) -> Client {
    let client = world.enter(&format!("{JULIET}/{name}"));
    sets(
        world,
        client,
        JULIET,
        &format!("<enable xmlns='{}' jid='{name}.example'/>", ns::PUSH),
    );
    sets(
        world,
        client,
        "capulet.lit",
        &command("urn:xmpp:invite#invite", ""),
    );
    assert_eq!(traces(world, name).len(), 2);
    client
}

#[test]
fn a_revocation_ends_sessions_push_and_invitations_also_after_a_refused_order() {
    let one = Operation::RevokeDevice {
        client: "c".into(),
        device: "phone".into(),
        credential: String::new(),
    };
    let cases = [
        (Operation::reset_password(keys("new")), 0),
        (Operation::RevokeAccess, 0),
        (one, 2),
    ];
    for ((operation, kept), is_overloaded) in
        cases.iter().flat_map(|case| [(case, false), (case, true)])
    {
        let mut world = crate::testing::new_world();
        let [phone, desk] = ["phone", "desk"].map(|name| device(&mut world, name));
        let mut host = world.host();
        host.is_overloaded = is_overloaded;
        finish(accounts::run(&host, &jid(JULIET), operation.clone())).unwrap();
        if is_overloaded {
            finish(resume(&world.host(), "capulet.lit")).unwrap();
        }
        assert!(
            world.ended(phone).is_some() && traces(&world, "phone").is_empty(),
            "{operation:?}"
        );
        assert_eq!(
            (world.ended(desk).is_none(), traces(&world, "desk").len()),
            (*kept > 0, *kept)
        );
        assert!(!world.store.has(ORDERS.name, "capulet.lit"));
    }
}

#[test]
fn damaged_orders_are_obeyed_and_only_the_named_device_loses_its_access() {
    let mut world = crate::testing::new_world();
    let [phone, desk] = ["phone", "desk"].map(|name| device(&mut world, name));
    let juliet = jid(JULIET);
    let damaged = |order: PendingOrder| {
        let Write::SetField(key, field, _) = order.record(&juliet) else {
            panic!("{order:?} has no field")
        };
        Write::SetField(key, field, b"{".to_vec())
    };
    let revocation = Revocation {
        device: Some("phone".into()),
        ..Revocation::default()
    };
    let orders = [
        PendingOrder::Revoke(revocation),
        PendingOrder::CheckState(StateChange(7)),
    ];
    finish(world.host().write(orders.map(damaged).into())).unwrap();
    let is_waiting = |world: &mut World, account| {
        finish(has_access_order(&jid(account)).read(&world.host())).unwrap()
    };
    assert!(is_waiting(&mut world, JULIET) && !is_waiting(&mut world, "nurse@capulet.lit"));

    finish(resume(&world.host(), "capulet.lit")).unwrap();
    assert!(world.ended(phone).is_some() && world.ended(desk).is_none());
    assert!(!is_waiting(&mut world, JULIET));
}

#[test]
fn disabling_ends_the_sessions_and_erases_nothing_also_after_a_refused_order() {
    for is_overloaded in [false, true] {
        let mut world = crate::testing::new_world();
        let phone = device(&mut world, "phone");
        let romeo = world.enter(&format!("{ROMEO}/orchard"));

        for (operation, is_disabled) in
            [(Operation::Disable(None), true), (Operation::Enable, false)]
        {
            let mut host = world.host();
            host.is_overloaded = is_overloaded;
            finish(accounts::run(&host, &jid(JULIET), operation)).unwrap();
            assert_eq!(world.store.has(ORDERS.name, "capulet.lit"), is_overloaded);
            finish(resume(&world.host(), "capulet.lit")).unwrap();

            assert!(world.ended(phone).is_some() && traces(&world, "phone").len() == 2);
            assert!(!world.store.has(ORDERS.name, "capulet.lit"));

            // The message loads the session entity from the store.
            assert!(world.session(JULIET).is_none());
            world.says(
                romeo,
                &format!("<message to='{JULIET}' type='chat'><body>Hist!</body></message>"),
            );
            assert_eq!(
                world.outside.iter().any(|stanza| stanza.is_request()),
                !is_disabled
            );
        }
    }
}

#[test]
fn a_user_whom_the_source_has_disabled_stays_bound_to_the_subject() {
    let active = External::new(Source::Ldap, "1");
    let disabled = External {
        state: muster_proto::sasl::ExternalState::Disabled,
        ..active.clone()
    };
    let bound = Credentials {
        subject: Some("first".into()),
        ..Credentials::default()
    }
    .mirroring(&active);

    assert_eq!(bound.mirroring(&disabled).mirroring(&active), bound);
}

#[test]
fn the_client_that_changes_the_password_keeps_its_push_registration() {
    let mut world = crate::testing::new_world();
    let [_, desk] = ["phone", "desk"].map(|name| device(&mut world, name));
    let fields = "<username>juliet</username><password>sweet sorrow</password>";
    sets(
        &mut world,
        desk,
        JULIET,
        &format!("<query xmlns='{}'>{fields}</query>", ns::REGISTER),
    );
    assert_eq!(
        (
            traces(&world, "phone.example").len(),
            traces(&world, "desk.example").len()
        ),
        (0, 1)
    );
}

/// Juliet has a file, and rights of every kind in another domain. Romeo is not in her roster.
fn world_with_rights() -> World {
    let mut world = crate::testing::new_world();
    let upload = Upload {
        url: String::new(),
        secret: [7; 32].into(),
        file_bytes_max: 9,
        account_bytes_max: 9,
        component_bytes_max: 9,
        days_max: 1,
        bucket: None,
    };
    world.options.upload = Some(Arc::new(upload));
    world.options.domains.update("capulet.lit", |domain| {
        domain.upload = "upload.capulet.lit".into()
    });
    let juliet = device(&mut world, "phone");
    let romeo = world.enter(&format!("{ROMEO}/orchard"));
    let slot = format!(
        "<request xmlns='{}' filename='a b.jpg' size='1'/>",
        ns::HTTP_UPLOAD
    );
    world.says(
        juliet,
        &format!("<iq type='get' id='u' to='upload.capulet.lit'>{slot}</iq>"),
    );
    world.says(
        romeo,
        &format!("<presence type='subscribed' to='{JULIET}'/>"),
    );
    let pubsub = |ns, content: &str| format!("<pubsub xmlns='{ns}'>{content}</pubsub>");
    let publish = pubsub(
        ns::PUBSUB,
        "<publish node='n'><item><a xmlns='urn:a'/></item></publish>",
    );
    let member = format!(
        "<affiliations node='n'><affiliation jid='{JULIET}' affiliation='publisher'/></affiliations>"
    );
    let mercutio = world.enter("mercutio@montague.lit/street");
    for at in ["mercutio@montague.lit", "pubsub.montague.lit"] {
        sets(&mut world, mercutio, at, &publish);
        sets(&mut world, mercutio, at, &pubsub(ns::PUBSUB_OWNER, &member));
        sets(&mut world, juliet, at, &publish);
        sets(
            &mut world,
            juliet,
            at,
            &pubsub(ns::PUBSUB, &format!("<subscribe node='n' jid='{JULIET}'/>")),
        );
    }
    sets(&mut world, juliet, "pubsub.capulet.lit", &publish);
    let [stored, hats] = ["stored", "hats"].map(|name| ROOM.replace("crypt", name));
    for (room, persistent) in [(ROOM, "0"), (&stored, "1"), (&hats, "1")] {
        joins(&mut world, romeo, &format!("{room}/r"));
        let config = form(&[("muc#roomconfig_persistentroom", persistent)]);
        sets(
            &mut world,
            romeo,
            room,
            &format!("<query xmlns='{}'>{config}</query>", ns::MUC_OWNER),
        );
    }
    for room in [ROOM, &stored] {
        let item = format!("<item affiliation='owner' nick='j' jid='{JULIET}'/>");
        sets(
            &mut world,
            romeo,
            room,
            &format!("<query xmlns='{}'>{item}</query>", ns::MUC_ADMIN),
        );
    }
    let hat = form(&[
        ("hats#title", "Host"),
        ("hats#uri", "urn:host"),
        ("hats#jid", JULIET),
    ]);
    for step in ["create", "assign"] {
        sets(
            &mut world,
            romeo,
            &hats,
            &command(&format!("urn:xmpp:hats:commands:{step}"), &hat),
        );
    }
    let settings = SETTINGS.key("capulet.lit");
    let admins = format!("[\"{JULIET}\"]");
    world
        .options
        .runtime_settings
        .set("capulet.lit", "admins", Some(&admins));
    world
        .store
        .write(&[Write::SetField(settings, "admins".into(), admins.into())])
        .unwrap();
    world
}

fn assert_purged(world: &World) {
    assert_eq!(traces(world, "juliet"), [""; 0]);
    assert!(!format!("{:?}", world.room(ROOM).unwrap().inspect()).contains("juliet"));
    assert!(
        world
            .options
            .runtime_settings
            .for_domain("capulet.lit")
            .admins
            .is_empty()
    );
}

#[test]
fn a_removed_account_leaves_nothing_and_its_successor_has_another_occupant_id() {
    let mut world = world_with_rights();
    let occupant_id = |world: &mut World| {
        let client = world.enter(&format!("{JULIET}/balcony"));
        let presence = joins(world, client, &format!("{ROOM}/j"));
        assert_eq!(presence.matches("<occupant-id").count(), 1);
        presence
            .split("<occupant-id")
            .nth(1)
            .unwrap()
            .split('>')
            .next()
            .unwrap()
            .to_owned()
    };
    let old = occupant_id(&mut world);
    let host = world.host();
    finish(accounts::run(&host, &jid(JULIET), Operation::Remove)).unwrap();
    assert!(host.deleted.take()[0].file().ends_with("-a b.jpg"));
    assert_purged(&world);
    world
        .operate(&jid(JULIET), Operation::Create(keys("new")))
        .unwrap();
    let new = occupant_id(&mut world);
    assert_ne!(new, old);
    world
        .operate(&jid(JULIET), Operation::reset_password(keys("newer")))
        .unwrap();
    assert_eq!(occupant_id(&mut world), new);
}

#[test]
fn the_name_is_blocked_until_all_holders_have_confirmed() {
    for has_cluster in [false, true] {
        let mut world = world_with_rights();
        let mut host = world.host();
        (host.has_cluster, host.is_overloaded) = (has_cluster, true);
        finish(accounts::run(&host, &jid(JULIET), Operation::Remove)).unwrap();
        let created = finish(accounts::run(
            &host,
            &jid(JULIET),
            Operation::Create(keys("new")),
        ));
        assert_eq!(created, Err(AccountError::NotPurged));
        // Nodes read the settings from the store at intervals.
        world
            .options
            .runtime_settings
            .set("capulet.lit", "admins", None);
        finish(resume(&world.host(), "capulet.lit")).unwrap();
        assert_purged(&world);
    }
}

#[test]
fn an_interrupted_removal_is_completed() {
    for steps in (12..51).step_by(4) {
        let mut world = world_with_rights();
        let host = world.host();
        let juliet = jid(JULIET);
        let mut removal = Box::pin(accounts::run(&host, &juliet, Operation::Remove));
        for _ in 0..steps {
            assert!(
                removal
                    .as_mut()
                    .poll(&mut Context::from_waker(Waker::noop()))
                    .is_pending()
            );
        }
        drop(removal);
        world.now.0 += 60_000;
        finish(resume(&world.host(), "capulet.lit")).unwrap();
        assert_purged(&world);
    }
}

#[test]
fn no_user_of_a_name_in_a_directory_gets_a_role_of_the_configuration() {
    for (name, expected) in [
        (JULIET, Ok(())),
        ("admin@capulet.lit", Err(AccountError::HasRole)),
    ] {
        let mut world = crate::testing::new_world();
        let host = world.host();
        let log_in = |id| {
            finish(mirror::mirror(
                &host,
                &jid(name),
                &External::new(Source::Ldap, id),
            ))
            .map(drop)
        };
        assert_eq!(
            [log_in("first"), log_in("second")],
            [expected.clone(), expected],
            "{name}"
        );
    }
}

#[test]
fn no_user_chooses_the_name_of_a_removed_account() {
    use muster_proto::accounts::{register_uninvited, removed_at, single_sign_on};
    let mut world = crate::testing::new_world();
    let host = world.host();
    let juliet = jid(JULIET);
    let signs_on = |id: &str| {
        let user = single_sign_on::Identity {
            account: juliet.clone(),
            source: Source::Oidc,
            id: Some(id.into()),
            subject: None,
            alias: None,
            issued: Some(Timestamp(u64::MAX)),
            refresh_token: None,
        };
        finish(single_sign_on::admit(&host, &user)).is_ok()
    };
    let is_invited = |generation: Option<u64>| {
        let token = Token::new(jid("capulet.lit"), [7; 12]);
        let invitation = Invitation {
            account: true,
            expires: Timestamp(u64::MAX),
            generations: generation
                .map(|it| (JULIET.into(), it))
                .into_iter()
                .collect(),
            ..Invitation::default()
        };
        finish(muster_proto::store::Store::write(
            &host,
            invitation.creation_writes(&token),
        ))
        .unwrap();
        finish(register(&host, &juliet, &keys("new"), &token))
    };
    assert!(signs_on("first"));
    finish(accounts::run(&host, &juliet, Operation::Remove)).unwrap();

    let registered = finish(register_uninvited(&host, &juliet, &keys("new")));
    assert_eq!(registered, Err(AccountError::Exists));
    assert_eq!(is_invited(None), Err(AccountError::Exists));
    assert!(!signs_on("second") && signs_on("first"));

    finish(accounts::run(&host, &juliet, Operation::Remove)).unwrap();
    let generation = finish(removed_at(&host, &juliet)).unwrap();
    assert_eq!(is_invited(generation), Ok(false));
}
