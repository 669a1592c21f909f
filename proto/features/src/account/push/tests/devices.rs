//! A registration belongs to a device.

use muster_proto::accounts::Revocation;
use muster_proto::machine::{Input, Order};

use super::super::registrations::REGISTRATIONS_MAX;
use super::*;

const DEVICE: &str = "AbCdEfGhIjKl";

#[test]
fn a_registration_follows_its_device_across_logins() {
    let first = format!("App/{DEVICE}");
    let renamed = format!("App.2/{DEVICE}");
    for (first, second, is_same) in [
        ("phone", "phone", true),
        (&first, &renamed, true),
        (&first, DEVICE, true),
        ("a/phone", "b/phone", false),
    ] {
        let mut verona = Verona::with(crate::testing::new_world(), false);
        verona.world.closes(verona.phone);
        let client = verona.world.enter(&format!("{JULIET}/{first}"));
        verona.enables(client, "phone");
        verona.world.closes(client);
        verona.phone = verona.world.enter(&format!("{JULIET}/{second}"));
        verona.sends(CHAT);
        verona.confirms();
        assert_eq!(
            verona.pushes_within(10),
            usize::from(!is_same),
            "{first}, {second}"
        );
        verona.sends(&format!(
            "<message to='{JULIET}/{second}' type='groupchat'><body>Hist!</body></message>"
        ));
        assert_eq!(
            verona.pushes_within(10),
            usize::from(is_same),
            "{first}, {second}"
        );
    }
}

#[test]
fn a_revoked_device_gets_no_notification_that_was_waiting() {
    let device = |name: &str| {
        Order::Revoke(Revocation {
            device: Some(name.into()),
            ..Revocation::default()
        })
    };
    for (order, expected) in [
        (device("phone"), 0),
        (Order::Revoke(Revocation::default()), 0),
        (Order::LogOut("phone".into()), 0),
        (Order::Remove, 0),
        (device("desk"), 1),
        (Order::LogOut("desk".into()), 1),
    ] {
        let mut verona = Verona::new(true);
        // The first notification waits for its answer, and the second message for
        // its acknowledgement.
        verona.sends(CHAT);
        verona.world.wait(5);
        assert_eq!(verona.world.hears(verona.app).len(), 1);
        verona.sends(CHAT);
        verona
            .world
            .session_input(JULIET, Input::Order(order.clone()));
        assert_eq!(verona.pushes_within(200), expected, "{order:?}");
        verona.sends(CHAT);
        assert_eq!(verona.pushes_within(10), expected, "{order:?}");
    }
}

#[test]
fn a_full_list_gives_up_only_a_device_that_was_unused_for_a_month() {
    let mut verona = Verona::new(false);
    verona.world.closes(verona.phone);
    let registers = |verona: &mut Verona, name: &str| {
        let client = verona.world.enter(&format!("{JULIET}/{name}"));
        let answer = verona.enables(client, name);
        verona.world.closes(client);
        answer
    };
    for number in 1..REGISTRATIONS_MAX {
        assert!(registers(&mut verona, &format!("old{number}")).contains("type='result'"));
    }
    assert!(registers(&mut verona, "new").contains("<policy-violation"));
    verona.world.wait(20 * 86_400);
    let phone = verona.world.enter(PHONE);
    verona.world.closes(phone);
    verona.world.wait(20 * 86_400);
    for number in 1..REGISTRATIONS_MAX {
        assert!(registers(&mut verona, &format!("new{number}")).contains("type='result'"));
    }
    assert!(registers(&mut verona, "new").contains("<policy-violation"));
    verona.sends(CHAT);
    let all = verona.pushed().concat();
    assert!(
        all.contains("node='phone'") && !all.contains("node='old"),
        "{all}"
    );
}

#[test]
fn a_registration_without_optional_fields_is_read() {
    let stored = r#"[{"number":7,"service":"push.example","node":"n","options":null,"failures":3,"resource":"phone"}]"#;
    assert!(serde_json::from_str::<super::super::registrations::Registrations>(stored).is_ok());
}
