//! Stanzas for accounts that are not in memory. The world panics if it loads an account from an
//! unavailable store.

use muster_proto::ns;
use muster_proto::session::Unloaded;
use muster_proto::site::SiteId;
use muster_proto::site::homes::{HomeRecord, HomeState};

use super::*;
use crate::testing::{enable_sites, new_world, options, stanza};

fn presence_from(from: &str) -> Stanza {
    stanza(&format!(
        "<presence from='{from}' to='juliet@capulet.lit'/>"
    ))
}

#[test]
fn presence_and_personal_events_load_no_contact() {
    let mut world = new_world();
    let (romeo, juliet) = lovers(&mut world);
    world.closes(juliet);
    assert!(world.session("juliet@capulet.lit").is_none());
    world.store.is_unavailable = true;
    world.says(romeo, "<presence><show>away</show></presence>");
    world.says(romeo, &format!("<presence to='{JULIET}'/>"));
    let event = format!(
        "<event xmlns='{}'><items node='mood'/></event>",
        ns::PUBSUB_EVENT
    );
    world.arrives(&format!(
        "<message type='headline' from='romeo@montague.lit' to='juliet@capulet.lit'>{event}</message>"
    ));
    world.says(romeo, "<presence type='unavailable'/>");
    world.store.is_unavailable = false;
    world.says(romeo, "<presence><show>dnd</show></presence>");
    let juliet = world.bind(JULIET);
    world.says(juliet, "<presence/>");
    assert!(
        world
            .hears_xml(juliet)
            .concat()
            .contains("<show>dnd</show>")
    );
}

#[test]
fn an_offline_contact_does_not_answer_the_probe_of_a_blocked_user() {
    let mut world = new_world();
    let (romeo, juliet) = lovers(&mut world);
    let block = "<block xmlns='urn:xmpp:blocking'><item jid='romeo@montague.lit'/></block>";
    world.says(juliet, &format!("<iq type='set' id='b'>{block}</iq>"));
    world.closes(juliet);
    world.closes(romeo);
    let romeo = world.bind(ROMEO);
    world.says(romeo, "<presence/>");
    assert_eq!(hears(&mut world, romeo), [format!("presence {ROMEO}")]);
}

#[test]
fn presence_of_other_servers_of_rooms_and_of_blacklisted_users_loads_the_account() {
    let options = options();
    options
        .runtime_settings
        .set("capulet.lit", "blocked", Some(r#"["tybalt@montague.lit"]"#));
    for from in [
        "paris@verona.lit/a",
        "hall@conference.capulet.lit/Nurse",
        "tybalt@montague.lit/a",
    ] {
        assert_eq!(
            Unloaded::decide(&presence_from(from), &options),
            Unloaded::Load,
            "{from}"
        );
    }
    assert_eq!(
        Unloaded::decide(&presence_from(ROMEO), &options),
        Unloaded::Skip(None)
    );
}

#[test]
fn a_site_ignores_presence_only_for_an_account_that_it_knows_as_its_own() {
    let options = options();
    enable_sites(&options);
    let decide = || Unloaded::decide(&presence_from(ROMEO), &options);
    assert_eq!(decide(), Unloaded::Load, "the load reads the stored record");
    for (version, home, expected) in [
        (1, SiteId::PRIMARY, Unloaded::Skip(None)),
        (2, SiteId(1), Unloaded::Load),
    ] {
        let record = HomeRecord {
            version,
            home,
            state: HomeState::Active,
        };
        options.sites.homes().merge("juliet@capulet.lit", record);
        assert_eq!(decide(), expected);
    }
}
