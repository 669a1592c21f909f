//! Logins at another site than the account's home: two streams and the frames between them.

use base64::{Engine, engine::general_purpose::STANDARD};

use super::websocket::{OPEN, frame, heard};
use super::*;
use crate::sasl::bearer::{BearerError, BearerSupport};
use crate::site::homes::{HomeRecord, HomeState};
use crate::site::{Site, SiteId, SiteTable};
use crate::stream::relay::{BadFrame, RelayEffect, RelayFrame, RelayedClient};

const HOME: SiteId = SiteId(0);
const VISITED: SiteId = SiteId(1);
const SASL: &str = "xmlns='urn:ietf:params:xml:ns:xmpp-sasl'";
const SASL2: &str = "xmlns='urn:xmpp:sasl:2'";
const JULIET: &str = "juliet@capulet.lit";

/// A client at the visited site. Juliet has no record, so the primary site counts as her home.
struct Journey {
    visited: Scene,
    home: Option<Scene>,
    /// The bytes for the client, from both sites.
    written: Vec<u8>,
    /// The effects that the journey does not perform, with their site.
    others: Vec<(SiteId, Effect)>,
}

fn site(me: SiteId, channel: Channel) -> Scene {
    let scene = Scene::on(channel);
    let site = |name: &str| Site {
        name: name.into(),
        prefix: format!("{name}-"),
        ..Site::default()
    };
    scene.options.sites.set_table(SiteTable {
        me,
        version: 1,
        sites: vec![site("verona"), site("mantua")],
    });
    scene
}

fn auth(mechanism: &str, message: &str) -> String {
    format!(
        "<auth {SASL} mechanism='{mechanism}'>{}</auth>",
        STANDARD.encode(message)
    )
}

fn over_the_wire(frame: &RelayFrame) -> RelayFrame {
    let mut bytes = vec![];
    frame.write(&mut bytes);
    assert_eq!(RelayFrame::read(&bytes[..bytes.len() - 1]), Ok(None));
    RelayFrame::read(&bytes).unwrap().unwrap().0
}

impl Journey {
    fn on(channel: Channel) -> Self {
        Self {
            visited: site(VISITED, channel),
            home: None,
            written: vec![],
            others: vec![],
        }
    }

    fn opened() -> Self {
        let mut journey = Self::on(Channel::Plain);
        journey.says(HEADER);
        journey
    }

    /// Returns the answer of both sites.
    fn says(&mut self, text: &str) -> String {
        String::from_utf8(self.feeds(Input::Bytes(text.as_bytes()))).unwrap()
    }

    fn feeds(&mut self, input: Input<'_>) -> Vec<u8> {
        self.visited.answers(input);
        loop {
            match &mut self.home {
                _ if !self.visited.effects.is_empty() => self.step_visited(),
                Some(home) if !home.effects.is_empty() => self.step_home(),
                _ => return std::mem::take(&mut self.written),
            }
        }
    }

    fn step_visited(&mut self) {
        match self.visited.next() {
            Effect::Write(bytes) => self.written.extend(bytes),
            Effect::Relay(RelayEffect::Connect(HOME, stream, login)) => {
                let address = [192, 0, 2, 1].into();
                let stream = *stream;
                let client = RelayedClient {
                    address,
                    is_rate_limited: false,
                    is_direct_tls: false,
                    stream,
                };
                let RelayFrame::Open(client) = over_the_wire(&RelayFrame::Open(client.into()))
                else {
                    panic!()
                };
                let mut home = site(HOME, Channel::Clear);
                home.options.limits_relayed_logins = true;
                assert!(
                    client.is_rate_limited_at_home(&home.options),
                    "the home decides"
                );
                let options = &home.options;
                let features = &home.features;
                let env = Env {
                    now: ClusterTime(1),
                    date: Timestamp(1),
                    random: 1,
                    options,
                    features,
                    queue: Default::default(),
                    arrival: None,
                };
                home.stream = Stream::relayed(client.stream, VISITED, [8; 16], &env).unwrap();
                home.answers(Input::Relay(over_the_wire(&login)));
                self.home = Some(home);
            }
            Effect::Relay(RelayEffect::Send(frame)) => {
                let home = self.home.as_mut().unwrap();
                match over_the_wire(&frame) {
                    RelayFrame::Data(bytes) => home.answers(Input::Bytes(&bytes)),
                    RelayFrame::End(error) => home.answers(Input::End(error)),
                    RelayFrame::Disconnected => home.answers(Input::PeerClosed),
                    frame => home.answers(Input::Relay(frame)),
                }
            }
            Effect::Relay(RelayEffect::Disconnect) => self.home = None,
            Effect::Relay(RelayEffect::TakenOver) => {}
            other => self.others.push((VISITED, other)),
        }
    }

    fn step_home(&mut self) {
        let home = self.home.as_mut().unwrap();
        match home.next() {
            Effect::Write(bytes) if self.visited.stream.is_relayed() => self.written.extend(bytes),
            Effect::Write(bytes) => self.visited.answers(Input::Relay(RelayFrame::Data(bytes))),
            Effect::Relay(RelayEffect::Send(frame)) => {
                self.visited.answers(Input::Relay(over_the_wire(&frame)))
            }
            Effect::Lookup(account) => home.answers(Input::Credentials(Ok(
                juliet().filter(|_| is_account(&account, JULIET))
            ))),
            Effect::Derive(derivation) => home.answers(Input::Derived(derivation.run())),
            Effect::RequestSession(_) => {
                home.answers(Input::Bound(format!("{JULIET}/inn").parse().unwrap(), None))
            }
            other => self.others.push((HOME, other)),
        }
    }

    #[track_caller]
    fn fails_temporarily(&mut self, message: &str) {
        assert!(self.says(message).contains("<temporary-auth-failure/>"));
        assert!(self.visited.stream.wants_bytes() && !self.visited.stream.is_relayed());
    }
}

#[test]
fn a_pipelined_login_reaches_the_home_with_everything_that_follows_it() {
    let mut journey = Journey::opened();
    let bind = "<iq type='set' id='b'><bind xmlns='urn:ietf:params:xml:ns:xmpp-bind'/></iq>";
    let answer = journey.says(&format!(
        "{}{HEADER}{bind}<presence/>",
        auth("PLAIN", "\0Juliet\0r0m30")
    ));
    assert!(
        answer.starts_with("<success") && answer.contains("/inn</jid>"),
        "{answer}"
    );
    assert!(matches!(
        journey.others[..],
        [(HOME, Effect::LoggedIn(..)), (HOME, Effect::Stanza(_))]
    ));
    assert!(journey.visited.stream.account().is_none());
    assert!(
        journey.feeds(Input::Timeout(Timeout::Login)).is_empty(),
        "the home runs the timers"
    );
}

#[test]
fn the_home_checks_the_channel_binding_and_proves_the_offer_of_the_visited_site() {
    let first = "p=tls-exporter,,n=juliet,r=abc";
    let challenge = |heard: &str| {
        let text = heard
            .split_once("sasl'>")
            .unwrap()
            .1
            .split_once('<')
            .unwrap()
            .0;
        String::from_utf8(STANDARD.decode(text).unwrap()).unwrap()
    };
    let named = HEADER.replace("to=", "from='juliet@capulet.lit' to=");
    let mut local = Scene::on(Channel::tls(facts()));
    local.says(&named);
    local.answers(Input::Credentials(Ok(juliet())));
    local.effects.clear();
    local.says(&auth("SCRAM-SHA-512-PLUS", first));
    let Effect::Write(at_home) = local.next() else {
        panic!()
    };
    let at_home = challenge(&String::from_utf8(at_home).unwrap());

    for (exporter, verdict) in [([1; 32], "<success"), ([3; 32], "<not-authorized")] {
        let mut journey = Journey::on(Channel::tls(facts()));
        assert_eq!(journey.says(&named), "");
        assert!(matches!(
            journey.others[..],
            [(VISITED, Effect::Relay(RelayEffect::FindHashes(HOME, _)))]
        ));
        journey.feeds(Input::Hashes(Some(offered_hashes(juliet().as_ref()))));
        let abroad = challenge(&journey.says(&auth("SCRAM-SHA-512-PLUS", first)));
        let (nonce, rest) = abroad.split_once(',').unwrap();
        assert_eq!(
            rest,
            at_home.split_once(',').unwrap().1,
            "salt and downgrade protection are the same"
        );
        let salt = STANDARD
            .decode(rest[2..].split(',').next().unwrap())
            .unwrap();
        let hash = Hash::Sha512;
        let key = hash.hmac(&hash.pbkdf2(b"r0m30", &salt, 16), b"Client Key");
        let last = format!(
            "c={},{nonce}",
            STANDARD.encode([&b"p=tls-exporter,,"[..], &exporter].concat())
        );
        let signature = hash.hmac(
            &hash.digest(&key),
            format!("n=juliet,r=abc,{abroad},{last}").as_bytes(),
        );
        let proof: Vec<u8> = key.iter().zip(signature).map(|(a, b)| a ^ b).collect();
        let last = STANDARD.encode(format!("{last},p={}", STANDARD.encode(proof)));
        assert!(
            journey
                .says(&format!("<response {SASL}>{last}</response>"))
                .contains(verdict)
        );
    }
}

#[test]
fn after_a_failure_at_the_home_the_next_name_can_be_a_local_one() {
    let mut journey = Journey::opened();
    let both = auth("PLAIN", "\0juliet\0wrong") + &auth("PLAIN", "\0mantua-romeo\0r0m30");
    assert_eq!(journey.says(&both).matches("<not-authorized/>").count(), 1);
    assert!(matches!(
        journey.others[..],
        [
            (HOME, Effect::LoginFailed { .. }),
            (VISITED, Effect::Lookup(_))
        ]
    ));
    assert!(journey.home.is_none());
}

#[test]
fn failures_at_the_home_count_for_the_connection() {
    let mut journey = Journey::opened();
    let attempts = crate::stream::login::FAILURES_MAX as usize;
    assert!(
        journey
            .says(&auth("PLAIN", "\0nobody\0wrong").repeat(attempts))
            .contains("too many failed logins")
    );
}

#[test]
fn a_name_in_the_first_response_is_relayed_and_the_namespaces_of_the_header_stay_valid() {
    let message = STANDARD.encode("\0juliet\0r0m30");
    let mut journey = Journey::opened();
    assert!(
        journey
            .says(&format!("<auth {SASL} mechanism='PLAIN'/>"))
            .starts_with("<challenge")
    );
    assert!(
        journey
            .says(&format!("<response {SASL}>{message}</response>"))
            .starts_with("<success")
    );

    let mut journey = Journey::on(Channel::Plain);
    journey.says(
        "<s:stream xmlns:s='http://etherx.jabber.org/streams' xmlns='jabber:client' xmlns:x='urn:x' \
         to='capulet.lit' version='1.0'>",
    );
    journey.says(&format!(
        "<authenticate {SASL2} mechanism='PLAIN'><bind xmlns='urn:xmpp:bind:0'/></authenticate>"
    ));
    assert!(
        journey
            .says(&format!("<response {SASL2}>{message}</response>"))
            .contains("<bound")
    );
    assert_eq!(journey.says("<message><x:y/></message></s:stream>"), "");
    assert!(matches!(
        journey.others[1..],
        [(HOME, Effect::Stanza(_)), (HOME, Effect::AwaitSafe)]
    ));
}

#[test]
fn the_last_websocket_message_of_the_login_ends_at_the_visited_site() {
    let mut journey = Journey::on(Channel::Plain);
    journey.visited.stream = Stream::new(Channel::Plain, [7; 16]).framed(Framing::WebSocket);
    journey.feeds(Input::Bytes(&frame(0x81, OPEN.as_bytes())));
    let login = auth("PLAIN", "\0juliet\0r0m30");
    let frames = [
        frame(0x01, login.as_bytes()),
        frame(0x80, b" "),
        frame(0x81, OPEN.as_bytes()),
    ];
    let answers = heard(&journey.feeds(Input::Bytes(&frames.concat())));
    assert!(
        answers[0].starts_with("<success") && answers[2].contains("xmpp-bind"),
        "{answers:?}"
    );
}

#[test]
fn a_bearer_token_without_a_name_is_relayed_when_its_account_is_known() {
    let mut journey = Journey::on(Channel::Plain);
    let mut with_tokens = domain("capulet.lit", false);
    with_tokens.provider.bearer = BearerSupport::OAuthBearer;
    journey.visited.options.registries.domains = vec![with_tokens].into();
    journey.says(HEADER);
    journey.says(&auth("OAUTHBEARER", "n,,\u{1}auth=Bearer t\u{1}\u{1}"));
    assert!(matches!(
        journey.others[..],
        [(VISITED, Effect::VerifyBearer(_))]
    ));
    let outcome = Err(BearerError::OtherHome(JULIET.parse().unwrap()));
    journey
        .visited
        .answers(Input::BearerVerified(Box::new(BearerVerdict {
            outcome,
            discovery_url: None,
        })));
    let Effect::Relay(RelayEffect::Connect(HOME, _, RelayFrame::Login(login))) =
        journey.visited.next()
    else {
        panic!()
    };
    assert!(login.contains("OAUTHBEARER"));
}

#[test]
fn an_unreachable_home_and_a_move_are_temporary_failures() {
    let login = auth("PLAIN", "\0juliet\0r0m30");
    let mut journey = Journey::opened();
    journey.visited.options.sites.set_down(HOME, true);
    journey.fails_temporarily(&login);

    let mut journey = Journey::opened();
    let moving = HomeRecord {
        home: VISITED,
        version: 1,
        state: HomeState::Copying,
    };
    journey.visited.options.sites.homes().merge(JULIET, moving);
    journey.fails_temporarily(&login);

    let mut journey = Journey::on(Channel::Plain);
    journey.says(&HEADER.replace("to=", "from='juliet@capulet.lit' to="));
    assert!(
        String::from_utf8(journey.feeds(Input::Hashes(None)))
            .unwrap()
            .contains("SCRAM-SHA-512")
    );
    journey.fails_temporarily(&login);

    let mut journey = Journey::opened();
    journey.visited.says(&login);
    journey.visited.effects.clear();
    let answer = journey.feeds(Input::RelayLost("no route".into()));
    assert!(
        String::from_utf8(answer)
            .unwrap()
            .contains("<temporary-auth-failure/>")
    );
}

#[test]
fn a_relayed_stream_is_not_relayed_again() {
    let mut journey = Journey::opened();
    let elsewhere = HomeRecord {
        home: HOME,
        version: 1,
        state: HomeState::Active,
    };
    journey
        .visited
        .options
        .sites
        .homes()
        .merge("mantua-romeo@capulet.lit", elsewhere);
    journey.fails_temporarily(&auth("PLAIN", "\0mantua-romeo\0r0m30"));
    assert!(matches!(
        journey.others[..],
        [(HOME, Effect::LoginFailed { .. })]
    ));
}

#[test]
fn the_home_writes_the_error_of_the_visited_node_and_a_lost_home_closes_the_connection() {
    let mut journey = Journey::opened();
    journey.says(&(auth("PLAIN", "\0juliet\0r0m30") + HEADER));
    let answer = journey.feeds(Input::End(StreamCondition::SystemShutdown.into()));
    assert!(
        String::from_utf8(answer)
            .unwrap()
            .starts_with("<stream:error><system-shutdown")
    );
    assert!(!journey.visited.stream.wants_bytes());
    assert!(journey.feeds(Input::RelayLost("closed".into())).is_empty());
    assert!(matches!(
        journey.others.last(),
        Some((VISITED, Effect::Close(CloseReason::Lost)))
    ));
}

#[test]
fn frames_are_bounded_and_unreadable_control_frames_are_errors() {
    assert_eq!(RelayFrame::read(&[0, 0, 1, 0, 0]), Err(BadFrame));
    assert_eq!(RelayFrame::read(&[2, 0, 0, 0, 0]), Err(BadFrame));
    assert_eq!(RelayFrame::read(b"\x01\0\0\0\x05\"new\""), Err(BadFrame));
}

#[test]
fn the_home_accepts_no_client_certificate_from_a_branch() {
    let tls = TlsInfo {
        client_identities: vec![JULIET.parse().unwrap()],
        ..TlsInfo::default()
    };
    let mut journey = Journey::on(Channel::tls(tls));
    assert!(journey.says(HEADER).contains("EXTERNAL"));
    assert!(journey.says(&auth("EXTERNAL", JULIET)).contains("<failure"));
}

#[test]
fn a_home_that_has_written_no_success_does_not_get_the_next_login() {
    use RelayFrame::{Continue, Data, TakenOver};
    let failure = || Data(format!("<failure {SASL}><not-authorized/></failure>").into());
    for frames in [
        vec![TakenOver],
        vec![failure(), TakenOver],
        vec![TakenOver, failure()],
        vec![failure(), Continue],
        vec![failure(), Continue, TakenOver],
        vec![
            failure(),
            Data(format!("<success {SASL}/>").into()),
            TakenOver,
        ],
    ] {
        let mut visited = Journey::opened().visited;
        visited.says(&auth("PLAIN", "\0juliet\0r0m30"));
        for frame in frames.iter() {
            visited.answers(Input::Relay(frame.clone()));
        }
        visited.effects.clear();
        visited.says(&auth("PLAIN", "\0mantua-romeo\0r0m30"));
        assert!(
            !visited
                .effects
                .iter()
                .any(|it| matches!(it, Effect::Relay(RelayEffect::Send(_)))),
            "{frames:?}"
        );
    }
}

#[test]
fn the_home_checks_the_language_and_reads_no_bytes_before_the_login() {
    for (lang, is_kept) in [
        ("it".to_owned(), true),
        ("a".repeat(65), false),
        ("en'".to_owned(), false),
    ] {
        let mut journey = Journey::opened();
        journey.visited.stream.lang = Some(lang.into());
        journey.says(&auth("SCRAM-SHA-256", "n,,n=juliet,r=abc"));
        let mut home = journey.home.unwrap();
        assert_eq!(home.stream.lang.is_some(), is_kept);
        home.says("<iq");
        assert!(home.stream.is_closed());
    }
}
