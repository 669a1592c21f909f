//! Conversations with a stream: bytes in, bytes and effects out.

mod component;
mod garbage;
mod inline;
mod login;
mod managed;
mod open;
mod opening;
mod relay;
mod server;
mod tasks;
mod websocket;

use jid::BareJid;

use super::*;
use crate::hooks::Features;
use crate::machine::{ClusterTime, Env, Timestamp};
use crate::ns;
use crate::options::{Domain, Options};
use crate::registries::Registries;
use crate::sasl::Hash;

const HEADER: &str = "<?xml version='1.0'?><stream:stream xmlns='jabber:client' to='capulet.lit' version='1.0' \
                      xmlns:stream='http://etherx.jabber.org/streams'>";
/// The server's header. `ID` stands for anything unpredictable.
const GREETING: &str = "<?xml version='1.0'?><stream:stream xmlns='jabber:client' \
                        xmlns:stream='http://etherx.jabber.org/streams' id='ID' from='capulet.lit' version='1.0' \
                        xml:lang='en'>";
const MECHANISMS: &str = "<stream:features><mechanisms xmlns='urn:ietf:params:xml:ns:xmpp-sasl'>\
                          <mechanism>SCRAM-SHA-256</mechanism><mechanism>SCRAM-SHA-1</mechanism>\
                          <mechanism>PLAIN</mechanism></mechanisms>\
                          <authentication xmlns='urn:xmpp:sasl:2'><mechanism>SCRAM-SHA-256</mechanism>\
                          <mechanism>SCRAM-SHA-1</mechanism><mechanism>PLAIN</mechanism><inline>\
                          <bind xmlns='urn:xmpp:bind:0'><inline/></bind><sm xmlns='urn:xmpp:sm:3'/><fast xmlns='urn:xmpp:fast:0'>\
                          <mechanism>HT-SHA-256-NONE</mechanism></fast></inline>\
                          </authentication></stream:features>";
const BIND: &str = "<stream:features><bind xmlns='urn:ietf:params:xml:ns:xmpp-bind'><required/></bind>\
                    <session xmlns='urn:ietf:params:xml:ns:xmpp-session'><optional/></session>\
                    <ver xmlns='urn:xmpp:features:rosterver'/><sub xmlns='urn:xmpp:features:pre-approval'/>\
                    </stream:features>";

/// A client and the world around its stream.
struct Scene {
    stream: Stream,
    options: Options,
    features: Features,
    effects: Vec<Effect>,
    now: ClusterTime,
}

fn domain(name: &str, anonymous: bool) -> Domain {
    Domain {
        name: name.to_owned(),
        conference: format!("conference.{name}"),
        admins: vec![],
        anonymous,
        ..Domain::default()
    }
}

fn facts() -> TlsInfo {
    TlsInfo {
        exporter: Some(vec![1; 32]),
        unique: None,
        server_end_point: Some(vec![2; 32]),
        client_identities: vec![],
        server_names: vec![],
    }
}

impl Scene {
    fn on(channel: Channel) -> Self {
        let domains = vec![domain("capulet.lit", false), domain("masks.lit", true)];
        Self {
            stream: Stream::new(channel, [7; 16]),
            options: Options {
                registries: Registries::new(domains.into()),
                ..Options::default()
            },
            features: Features::new(vec![]),
            effects: vec![],
            now: ClusterTime(1),
        }
    }

    /// Juliet, logged in over a plain listener, with the features of bind before her.
    fn logged_in() -> Self {
        let mut scene = Self::on(Channel::Plain);
        scene.says(HEADER);
        scene.says(
            "<auth xmlns='urn:ietf:params:xml:ns:xmpp-sasl' mechanism='PLAIN'>AGp1bGlldAByMG0zMA==</auth>",
        );
        scene.answers(Input::Credentials(Ok(juliet())));
        let Some(Effect::Derive(derivation)) = scene.effects.pop() else {
            panic!()
        };
        scene.answers(Input::Derived(derivation.run()));
        scene.says(HEADER);
        scene.effects.clear();
        scene
    }

    /// Juliet on her balcony.
    fn bound() -> Self {
        let mut scene = Self::logged_in();
        scene.says("<iq type='set' id='b'><bind xmlns='urn:ietf:params:xml:ns:xmpp-bind'/></iq>");
        scene.answers(Input::Bound(
            "juliet@capulet.lit/balcony".parse().unwrap(),
            None,
        ));
        scene.effects.clear();
        scene
    }

    fn answers(&mut self, input: Input<'_>) {
        let env = Env {
            now: self.now,
            date: Timestamp(1),
            random: 1,
            options: &self.options,
            features: &self.features,
            queue: Default::default(),
            arrival: None,
        };
        self.stream.handle(input, &env, &mut self.effects);
    }

    /// Lets a planned close continue after so many silent milliseconds.
    fn waits(&mut self, millis: u64) {
        self.now.0 += millis;
        self.answers(Input::ContinueClose {
            is_peer_silent: true,
        });
    }

    fn says(&mut self, text: &str) {
        self.answers(Input::Bytes(text.as_bytes()));
    }

    /// The bytes that were written since the last call. There must be no earlier effect.
    fn hears(&mut self) -> String {
        if self.effects.is_empty() {
            String::new()
        } else {
            match self.effects.remove(0) {
                Effect::Write(bytes) => without_ids(&String::from_utf8(bytes).unwrap()),
                other => panic!("{other:?}"),
            }
        }
    }

    /// The next effect is a login that failed: account, mechanism and reason.
    fn fails_to_log_in(&mut self) -> (Option<String>, String, String) {
        match self.next() {
            Effect::LoginFailed {
                account,
                method,
                refusal,
            } => (
                account.map(|account| account.to_string()),
                method.mechanism,
                refusal.reason.into_owned(),
            ),
            other => panic!("{other:?}"),
        }
    }

    /// The next effect.
    fn next(&mut self) -> Effect {
        self.effects.remove(0)
    }

    /// The stream has written nothing yet, and waits until the stanzas of the peer are
    /// safe. They are now.
    #[track_caller]
    fn becomes_safe(&mut self) {
        assert!(matches!(self.next(), Effect::AwaitSafe) && self.effects.is_empty());
        self.answers(Input::Safe);
    }

    /// The stream ended with this condition, and the client was informed.
    #[track_caller]
    fn ends_with(&mut self, condition: StreamCondition) {
        let heard = self.hears();
        let error = format!(
            "<stream:error><{} xmlns='{}'",
            condition.name(),
            crate::ns::STREAMS
        );
        assert!(
            heard.contains(&error) && heard.ends_with("</stream:error></stream:stream>"),
            "{heard}"
        );
        match self.next() {
            Effect::Close(CloseReason::Failed(error)) => assert_eq!(error.condition, condition),
            other => panic!("{other:?}"),
        }
        assert!(self.stream.is_closed() && self.effects.is_empty());
        self.says("<presence/>");
        assert!(self.effects.is_empty());
    }
}

fn juliet() -> Option<Credentials> {
    Some(Credentials::derive("r0m30", [5; 32], 16).unwrap())
}

/// Replaces 32 hexadecimal digits by `ID`.
fn without_ids(text: &str) -> String {
    let mut left = text;
    let mut clean = String::new();
    while let Some(c) = left.chars().next() {
        let is_id = left.len() >= 32 && left.bytes().take(32).all(|byte| byte.is_ascii_hexdigit());
        clean.push_str(if is_id { "ID" } else { &left[..c.len_utf8()] });
        left = &left[if is_id { 32 } else { c.len_utf8() }..];
    }
    clean
}

fn is_account(jid: &BareJid, name: &str) -> bool {
    jid.as_str() == name
}

/// Elements that are nested so deeply.
fn nested(depth: usize) -> String {
    "<d>".repeat(depth) + &"</d>".repeat(depth)
}

/// Whether the stanza is the error for an exceeded limit, addressed to `to`.
fn is_refusal(stanza: &Stanza, to: &str) -> bool {
    let error = stanza.child("error", ns::CLIENT);
    stanza.kind.type_name() == Some("error")
        && stanza
            .to
            .as_ref()
            .is_some_and(|address| address.as_str() == to)
        && error.is_some_and(|error| error.has_child("policy-violation", ns::STANZAS))
}
