//! Random stanzas in random order. Nothing panics, the server's output is XML, the replica of each
//! machine stays equal (the test environment checks that at every step), and clients that sent
//! nothing invalid are still served.
//!
//! Each test runs for a moment; `make fuzz SECONDS=600` runs longer. A failure
//! names its seed, and `FUZZ_SEED` plays it again.

mod generator;
mod rng;

use std::time::{Duration, Instant};

use muster_kit::client::{Client, StreamEvent};
use muster_proto::Jid;
use muster_proto::form::Form;
use muster_tests::{Player, Stage};

use rng::Rng;

/// Tries seeds until the time is over.
fn try_for_a_moment(play: impl Fn(&mut Rng) + std::panic::RefUnwindSafe) {
    let number = |name: &str| {
        std::env::var(name)
            .ok()
            .and_then(|value| value.parse::<u64>().ok())
    };
    let seconds = number("FUZZ_SECONDS").unwrap_or(1);
    let deadline = Instant::now() + Duration::from_secs(seconds);
    let mut seed = number("FUZZ_SEED").unwrap_or(1);
    loop {
        if std::panic::catch_unwind(|| play(&mut Rng::new(seed))).is_err() {
            panic!("play it again with FUZZ_SEED={seed}");
        }
        seed += 1;
        if Instant::now() >= deadline {
            return;
        }
    }
}

#[test]
#[ignore = "slow: make test-all"]
fn whatever_people_say_those_who_say_nothing_wrong_are_served() {
    try_for_a_moment(|chance| {
        let mut stage = Stage::memory();
        let witness = stage.enter("benvolio@montague.lit/street");
        let names = [
            "romeo@montague.lit/orchard",
            "juliet@capulet.lit/balcony",
            "juliet@capulet.lit/phone",
        ];
        let enter = |stage: &mut Stage, name: &str| {
            // Not `Stage::enter`: it asks things of everybody, and some are in
            // the middle of a word.
            let player = stage.bind(name);
            player.says("<presence/>");
            player
        };
        let mut players: Vec<Player> = names.iter().map(|name| enter(&mut stage, name)).collect();
        for _ in 0..150 {
            let who = chance.below(players.len());
            let mut said = generator::stanza(chance);
            if chance.one_in(4) {
                said = chance.spoil(said);
            }
            players[who].says_bytes(&said);
            if players[who].client(hears_the_end) || chance.one_in(50) {
                players[who].vanishes();
                players[who] = enter(&mut stage, names[who]);
            }
        }
        for player in &players {
            player.client(hears_the_end);
        }
        witness.asks(
            "<iq id='p1' type='get'><ping xmlns='urn:xmpp:ping'/></iq>",
            "<iq id='p1' type='result'/>",
        );
    });
}

#[test]
#[ignore = "slow: make test-all"]
fn whatever_strangers_say_those_who_are_in_are_served() {
    try_for_a_moment(|chance| {
        let mut stage = Stage::memory();
        let witness = stage.enter("benvolio@montague.lit/street");
        for _ in 0..40 {
            let stranger = stage.visit();
            for _ in 0..chance.below(6) + 1 {
                let said = generator::knock(chance);
                let said = if chance.one_in(3) {
                    chance.spoil(said)
                } else {
                    said
                };
                for piece in said.chunks(chance.below(said.len().max(1)) + 1) {
                    stranger.client(|client| client.send(piece));
                }
            }
            stranger.client(hears_the_end);
        }
        witness.asks(
            "<iq id='p1' type='get'><ping xmlns='urn:xmpp:ping'/></iq>",
            "<iq id='p1' type='result'/>",
        );
    });
}

#[test]
#[ignore = "slow: make test-all"]
fn a_prepared_address_stays_as_it_is() {
    try_for_a_moment(|chance| {
        for _ in 0..500 {
            let text = generator::address(chance);
            let text = String::from_utf8_lossy(&chance.spoil(text.into_bytes())).into_owned();
            let Ok(jid) = Jid::new(&text) else { continue };
            assert_eq!(Jid::new(jid.as_str()).as_ref(), Ok(&jid), "{text:?}");
            assert!(jid.as_str().starts_with(jid.to_bare().as_str()), "{text:?}");
            assert!(
                jid.domain().as_str().len() <= 1023 && !jid.domain().as_str().is_empty(),
                "{text:?}"
            );
        }
    });
}

#[test]
#[ignore = "slow: make test-all"]
fn a_form_that_was_read_is_written_and_read_alike() {
    try_for_a_moment(|chance| {
        for _ in 0..200 {
            let written = generator::form(chance).into_bytes();
            let text = chance.spoil(written);
            let Ok(element) = String::from_utf8_lossy(&text).parse::<minidom::Element>() else {
                continue;
            };
            let Ok(form) = Form::parse(&element) else {
                continue;
            };
            let again = Form::parse(&form.to_element()).expect("the server reads its own forms");
            assert_eq!(again.to_element(), form.to_element());
        }
    });
}

/// Hears all there is, which is checked to be XML; whether the stream has ended.
fn hears_the_end(client: &mut Client) -> bool {
    loop {
        match client.next(Duration::ZERO) {
            None => return false,
            Some(StreamEvent::End | StreamEvent::Closed) => return true,
            Some(StreamEvent::Header(_) | StreamEvent::Element(_)) => {}
        }
    }
}
