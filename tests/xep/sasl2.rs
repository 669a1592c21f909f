//! Login in one round trip: SASL2 (XEP-0388), Bind 2 (XEP-0386) and tokens (FAST, XEP-0484).
//!
//! In the cluster each connection goes to the next node, so another node checks a token or
//! resumes a session.

use base64::{Engine, engine::general_purpose::STANDARD};
use muster_kit::protocol::sasl::Scram;
use muster_proto::Element;
use muster_tests::setup::chat;
use muster_tests::stage::PASSWORD;
use muster_tests::{Player, Stage, on_every_stage};
use openssl::{hash::MessageDigest, pkey::PKey, sign::Signer};

const SASL2: &str = "urn:xmpp:sasl:2";
const SM: &str = "urn:xmpp:sm:3";
const PHONE: &str = "<user-agent id='d4565fa7-4d72-4749-b3d3-740edbf87770'/>";
const TABLET: &str = "<user-agent id='0b1c7a52-5c4e-4f0e-9d57-3a1f6a0c2e11'/>";
const BIND: &str = "<bind xmlns='urn:xmpp:bind:0'><tag>Dino</tag></bind>";
const BOUND: &str = "<bound xmlns='urn:xmpp:bind:0'>{any}</bound>";
const REQUEST_TOKEN: &str = "<request-token xmlns='urn:xmpp:fast:0' mechanism='HT-SHA-256-NONE'/>";
const FAST: &str = "<fast xmlns='urn:xmpp:fast:0'/>";

/// Opens a stream for Juliet. Returns the connection and her user name at the server.
fn connect(stage: &mut Stage) -> (Player, String) {
    stage.account("juliet@capulet.lit");
    let player = stage.visit();
    let features = player.client(|client| client.open("capulet.lit"));
    assert!(features.has_child("authentication", SASL2), "{features:?}");
    let user = player.client(|client| client.real_name("juliet"));
    (player, user)
}

fn authenticate(player: &Player, mechanism: &str, response: &[u8], inline: &[&str]) {
    player.says(&format!(
        "<authenticate xmlns='{SASL2}' mechanism='{mechanism}'><initial-response>{}</initial-response>{}</authenticate>",
        STANDARD.encode(response),
        inline.concat()
    ));
}

fn with_password(stage: &mut Stage, password: &str, inline: &[&str]) -> Player {
    let (player, user) = connect(stage);
    authenticate(
        &player,
        "PLAIN",
        format!("\0{user}\0{password}").as_bytes(),
        inline,
    );
    player
}

fn with_token(stage: &mut Stage, token: &str, inline: &[&str]) -> Player {
    let (player, user) = connect(stage);
    authenticate(
        &player,
        "HT-SHA-256-NONE",
        &[user.as_bytes(), b"\0", &hmac(token, "Initiator")].concat(),
        inline,
    );
    player
}

fn hmac(token: &str, text: &str) -> Vec<u8> {
    let key = PKey::hmac(token.as_bytes()).unwrap();
    Signer::new(MessageDigest::sha256(), &key)
        .unwrap()
        .sign_oneshot_to_vec(text.as_bytes())
        .unwrap()
}

/// Expects `<success/>` with these answers and a full JID. Stream features follow, unless a
/// session was resumed.
fn succeeds(player: &Player, answers: &str) -> Element {
    let success = player.hears(&format!(
        "<success xmlns='{SASL2}'>{answers}{{any}}</success>"
    ));
    player.bound(
        &success
            .get_child("authorization-identifier", SASL2)
            .unwrap()
            .text(),
    );
    assert_eq!(player.account(), "juliet@capulet.lit");
    if !success.has_child("resumed", SM) {
        player.hears("<stream:features>{any}</stream:features>");
    }
    success
}

fn fails(player: &Player, condition: &str) {
    player.hears(&format!(
        "<failure xmlns='{SASL2}'><{condition} xmlns='urn:ietf:params:xml:ns:xmpp-sasl'/></failure>"
    ));
}

fn additional_data(success: &Element) -> Vec<u8> {
    STANDARD
        .decode(success.get_child("additional-data", SASL2).unwrap().text())
        .unwrap()
}

/// Logs a device in with the password, and out again. Returns its token.
fn obtain_token(stage: &mut Stage, device: &str) -> String {
    let player = with_password(stage, PASSWORD, &[device, BIND, REQUEST_TOKEN]);
    let success = succeeds(
        &player,
        "<token xmlns='urn:xmpp:fast:0' token='{any}' expiry='{any}'/>",
    );
    player.leaves();
    success
        .get_child("token", "urn:xmpp:fast:0")
        .unwrap()
        .attr("token")
        .unwrap()
        .to_owned()
}

on_every_stage! {
    fn scram_logs_in_without_a_stream_restart(stage: &mut Stage) {
        let romeo = stage.enter("romeo@montague.lit/orchard");
        let (juliet, user) = connect(stage);
        let mut scram = Scram::new("SCRAM-SHA-256", &user, PASSWORD, None);
        authenticate(&juliet, "SCRAM-SHA-256", scram.first().as_bytes(), &[]);
        let challenge = juliet.hears(&format!("<challenge xmlns='{SASL2}'>{{any}}</challenge>"));
        let response = scram.answer(&String::from_utf8(STANDARD.decode(challenge.text()).unwrap()).unwrap());
        let success = juliet.asks(
            &format!("<response xmlns='{SASL2}'>{}</response>", STANDARD.encode(response)),
            &format!("<success xmlns='{SASL2}'><authorization-identifier>juliet@capulet.lit</authorization-identifier>{{any}}</success>"),
        );
        assert!(scram.accepts(&String::from_utf8(additional_data(&success)).unwrap()));

        stage.scene("Without Bind 2 she binds as in RFC 6120");
        juliet.hears("<stream:features><bind xmlns='urn:ietf:params:xml:ns:xmpp-bind'>{any}</bind>{any}</stream:features>");
        juliet.bound(&juliet.client(|client| client.bind(Some("balcony"))).unwrap());
        chat(&juliet, &romeo, "Ay me!");
    }

    fn a_failure_allows_another_attempt(stage: &mut Stage) {
        let (juliet, user) = connect(stage);
        authenticate(&juliet, "LOGIN", b"juliet", &[]);
        fails(&juliet, "invalid-mechanism");
        authenticate(&juliet, "PLAIN", format!("\0{user}\0wrong").as_bytes(), &[PHONE, BIND, REQUEST_TOKEN]);
        fails(&juliet, "not-authorized");
        authenticate(&juliet, "PLAIN", format!("\0{user}\0{PASSWORD}").as_bytes(), &[PHONE, BIND]);
        let success = succeeds(&juliet, BOUND);
        assert!(!success.has_child("token", "urn:xmpp:fast:0"), "the requests of a failed attempt are forgotten");
    }

    fn bind_enables_carbons_inline(stage: &mut Stage) {
        let romeo = stage.enter("romeo@montague.lit/orchard");
        let balcony = stage.enter("juliet@capulet.lit/balcony");
        let bind = "<bind xmlns='urn:xmpp:bind:0'><tag>Dino</tag><enable xmlns='urn:xmpp:carbons:2'/></bind>";
        let phone = with_password(stage, PASSWORD, &[PHONE, bind]);
        succeeds(&phone, BOUND);
        assert!(phone.name().starts_with("juliet/Dino/"), "{}", phone.name());
        chat(&romeo, &balcony, "Hist!");
        phone.hears("<message from='juliet@capulet.lit' type='chat'><received xmlns='urn:xmpp:carbons:2'>{any}</received></message>");
    }

    fn bind_omits_only_the_offline_messages_that_are_archived(stage: &mut Stage) {
        let romeo = stage.enter("romeo@montague.lit/orchard");
        stage.account("juliet@capulet.lit");
        let foreign = "<stanza-id xmlns='urn:xmpp:sid:0' by='gateway.lit' id='1'/>";
        for (body, hint) in [("archived", "store"), ("not archived", "no-permanent-store")] {
            romeo.says(&format!(
                "<message to='juliet@capulet.lit' type='chat'><body>{body}</body>{foreign}<{hint} xmlns='urn:xmpp:hints'/></message>"
            ));
        }
        romeo.reaches("juliet@capulet.lit");
        let phone = with_password(stage, PASSWORD, &[PHONE, BIND]);
        succeeds(&phone, BOUND);
        phone.asks("<presence/>", "<presence _='{any}'>{any}</presence>");
        phone.hears("<message from='{romeo}' type='chat'><body>not archived</body>{any}</message>");
    }

    fn a_device_keeps_its_resource_and_replaces_its_old_session(stage: &mut Stage) {
        let [old, tablet, new] = [PHONE, TABLET, PHONE].map(|device| {
            let player = with_password(stage, PASSWORD, &[device, BIND]);
            succeeds(&player, BOUND);
            player
        });
        assert_eq!(old.jid(), new.jid());
        assert_ne!(tablet.jid(), new.jid());
        old.hears_the_end("conflict");
        chat(&tablet, &new, "A note");
    }

    fn a_token_resumes_a_session_in_one_round_trip(stage: &mut Stage) {
        let romeo = stage.enter("romeo@montague.lit/orchard");
        let token = obtain_token(stage, PHONE);
        let bind = format!("<bind xmlns='urn:xmpp:bind:0'><enable xmlns='{SM}' resume='true'/></bind>");
        let phone = with_token(stage, &token, &[PHONE, FAST, &bind]);
        let success = succeeds(&phone, BOUND);
        assert_eq!(additional_data(&success), hmac(&token, "Responder"), "the server proves that it knows the token");
        let enabled = success.get_child("bound", "urn:xmpp:bind:0").unwrap().get_child("enabled", SM).unwrap();
        let (id, address) = (enabled.attr("id").unwrap(), phone.jid());
        chat(&romeo, &phone, "Hist!");
        phone.vanishes();

        stage.scene("She resumes, and gets the unacknowledged message again");
        let resume = format!("<resume xmlns='{SM}' previd='{id}' h='0'/>");
        let again = with_token(stage, &token, &[PHONE, FAST, &resume, &bind]);
        let success = succeeds(&again, &format!("<resumed xmlns='{SM}' previd='{id}' h='0'/>"));
        assert!(again.jid() == address && !success.has_child("bound", "urn:xmpp:bind:0"), "{success:?}");
        again.hears("<message from='{romeo}' type='chat'><body>Hist!</body>{any}</message>");
    }

    fn a_failed_resumption_falls_back_to_a_new_session(stage: &mut Stage) {
        let romeo = stage.enter("romeo@montague.lit/orchard");
        let resume = format!("<resume xmlns='{SM}' previd='unknown' h='0'/>");
        let phone = with_password(stage, PASSWORD, &[PHONE, &resume, BIND]);
        succeeds(&phone, &format!("<failed xmlns='{SM}'><item-not-found xmlns='urn:ietf:params:xml:ns:xmpp-stanzas'/></failed>{BOUND}"));
        chat(&romeo, &phone, "Hist!");
    }

    fn a_token_belongs_to_one_device_until_it_is_invalidated(stage: &mut Stage) {
        let [phone, tablet] = [PHONE, TABLET].map(|device| obtain_token(stage, device));
        fails(&with_token(stage, &phone, &[TABLET, FAST, BIND]), "not-authorized");
        fails(&with_token(stage, "guessed", &[PHONE, FAST, BIND]), "not-authorized");

        stage.scene("The phone logs out (XEP-0484 §3.6)");
        succeeds(&with_token(stage, &phone, &[PHONE, "<fast xmlns='urn:xmpp:fast:0' invalidate='true'/>", BIND]), BOUND);
        fails(&with_token(stage, &phone, &[PHONE, FAST, BIND]), "credentials-expired");
        succeeds(&with_token(stage, &tablet, &[TABLET, FAST, BIND]), BOUND);

        stage.scene("Only a client that proves the token learns that it has ended");
        fails(&with_token(stage, "guessed", &[PHONE, FAST, BIND]), "not-authorized");
        fails(&with_token(stage, &phone, &[TABLET, FAST, BIND]), "not-authorized");

        stage.scene("The tablet exchanges its token for a new one");
        let exchange = [TABLET, "<fast xmlns='urn:xmpp:fast:0' invalidate='true'/>", BIND, REQUEST_TOKEN];
        let success = succeeds(&with_token(stage, &tablet, &exchange), BOUND);
        let new = success.get_child("token", "urn:xmpp:fast:0").unwrap().attr("token").unwrap();
        fails(&with_token(stage, &tablet, &[TABLET, FAST, BIND]), "credentials-expired");
        succeeds(&with_token(stage, new, &[TABLET, FAST, BIND]), BOUND);
    }

    fn an_old_token_works_until_the_new_one_is_used(stage: &mut Stage) {
        let old = obtain_token(stage, PHONE);
        let success = succeeds(&with_token(stage, &old, &[PHONE, FAST, BIND, REQUEST_TOKEN]), BOUND);
        let new = success.get_child("token", "urn:xmpp:fast:0").unwrap().attr("token").unwrap();
        for token in [&old, new] {
            succeeds(&with_token(stage, token, &[PHONE, FAST, BIND]), BOUND);
        }
        fails(&with_token(stage, &old, &[PHONE, FAST, BIND]), "not-authorized");
    }

    fn a_new_password_revokes_tokens(stage: &mut Stage) {
        let token = obtain_token(stage, PHONE);
        let balcony = stage.bind("juliet@capulet.lit/balcony");
        let user = balcony.client(|client| client.real_name("juliet"));
        balcony.asks(
            &format!("<iq id='r' type='set'><query xmlns='jabber:iq:register'><username>{user}</username><password>by any other name</password></query></iq>"),
            "<iq id='r' type='result'/>",
        );
        fails(&with_token(stage, &token, &[PHONE, FAST, BIND]), "not-authorized");
        succeeds(&with_password(stage, "by any other name", &[PHONE, BIND]), BOUND);
    }
}
