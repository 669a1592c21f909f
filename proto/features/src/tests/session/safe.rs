//! Managed clients whose node outlives the owner of their account, and stanzas
//! that are counted late.

use jid::BareJid;
use muster_proto::hooks::Features;
use muster_proto::machine::{
    ClusterTime, Effect, Env, Incarnation, Input, Machine, Out, SessionRequest, SocketId, Step,
    Timestamp, ToSocket,
};
use muster_proto::session::{Change, Session, SmEvent};
use muster_proto::stanza::MessageType;
use muster_proto::store::{Query, Reply, StoreError};

use super::*;
use crate::testing::options;

const MESSAGE: &str = "<message to='romeo@montague.lit' type='chat'><body/></message>";

/// A step of a machine without a replica.
fn step(session: &mut Session, input: Input) -> Out<Session> {
    with_env(|step| session.handle(input, step))
}

fn with_env(run: impl FnOnce(&mut Step<'_, Session>)) -> Out<Session> {
    let options = options();
    let features = Features::new(vec![]);
    let env = Env {
        now: ClusterTime::from_millis(1),
        date: Timestamp(1),
        random: 1,
        options: &options,
        features: &features,
        queue: Default::default(),
        arrival: None,
    };
    let mut step = Step::new(env);
    run(&mut step);
    step.out
}

/// Juliet's session, with one client.
fn juliet() -> Session {
    let mut session = Session::new(BareJid::new("juliet@capulet.lit").unwrap());
    let socket = SocketId {
        node: Incarnation(1),
        number: 1,
    };
    let request = SessionRequest::Bind {
        resource: Some("balcony".into()),
        anonymous: true,
        inline: None,
    };
    step(
        &mut session,
        Input::Login {
            socket,
            request,
            instead_of: None,
        },
    );
    session
}

#[test]
fn a_stanza_is_counted_when_all_that_it_led_to_is_safe() {
    let mut session = juliet();
    let sid = session.resources[0].sid;
    let socket = session.resources[0].socket;
    let event = |event| Input::SmEvent { sid, socket, event };
    step(
        &mut session,
        event(SmEvent::Enable {
            resume: false,
            max: None,
        }),
    );
    let said = || event(SmEvent::Stanza(1, crate::testing::stanza(MESSAGE)));
    let out = step(&mut session, said());
    assert!(out.changes.is_empty() && matches!(&out.effects[..], [Effect::Route(_)]));
    assert!(
        step(&mut session, said()).effects.is_empty(),
        "it has come before"
    );
    let heard = |session: &Session| {
        session.resources[0]
            .managed
            .as_ref()
            .unwrap()
            .inbound_handled
    };
    assert_eq!(heard(&session), 0);
    with_env(|step| session.mark_handled(sid, 2, step));
    assert_eq!(heard(&session), 0, "nobody said that");
    with_env(|step| session.mark_handled(sid, 1, step));
    assert_eq!(heard(&session), 1);
}

#[test]
fn a_socket_that_outlives_its_owner_gets_what_it_did_not_write() {
    let mut world = crate::testing::new_world();
    let (romeo, juliet) = lovers(&mut world);
    world.enables(juliet, true, None);
    for _ in 1..=3 {
        world.says(romeo, &MESSAGE.replace("romeo@montague.lit", JULIET));
    }
    world.acks(juliet, 1);
    let told = world.takes(juliet);
    let mut session = world.session("juliet@capulet.lit").unwrap().clone();
    let sid = session.resources[0].sid;
    let socket = session.resources[0].socket;
    let mut reattach = |socket, last_written| -> Vec<ToSocket> {
        let effects = step(
            &mut session,
            Input::Reattach {
                sid,
                socket,
                last_written,
            },
        )
        .effects
        .into_iter();
        effects
            .map(|effect| {
                if let Effect::Socket(_, told) = effect {
                    told
                } else {
                    panic!()
                }
            })
            .collect()
    };
    assert_eq!(
        reattach(socket, Some(2)),
        told[told.len() - 1..],
        "as it was written the first time"
    );
    let other = reattach(
        SocketId {
            node: Incarnation(9),
            ..socket
        },
        Some(2),
    );
    assert!(
        matches!(&other[..], [ToSocket::Interrupt(_)]),
        "a connection that was replaced"
    );
}

#[test]
fn a_repeated_resumption_does_not_number_stanzas_again() {
    let mut session = juliet();
    let sid = session.resources[0].sid;
    let old = session.resources[0].socket;
    let socket = SocketId {
        node: Incarnation(2),
        number: 7,
    };
    let event = SmEvent::Enable {
        resume: true,
        max: None,
    };
    step(
        &mut session,
        Input::SmEvent {
            sid,
            socket: old,
            event,
        },
    );
    let nonce = session.resources[0].managed.as_ref().unwrap().nonce;
    let id = muster_proto::session::stream_management::resumption_id(sid, nonce);
    let resume = Input::Login {
        socket,
        request: SessionRequest::Resume { id, h: 0 },
        instead_of: Some(old),
    };
    step(&mut session, resume.clone());
    let xml = "<message type='chat' from='nurse@capulet.lit/a' to='juliet@capulet.lit/balcony'/>";
    step(&mut session, Input::Stanza(crate::testing::stanza(xml)));
    step(
        &mut session,
        Input::SmEvent {
            sid,
            socket,
            event: SmEvent::Acked(1),
        },
    );
    assert!(step(&mut session, resume).changes.is_empty());
    assert_eq!(session.resources[0].managed.as_ref().unwrap().sent, 1);
}

#[test]
fn delayed_requests_do_not_affect_newer_sessions() {
    let mut session = Session::new(BareJid::new("juliet@capulet.lit").unwrap());
    let late = SocketId {
        node: Incarnation(1),
        number: 1,
    };
    let socket = SocketId {
        node: Incarnation(2),
        number: 7,
    };
    let bind = || SessionRequest::Bind {
        resource: Some("balcony".into()),
        anonymous: true,
        inline: None,
    };
    step(
        &mut session,
        Input::Login {
            socket,
            request: bind(),
            instead_of: None,
        },
    );
    let sid = session.resources[0].sid;
    step(
        &mut session,
        Input::SmEvent {
            sid,
            socket,
            event: SmEvent::Enable {
                resume: true,
                max: None,
            },
        },
    );
    let id = muster_proto::session::stream_management::resumption_id(
        sid,
        session.resources[0].managed.as_ref().unwrap().nonce,
    );
    for ask in [bind(), SessionRequest::Resume { id, h: 0 }] {
        // A request of an earlier connection may have been delayed for as long.
        for instead_of in [
            None,
            Some(SocketId {
                node: Incarnation(2),
                number: 6,
            }),
        ] {
            let out = step(
                &mut session,
                Input::Login {
                    socket: late,
                    request: ask.clone(),
                    instead_of,
                },
            );
            let asked = (late, ToSocket::HeldBy(socket));
            assert!(
                matches!(&out.effects[..], [Effect::Socket(to, told)] if (*to, told) == (asked.0, &asked.1))
            );
            assert!(out.changes.is_empty(), "its connection may be gone");
        }
    }
    step(
        &mut session,
        Input::Login {
            socket: late,
            request: bind(),
            instead_of: Some(socket),
        },
    );
    assert_eq!(
        session.resources[0].socket, late,
        "the new one wins if it is there (RFC 6120 §7.7.2.2)"
    );
}

#[test]
fn refused_messages_for_an_ended_session_are_remembered() {
    let mut session = juliet();
    for kind in ["groupchat", "normal"] {
        let from = "cave@conference.capulet.lit/romeo";
        let xml = format!("<message type='{kind}' from='{from}' to='juliet@capulet.lit/gone'/>");
        let out = step(&mut session, Input::Stanza(crate::testing::stanza(&xml)));
        assert_eq!(out.changes, [Change::InputRecorded]);
        let answers = |effect: &Effect<Session>| matches!(effect, Effect::Route(error) if error.kind == Kind::Message(MessageType::Error));
        assert!(
            out.effects.len() == 1 && out.effects.iter().all(answers),
            "{kind}"
        );
    }
}

/// The owner of the account died while it read her stored messages. The new owner knows that
/// messages wait, and that she is available.
#[test]
fn a_new_owner_delivers_stored_messages_before_newer_ones() {
    let mut session = juliet();
    let sid = session.resources[0].sid;
    step(
        &mut session,
        Input::Client {
            sid,
            stanza: crate::testing::stanza("<presence/>"),
        },
    );
    session.anonymous = false;
    session.apply(Change::OfflineStored(7));
    let said = || {
        let xml = "<message type='chat' from='romeo@montague.lit/x' to='juliet@capulet.lit'><body>newer</body></message>";
        Input::Stanza(crate::testing::stanza(xml))
    };
    let is_read = |effect: &Effect<Session>| {
        matches!(
            effect,
            Effect::Query(muster_proto::machine::Read::Store(Query::Page(..)), _)
        )
    };
    let mut heir = session.clone();
    let newer = step(&mut heir, said()).effects;
    assert!(
        matches!(&newer[..], [read, Effect::Persist(..)] if is_read(read)),
        "it queues behind them"
    );
    // No new message is needed to start the delivery.
    let mut heir = session.clone();
    let went_on = with_env(|step| heir.on_takeover(1, step));
    assert!(went_on.effects.len() == 1 && went_on.effects.iter().all(is_read));
    // While one of them may still be written, the store may not have it yet.
    let Some(Effect::Query(_, then)) = went_on.effects.into_iter().next() else {
        panic!()
    };
    with_env(|step| then(&mut heir, Ok(Reply::Page(vec![])), step));
    assert_eq!(heir.offline.count(), 1);
    // An unreadable message does not delay the others.
    let mut heir = session.clone();
    let Some(Effect::Query(_, then)) = with_env(|step| heir.on_takeover(0, step))
        .effects
        .into_iter()
        .next()
    else {
        panic!()
    };
    with_env(|step| then(&mut heir, Err(StoreError::Unavailable(String::new())), step));
    let newer = step(&mut heir, said()).effects;
    assert!(matches!(&newer[..], [Effect::Socket(..), read] if is_read(read)));
}
