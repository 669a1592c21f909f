//! The error for a message reaches its sender, also after the sending session has ended.

use muster_proto::archive::ARCHIVE;
use muster_proto::federation::{Federation, Rules};
use muster_proto::ns;
use muster_proto::options::Component;
use muster_proto::stanza::Facts;
use muster_proto::store::Page;

use super::*;

const PHONE: &str = "juliet@capulet.lit/phone";

fn bounce(world: &mut World, id: &str, content: &str) {
    let error = format!(
        "<error type='cancel'><gone xmlns='{}'/></error>",
        ns::STANZAS
    );
    world.arrives(&format!(
        "<message type='error' id='{id}' from='{ROMEO}' to='{JULIET}'>{content}{error}</message>"
    ));
}

fn error_ids(stanzas: impl IntoIterator<Item = Stanza>) -> Vec<String> {
    let errors = stanzas
        .into_iter()
        .filter(|stanza| stanza.facts.contains(Facts::ERROR));
    errors
        .map(|error| error.id.as_deref().unwrap_or_default().to_owned())
        .collect()
}

fn errors_at_login(world: &mut World) -> Vec<String> {
    let phone = world.bind(PHONE);
    world.says(phone, "<presence/>");
    error_ids(world.hears(phone))
}

fn archive(world: &World) -> Vec<Stanza> {
    let page = ARCHIVE.page(
        "juliet@capulet.lit",
        Page {
            limit: 10,
            ..Page::default()
        },
    );
    world
        .store
        .select(page)
        .into_iter()
        .map(|(_, stanza)| stanza)
        .collect()
}

#[test]
fn the_failure_of_a_server_or_a_component_waits_offline_and_in_the_archive() {
    for domain in ["other.example", "gateway.capulet.lit"] {
        let mut world = crate::testing::new_world();
        world.options.federation = Federation::new(Rules {
            dns: true,
            ..Rules::default()
        });
        world.options.components.push(Component {
            name: "gateway.capulet.lit".into(),
            ..Component::default()
        });
        let juliet = world.enter(JULIET);
        let gateway = world.connect_component("gateway.capulet.lit");
        world.says(
            juliet,
            &format!(
                "<message to='nurse@{domain}' type='chat' id='m'><body>Hist!</body></message>"
            ),
        );
        world.closes(juliet);
        world.leaves(gateway);
        world.wait(31);
        assert_eq!(error_ids(archive(&world)), ["m"], "{domain}");
        assert_eq!(errors_at_login(&mut world), ["m"], "{domain}");
    }
}

#[test]
fn another_device_gets_the_error_but_none_for_a_chat_state() {
    let mut world = crate::testing::new_world();
    let phone = world.enter(PHONE);
    bounce(
        &mut world,
        "typing",
        &format!("<composing xmlns='{}'/>", ns::CHAT_STATES),
    );
    bounce(&mut world, "text", "<body>Hist!</body>");
    assert_eq!(error_ids(world.hears(phone)), ["text"]);
    assert!(matches!(&archive(&world)[..], [error] if !error.facts.contains(Facts::BODY)));
}

#[test]
fn an_unacknowledged_error_outlives_its_session() {
    let mut world = crate::testing::new_world();
    let juliet = world.enter(JULIET);
    world.enables(juliet, true, Some(60));
    world.leaves(juliet);
    bounce(&mut world, "m", "");
    world.wait(100);
    assert_eq!(errors_at_login(&mut world), ["m"]);
}
