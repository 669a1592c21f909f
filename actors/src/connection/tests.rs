//! Tests of timeouts: a silent client is disconnected, but not while it waits for this server.

use std::io::Write;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use actix::Context;
use actix::dev::ContextFut;
use futures_util::FutureExt;
use muster_cluster::State::{Down, Joining, Up};
use muster_cluster::{Incarnation, Slot};
use muster_proto::accounts::stored::look_up;
use muster_proto::hooks::Features;
use muster_proto::machine::{Input, SessionRequest, SocketId, ToSocket};
use muster_proto::options::Limits;
use muster_proto::sasl::Credentials;
use muster_proto::session::Session;
use muster_proto::stanza::{MessageType, Stanza};
use muster_proto::stream::StreamCondition;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::Socket;
use super::io::Io;
use crate::connection::registry::SocketCall;
use crate::connection::registry::SocketRegistry;
use crate::context::NodeContext;
use crate::delivery::completion::DeliveryContext;
use crate::entity::EntityActor;
use crate::kinds::EntityKind;
use crate::message::call::Call;
use crate::overload::pacer;
use crate::router::entity_requests::until_safe;
use crate::storage::Batch;
use crate::testing;

/// How long a client waits for an expected answer.
const PATIENCE: Duration = Duration::from_secs(10);

async fn context(limits: Limits) -> Arc<NodeContext> {
    testing::context(Features::new(vec![]), limits).await
}

/// A client that has sent nothing yet.
pub(super) fn stranger(context: &Arc<NodeContext>) -> TcpStream {
    let (_, client) = testing::connection(context);
    client.set_nonblocking(true).unwrap();
    TcpStream::from_std(client).unwrap()
}

/// The input with which a client gets a session.
pub(super) fn words() -> String {
    let header = "<stream:stream to='capulet.lit' version='1.0' xmlns='jabber:client' \
                  xmlns:stream='http://etherx.jabber.org/streams'>";
    let auth =
        "<auth xmlns='urn:ietf:params:xml:ns:xmpp-sasl' mechanism='PLAIN'>AHJvbWVvAHIwbTMw</auth>";
    let bind = "<bind xmlns='urn:ietf:params:xml:ns:xmpp-bind'><resource>orchard</resource></bind>";
    format!("{header}{auth}{header}<iq type='set' id='b'>{bind}</iq>")
}

/// A client that sends its whole login and disconnects at once.
async fn hurried(context: &Arc<NodeContext>) {
    let (_, mut client) = testing::connection(context);
    client.write_all(words().as_bytes()).unwrap();
    drop(client);
    let others = SocketRegistry::of(context).count() - 1;
    let gone = async {
        while SocketRegistry::of(context).count() > others {
            tokio::task::yield_now().await;
        }
    };
    timeout(PATIENCE, gone)
        .await
        .expect("its connection is given up");
}

/// A client that has a session.
pub(crate) async fn client(context: &Arc<NodeContext>) -> TcpStream {
    client_at(context, "orchard").await
}

/// A client of Romeo that has bound this resource.
pub(crate) async fn client_at(context: &Arc<NodeContext>, resource: &str) -> TcpStream {
    let mut client = stranger(context);
    let words = words().replace("orchard", resource);
    client.write_all(words.as_bytes()).await.unwrap();
    hears(&mut client, "<jid>").await;
    client
}

/// Reads until this text arrives. Returns everything that was read.
pub(crate) async fn hears(client: &mut TcpStream, what: &str) -> String {
    let mut all = Vec::new();
    let read = async {
        while !String::from_utf8_lossy(&all).contains(what) {
            assert!(
                client.read_buf(&mut all).await.unwrap() > 0,
                "the connection stands"
            );
        }
    };
    timeout(PATIENCE, read)
        .await
        .unwrap_or_else(|_| panic!("{what} comes"));
    String::from_utf8(all).unwrap()
}

/// Runs the idle check of all sockets, and waits for its end.
async fn look(context: &Arc<NodeContext>) {
    SocketRegistry::of(context).broadcast(usize::MAX, |_| Some(SocketCall::CheckIdle));
    for executor in &context.executors {
        executor.barrier().await;
    }
}

#[test]
fn silent_clients_are_pinged_and_then_disconnected() {
    actix::System::new().block_on(async {
        let context = context(Limits::default()).await;
        let mut client = client(&context).await;
        for _ in 0..3 {
            look(&context).await;
        }
        assert!(
            hears(&mut client, "</stream:stream>")
                .await
                .contains("<connection-timeout")
        );
    });
}

#[actix::test]
async fn a_burst_arrives_in_order_and_does_not_hold_up_another_client() {
    let context = context(Limits {
        stanza_bytes_max: 10_000,
        ..Limits::default()
    })
    .await;
    let mut receiver = client(&context).await;
    let mut flooder = stranger(&context);
    let mut other = stranger(&context);
    for (client, resource) in [(&mut flooder, "flooder"), (&mut other, "other")] {
        client
            .write_all(words().replace("orchard", resource).as_bytes())
            .await
            .unwrap();
        hears(client, "<jid>").await;
    }
    let message = |number| format!("<message to='romeo@capulet.lit/orchard' id='m{number}'/>");
    flooder
        .write_all((1..=300).map(message).collect::<String>().as_bytes())
        .await
        .unwrap();
    other.write_all(message(0).as_bytes()).await.unwrap();
    let mut numbers = numbers_until(&mut receiver, 300).await;
    let position = numbers
        .iter()
        .position(|number| *number == 0)
        .expect("the single message comes first");
    numbers.remove(position);
    assert_eq!(numbers, (1..=300).collect::<Vec<_>>());

    // The sender leaves while most of a burst is not parsed.
    flooder
        .write_all((1..=300).map(message).collect::<String>().as_bytes())
        .await
        .unwrap();
    drop(flooder);
    hears(&mut receiver, "id='m300'").await;
}

/// A client of a node that has a peer, so that its socket keeps unconfirmed
/// events. The peer is down.
async fn client_in_cluster(is_managed: bool) -> (Arc<NodeContext>, TcpStream) {
    let context = context(Limits::default()).await;
    context
        .membership
        .set_table(testing::table(2, &[("alone", 7, Up), ("dead", 8, Down)]).into());
    let mut client = client(&context).await;
    if is_managed {
        client
            .write_all(b"<enable xmlns='urn:xmpp:sm:3'/>")
            .await
            .unwrap();
        hears(&mut client, "<enabled").await;
    }
    (context, client)
}

/// Sends messages to the client itself, and lets the node handle them.
async fn send_numbers(
    context: &NodeContext,
    client: &mut TcpStream,
    numbers: Range<usize>,
    suffix: &str,
) {
    let message =
        |number| format!("<message to='romeo@capulet.lit/orchard' id='m{number}'/>{suffix}");
    client.set_nodelay(true).unwrap();
    client
        .write_all(numbers.map(message).collect::<String>().as_bytes())
        .await
        .unwrap();
    for _ in 0..100 {
        tokio::task::yield_now().await;
        context.executors[0].barrier().await;
    }
}

/// The numbers of the messages that arrive up to `last`.
async fn numbers_until(client: &mut TcpStream, last: usize) -> Vec<usize> {
    let number = |rest: &str| rest.split('\'').next().unwrap().parse().unwrap();
    hears(client, &format!("id='m{last}'"))
        .await
        .split("id='m")
        .skip(1)
        .map(number)
        .collect()
}

/// The first two messages go to a node that is dead.
async fn lose_two_messages(context: &NodeContext, client: &mut TcpStream) {
    let table = context.membership.table();
    context
        .membership
        .set_table(testing::table(2, &[("alone", 7, Joining), ("dead", 8, Up)]).into());
    send_numbers(context, client, 0..2, "").await;
    context.membership.set_table(table);
}

#[actix::test]
async fn a_new_stanza_does_not_overtake_those_that_a_dead_owner_has_lost() {
    let (context, mut client) = client_in_cluster(false).await;
    lose_two_messages(&context, &mut client).await;
    context
        .sockets
        .begin_failover(vec![true; Slot::COUNT.into()]);
    send_numbers(&context, &mut client, 2..20, "").await;
    context.sockets.finish_failover();
    assert_eq!(numbers_until(&mut client, 19).await, Vec::from_iter(0..20));
}

#[actix::test]
async fn a_failover_wakes_only_the_sockets_of_its_slots() {
    let (context, _client) = client_in_cluster(false).await;
    let romeo = Slot::of(b"romeo@capulet.lit");
    for is_lost in [false, true] {
        context
            .sockets
            .begin_failover(Slot::all().map(|slot| (slot == romeo) == is_lost).collect());
        context.sockets.finish_failover();
        assert_eq!(
            context.sockets.failovers_handled().now_or_never().is_none(),
            is_lost
        );
    }
}

#[actix::test]
async fn a_stream_that_fails_during_a_failover_loses_no_message() {
    let (context, mut receiver) = client_in_cluster(false).await;
    let mut sender = stranger(&context);
    sender
        .write_all(words().replace("orchard", "wall").as_bytes())
        .await
        .unwrap();
    hears(&mut sender, "<jid>").await;
    lose_two_messages(&context, &mut sender).await;
    context
        .sockets
        .begin_failover(vec![true; Slot::COUNT.into()]);
    send_numbers(&context, &mut sender, 2..3, "</malformed>").await;
    assert_eq!(numbers_until(&mut receiver, 2).await, [0, 1, 2]);
}

#[actix::test]
async fn events_after_a_gap_do_not_confirm_the_missing_stanzas() {
    let (context, mut client) = client_in_cluster(true).await;
    lose_two_messages(&context, &mut client).await;
    send_numbers(
        &context,
        &mut client,
        2..20,
        &"<r xmlns='urn:xmpp:sm:3'/>".repeat(3),
    )
    .await;
    assert_eq!(numbers_until(&mut client, 19).await, Vec::from_iter(0..20));
}

#[actix::test]
async fn a_client_that_authenticated_before_its_credentials_changed_gets_no_session() {
    let keys = |password| Credentials::derive(password, [1; 32], 16).unwrap();
    let disabled = Credentials {
        disabled: true,
        ..keys("r0m30")
    };
    for (stored, answer) in [
        (keys("r0m30"), "<jid>"),
        (keys("new"), "<not-authorized"),
        (disabled, "<not-authorized"),
    ] {
        let context = context(Limits::default()).await;
        let words = words();
        let (login, bind) = words.split_at(words.find("<iq").unwrap());
        let mut client = stranger(&context);
        client.write_all(login.as_bytes()).await.unwrap();
        hears(&mut client, "<success").await;
        let romeo = jid::BareJid::new("romeo@capulet.lit").unwrap();
        let key = look_up(&romeo).key().clone();
        let write = muster_proto::store::Write::Put(key, serde_json::to_vec(&stored).unwrap());
        context
            .storage
            .write(Batch::unfenced(vec![write]))
            .await
            .unwrap();
        context.providers.cache.evict(romeo.as_str());
        client.write_all(bind.as_bytes()).await.unwrap();
        hears(&mut client, answer).await;
    }
}

#[actix::test]
async fn an_unknown_mechanism_gives_no_further_guess() {
    for named in ["romeo", "juliet"] {
        let context = context(Limits::default()).await;
        let words = words();
        let (header, auth) =
            words[..words.rfind("<stream:").unwrap()].split_at(words.find("<auth").unwrap());
        let listener = crate::ClientListener::new(crate::ListenerTls::None, true, None);
        let (_, client) = testing::connection_to(&context, listener);
        client.set_nonblocking(true).unwrap();
        let mut client = TcpStream::from_std(client).unwrap();
        let peer = client.local_addr().unwrap().ip();
        let romeo = "romeo@capulet.lit".parse().unwrap();
        let secret = crate::Secret::Password(romeo);
        let use_up = || {
            while let Ok(mut attempt) = context
                .overload
                .failed_logins
                .try_attempt(peer.into(), &secret)
            {
                attempt.is_failure = true;
            }
        };
        let header = header.replace("to=", &format!("from='{named}@capulet.lit' to="));
        client.write_all(header.as_bytes()).await.unwrap();
        hears(&mut client, "</stream:features>").await;
        use_up();
        client
            .write_all(auth.replace("PLAIN", "NONE").as_bytes())
            .await
            .unwrap();
        hears(&mut client, "<invalid-mechanism").await;
        if named == "romeo" {
            use_up();
        }
        client.write_all(auth.as_bytes()).await.unwrap();
        hears(&mut client, "<temporary-auth-failure").await;
    }
}

#[actix::test]
async fn a_client_whose_token_is_revoked_during_its_login_gets_no_session() {
    let context = context(Limits::default()).await;
    let words = words();
    let auth = "<authenticate xmlns='urn:xmpp:sasl:2' mechanism='PLAIN'><user-agent id='phone'/>\
                <initial-response>AHJvbWVvAHIwbTMw</initial-response>\
                <request-token xmlns='urn:xmpp:fast:0' mechanism='HT-SHA-256-NONE'/></authenticate>";
    let header = &words[..words.find("<auth").unwrap()];
    let bind = &words[words.find("<iq").unwrap()..];
    let mut client = stranger(&context);
    client
        .write_all(format!("{header}{auth}").as_bytes())
        .await
        .unwrap();
    hears(&mut client, "<token").await;
    let tokens = muster_proto::sasl::tokens::TOKENS.key("romeo@capulet.lit");
    context
        .storage
        .write(Batch::unfenced(vec![muster_proto::store::Write::Remove(
            tokens,
        )]))
        .await
        .unwrap();
    context.providers.cache.evict("romeo@capulet.lit");
    client.write_all(bind.as_bytes()).await.unwrap();
    hears(&mut client, "<not-authorized").await;
}

#[test]
fn clients_are_not_silent_while_their_data_is_unread() {
    let on_a_thread_of_its_own = std::thread::spawn(|| {
        actix::System::new().block_on(async {
            let context = context(Limits::default()).await;
            let mut client = client(&context).await;
            pacer::stop_reads();
            client
                .write_all(b"<iq type='result' id='pong'/>")
                .await
                .unwrap();
            until_a_read_waits().await;
            for _ in 0..8 {
                look(&context).await;
            }
            let unread = timeout(Duration::from_millis(50), client.read_u8()).await;
            assert!(
                unread.is_err(),
                "it is neither asked nor sent away: {unread:?}"
            );
        })
    });
    on_a_thread_of_its_own.join().unwrap();
}

/// A managed client that has not acknowledged 100 messages, on a thread without credit for reads.
async fn client_in_overload() -> (Arc<NodeContext>, TcpStream) {
    let (context, mut client) = client_in_cluster(true).await;
    send_numbers(&context, &mut client, 0..100, "").await;
    numbers_until(&mut client, 99).await;
    // The answer follows the last read of the burst.
    client
        .write_all(b"<r xmlns='urn:xmpp:sm:3'/>")
        .await
        .unwrap();
    hears(&mut client, "h='100'").await;
    pacer::stop_reads();
    (context, client)
}

fn acks(numbers: Range<usize>) -> String {
    numbers
        .map(|h| format!("<a xmlns='urn:xmpp:sm:3' h='{h}'/>"))
        .collect()
}

async fn until_a_read_waits() {
    let waits = async {
        while pacer::waiting_reads() == 0 {
            tokio::task::yield_now().await;
        }
    };
    timeout(PATIENCE, waits)
        .await
        .expect("the input waits for a quantum");
}

#[actix::test]
async fn an_overloaded_thread_reads_acknowledgements_at_once_while_they_advance() {
    let (_context, mut client) = client_in_overload().await;
    for h in [1, 2, 3, 3] {
        client
            .write_all((acks(h..h + 1) + "<r xmlns='urn:xmpp:sm:3'/>").as_bytes())
            .await
            .unwrap();
        hears(&mut client, "h='100'").await;
    }
    client.write_all(acks(4..5).as_bytes()).await.unwrap();
    until_a_read_waits().await;
}

#[actix::test]
async fn one_quantum_covers_a_message_behind_many_acknowledgements() {
    let (context, mut client) = client_in_overload().await;
    client.write_all(acks(1..100).as_bytes()).await.unwrap();
    until_a_read_waits().await;
    send_numbers(&context, &mut client, 100..101, "").await;
    context.overload.pacer.stop_bulk_work();
    pacer::admit_one_read();
    numbers_until(&mut client, 100).await;
}

#[actix::test]
async fn a_waiting_connection_is_not_read_and_ends_when_its_client_leaves_or_its_time_is_over() {
    let context = context(Limits::default()).await;
    let queue = &context.overload.admission;
    crate::overload::admission::tests::close(queue);
    let mut clients = vec![
        queued_client(&context, &words()).await,
        queued_client(&context, &words()).await,
    ];
    for waiting in [2, 1] {
        clients.truncate(waiting);
        let is_seen = async {
            while queue.waiting() != waiting {
                tokio::task::yield_now().await;
            }
        };
        timeout(PATIENCE, is_seen).await.unwrap();
    }
    assert_eq!(SocketRegistry::of(&context).count(), 0);
    tokio::time::pause();
    tokio::time::advance(crate::overload::admission::WAIT_MAX).await;
    tokio::time::resume();
    assert!(
        hears(&mut clients[0], "</stream:stream>")
            .await
            .contains("<resource-constraint")
    );
}

/// A client that has sent this input. Its connection passes the admission queue.
async fn queued_client(context: &Arc<NodeContext>, input: &str) -> TcpStream {
    limited_client(
        context,
        crate::Admission::unlimited([127, 0, 0, 1].into()),
        input,
    )
    .await
}

/// As [`queued_client`], for a connection that counts for the limits of its address.
async fn limited_client(
    context: &Arc<NodeContext>,
    admission: crate::Admission,
    input: &str,
) -> TcpStream {
    let port = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let mut client = TcpStream::connect(port.local_addr().unwrap())
        .await
        .unwrap();
    client.write_all(input.as_bytes()).await.unwrap();

    let (tcp, _) = port.accept().unwrap();
    let listener = Arc::new(super::ClientListener::new(
        super::ListenerTls::None,
        false,
        None,
    ));
    let connection = super::Connection {
        transport: tcp.into(),
        listener,
        admission,
        attempt: None,
    };
    super::admission::admit(context, connection);
    client
}

#[actix::test]
async fn the_admission_queue_counts_a_wrong_password() {
    use crate::overload::admission::tests::do_most_logins_fail;

    let context = context(Limits::default()).await;
    let guess = words().replace("AHJvbWVvAHIwbTMw", "AHJvbWVvAHdyb25n");
    let (guess, _) = guess.split_once("</auth>").unwrap();

    let mut client = queued_client(&context, &format!("{guess}</auth>")).await;
    hears(&mut client, "<not-authorized").await;

    assert!(do_most_logins_fail(&context.overload.admission));
}

#[actix::test]
async fn a_new_session_waits_for_its_turn_and_a_client_that_leaves_gives_up_its_place() {
    use crate::overload::admission::tests::{close_sessions, give_turns};

    let context = context(Limits::default()).await;
    let queue = &context.overload.admission;
    close_sessions(queue);

    let mut clients = vec![
        queued_client(&context, &words()).await,
        queued_client(&context, &words()).await,
    ];

    for waiting in [2, 1] {
        clients.truncate(waiting);
        let is_seen = async {
            while queue.waiting_users() != waiting {
                tokio::task::yield_now().await;
            }
        };
        timeout(PATIENCE, is_seen).await.unwrap();
    }

    give_turns(queue, 1);
    hears(&mut clients[0], "<jid>").await;
}

#[actix::test]
async fn a_full_node_evicts_a_connection_without_a_session_before_and_after_its_admission() {
    for waits in [true, false] {
        let context = context(Limits::default()).await;
        if waits {
            crate::overload::admission::tests::close(&context.overload.admission);
        }
        let admit = |host: u8, free| {
            context
                .overload
                .rate_limits
                .admit([192, 0, host, 1].into(), free)
        };
        let older = [(); 7].map(|()| admit(1, 9).unwrap());
        for admission in older.iter() {
            admission
                .evictable()
                .unwrap()
                .set_priority(crate::Priority::Protected)
        }

        let mut client = limited_client(&context, admit(1, 2).unwrap(), &header()).await;
        if !waits {
            hears(&mut client, "</stream:features>").await;
            assert!(
                admit(1, 1).is_none(),
                "all connections of this address are logging in"
            );
        }

        assert!(admit(2, 1).is_some());
        assert!(
            hears(&mut client, "</stream:stream>")
                .await
                .contains("too many logins")
        );
    }
}

/// The stream header of a client.
fn header() -> String {
    words().split_inclusive('>').next().unwrap().to_owned()
}

#[actix::test]
async fn a_new_connection_replaces_a_silent_one_of_its_address_and_no_login() {
    let context = context(Limits {
        connections_per_address_max: 2,
        ..Limits::default()
    })
    .await;
    let admit = || {
        context
            .overload
            .rate_limits
            .admit([192, 0, 2, 1].into(), usize::MAX)
    };
    let mut oldest = limited_client(&context, admit().unwrap(), &header()).await;
    hears(&mut oldest, "</stream:features>").await;
    let mut silent = limited_client(&context, admit().unwrap(), "").await;

    let mut newest = limited_client(&context, admit().unwrap(), &header()).await;

    hears(&mut newest, "</stream:features>").await;
    assert!(
        hears(&mut silent, "</stream:stream>")
            .await
            .contains("too many logins")
    );
    assert_eq!(
        context
            .overload
            .address_limits
            .list(muster_cluster::clock::now())
            .len(),
        1
    );
    assert!(admit().is_none(), "both connections are logging in");
}

#[actix::test]
async fn a_silent_connection_takes_no_turn_and_ends_after_the_time_for_a_login() {
    let context = context(Limits::default()).await;
    let mut silent = queued_client(&context, "").await;
    let mut other = queued_client(&context, &header()).await;
    hears(&mut other, "</stream:features>").await;

    assert_eq!(SocketRegistry::of(&context).count(), 1);
    assert_eq!(context.overload.admission.waiting(), 1);

    tokio::time::pause();
    tokio::time::advance(Limits::default().login_time()).await;
    tokio::time::resume();
    hears(&mut silent, "<connection-timeout").await;
}

#[test]
fn closed_connections_do_not_block_handshakes() {
    actix::System::new().block_on(async {
        let context = context(Limits::default()).await;
        let mut client = client(&context).await;
        hurried(&context).await;
        client
            .write_all(b"<iq type='get' id='here'><ping xmlns='urn:xmpp:ping'/></iq>")
            .await
            .unwrap();
        let all = hears(&mut client, "id='here'").await;
        assert!(!all.contains("<conflict"), "{all}");
    });
}

#[test]
fn an_owner_that_lacks_stanzas_lets_the_client_resume() {
    actix::System::new().block_on(async {
        let context = context(Limits::default()).await;
        let mut client = client(&context).await;
        context.sockets.send(
            &context,
            SocketId {
                node: Incarnation(7),
                number: 1,
            },
            ToSocket::Repeat(1),
        );
        assert!(
            hears(&mut client, "</stream:stream>")
                .await
                .contains("<resource-constraint")
        );
    });
}

/// Whether Romeo has a session with this resource. His entity must be running.
async fn has_session(context: &NodeContext, resource: &'static str) -> bool {
    let (answer, mut answers) = tokio::sync::mpsc::unbounded_channel();
    context.inspect(
        |account| account.as_str() == "romeo@capulet.lit",
        move |session: &Session| _ = answer.send(session.resources.named(resource).is_some()),
    );
    answers.recv().await.expect("the entity runs")
}

#[actix::test]
async fn a_session_that_its_connection_no_longer_awaits_ends() {
    let context = context(Limits::default()).await;
    let _detached = stranger(&context);
    let mut other = client(&context).await;

    let login = Input::Login {
        socket: SocketId {
            node: Incarnation(7),
            number: 1,
        },
        request: SessionRequest::Bind {
            resource: Some("late".into()),
            anonymous: false,
            inline: None,
        },
        instead_of: None,
    };
    let romeo = "romeo@capulet.lit".parse().unwrap();
    let bound = until_safe(|done| {
        let call = Call::Input(login, DeliveryContext::new(done, None));
        context.call(Session::ID, &romeo, call);
    });
    bound.await.unwrap();

    // The socket reports the unwanted answer, and the entity ends the session.
    let has_ended = async {
        while has_session(&context, "late").await {
            tokio::task::yield_now().await;
        }
    };
    timeout(PATIENCE, has_ended)
        .await
        .expect("the session ends");

    let ping =
        "<iq type='get' id='p' to='romeo@capulet.lit/late'><ping xmlns='urn:xmpp:ping'/></iq>";
    other.write_all(ping.as_bytes()).await.unwrap();
    hears(&mut other, "<service-unavailable").await;
}

/// RFC 6120 §4.4.
#[test]
fn no_data_follows_the_end_of_a_stream() {
    actix::System::new().block_on(async {
        let context = context(Limits::default()).await;
        let mut client = client(&context).await;
        let socket = SocketId {
            node: Incarnation(7),
            number: 1,
        };
        SocketRegistry::of(&context).close_all(&StreamCondition::SystemShutdown.into(), usize::MAX);
        for late in [
            ToSocket::Stanza(Stanza::message(MessageType::Chat)),
            ToSocket::Ack(1),
        ] {
            context.sockets.send(&context, socket, late);
        }
        let mut all = String::new();
        timeout(PATIENCE, client.read_to_string(&mut all))
            .await
            .expect("it is closed")
            .unwrap();
        assert!(
            all.contains("<system-shutdown") && all.ends_with("</stream:stream>"),
            "{all}"
        );
    });
}

/// A client with a backlog gets all stanzas in order, however late it reads.
#[test]
fn a_slow_client_gets_everything_in_order() {
    actix::System::new().block_on(async {
        let context = context(Limits::default()).await;
        let mut client = client(&context).await;
        let socket = SocketId {
            node: Incarnation(7),
            number: 1,
        };
        for number in 0..100 {
            let mut stanza = Stanza::message(MessageType::Chat);
            (stanza.id, stanza.lang) = (
                Some(format!("n{number}").into()),
                Some("x".repeat(100_000).into()),
            );
            context
                .sockets
                .send(&context, socket, ToSocket::Stanza(stanza));
        }
        let all = hears(&mut client, "id='n99'").await;
        let ids: Vec<_> = all
            .split(" id='n")
            .skip(1)
            .map(|rest| rest.split('\'').next().unwrap())
            .collect();
        assert_eq!(
            ids,
            (0..100)
                .map(|number| number.to_string())
                .collect::<Vec<_>>()
        );
    });
}

/// The backlog of a client that does not read is limited.
#[test]
fn a_client_with_too_large_a_backlog_is_disconnected() {
    actix::System::new().block_on(async {
        let context = context(Limits {
            unsent_bytes_max: 100_000,
            ..Limits::default()
        })
        .await;
        let _client = client(&context).await;
        let socket = SocketId {
            node: Incarnation(7),
            number: 1,
        };
        let sent = async {
            while SocketRegistry::of(&context).count() > 0 {
                let mut stanza = Stanza::message(MessageType::Chat);
                stanza.lang = Some("x".repeat(100_000).into());
                context
                    .sockets
                    .send(&context, socket, ToSocket::Stanza(stanza));
                tokio::task::yield_now().await;
            }
        };
        timeout(PATIENCE, sent).await.expect("it is cut off");
    });
}

#[test]
fn the_size_of_a_connection_and_a_session_is_limited() {
    // tokio adds 104 bytes to a task. One byte above 1,024 takes the allocator's next size
    // class, 1,280 bytes.
    let sizes = [
        size_of::<ContextFut<Socket, Context<Socket>>>(),
        size_of::<ContextFut<EntityActor<Session>, Context<EntityActor<Session>>>>(),
    ];
    assert!(sizes.iter().all(|size| *size <= 1024 - 104), "{sizes:?}");
}

#[actix::test]
async fn a_client_notices_that_its_node_was_killed() {
    for is_shut_down in [false, true] {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap())
            .await
            .unwrap();
        let mut io = Io::New(listener.accept().unwrap().0.into());
        io.open().unwrap();
        io.reset_unless_shut_down();
        if is_shut_down {
            std::future::poll_fn(|cx| io.poll_shutdown(cx))
                .await
                .unwrap();
        }
        drop(io);
        let end = timeout(PATIENCE, client.read(&mut [0])).await.unwrap();
        if is_shut_down {
            assert_eq!(end.unwrap(), 0)
        } else {
            assert_eq!(end.unwrap_err().kind(), std::io::ErrorKind::ConnectionReset)
        }
    }
}

/// A client of a listener with rate limits. It has named Romeo in its header, and has
/// then sent this text.
fn limited(context: &Arc<NodeContext>, text: &str) -> TcpStream {
    let listener = crate::ClientListener::new(crate::ListenerTls::None, true, None);
    let (_, mut client) = testing::connection_to(context, listener);
    let header = "<stream:stream from='romeo@capulet.lit' to='capulet.lit' version='1.0' xmlns='jabber:client' \
                  xmlns:stream='http://etherx.jabber.org/streams'>";
    client
        .write_all(format!("{header}{text}").as_bytes())
        .unwrap();
    client.set_nonblocking(true).unwrap();
    TcpStream::from_std(client).unwrap()
}

#[actix::test]
async fn only_tested_passwords_count_and_parallel_attempts_get_no_more_tests() {
    let context = context(Limits {
        failures_per_account_max: 1,
        ..Limits::default()
    })
    .await;
    let sasl = "xmlns='urn:ietf:params:xml:ns:xmpp-sasl'";
    let auth =
        |mechanism: &str, text: &str| format!("<auth {sasl} mechanism='{mechanism}'>{text}</auth>");
    // `n,,n=romeo,r=abc`, the right password, and a wrong one.
    let scram = auth("SCRAM-SHA-1", "biwsbj1yb21lbyxyPWFiYw==");
    let right = auth("PLAIN", "AHJvbWVvAHIwbTMw");
    let wrong = auth("PLAIN", "AHJvbWVvAHg=");
    let mut named = limited(&context, "");
    hears(&mut named, "</stream:features>").await;
    let mut challenged = limited(&context, &scram);
    hears(&mut challenged, "</challenge>").await;
    for mut client in [(); 3].map(|()| limited(&context, &right)) {
        hears(&mut client, "<success").await;
    }
    let mut answers = String::new();
    for mut client in [(); 3].map(|()| limited(&context, &wrong)) {
        answers += &hears(&mut client, "</failure>").await;
    }
    assert_eq!(answers.matches("<not-authorized").count(), 1, "{answers}");
    for (mut client, text) in [
        (named, right),
        (challenged, format!("<response {sasl}>=</response>")),
    ] {
        client.write_all(text.as_bytes()).await.unwrap();
        hears(&mut client, "<temporary-auth-failure").await;
    }
}

#[actix::test]
async fn a_valid_token_logs_in_while_each_limit_for_failed_logins_is_reached() {
    let context = context(Limits::default()).await;
    let authenticate = |mechanism: &str, message: &[u8], more: &str| {
        let message = data_encoding::BASE64.encode(message);
        format!(
            "<authenticate xmlns='urn:xmpp:sasl:2' mechanism='{mechanism}'><user-agent id='phone'/>\
             <initial-response>{message}</initial-response>{more}</authenticate>"
        )
    };
    let request = "<request-token xmlns='urn:xmpp:fast:0' mechanism='HT-SHA-256-NONE'/>";
    let with_password = authenticate("PLAIN", b"\0romeo\0r0m30", request);
    let success = hears(&mut limited(&context, &with_password), "</success>").await;
    let token = success
        .split(" token='")
        .nth(1)
        .unwrap()
        .split('\'')
        .next()
        .unwrap();

    let guess = |address: [u8; 4], name: &str| {
        let secret = crate::Secret::Password(format!("{name}@capulet.lit").parse().unwrap());
        let source = std::net::IpAddr::from(address).into();
        if let Ok(mut attempt) = context.overload.failed_logins.try_attempt(source, &secret) {
            attempt.is_failure = true;
        }
    };
    for number in 0..100 {
        guess([127, 0, 0, 1], &format!("n{number}"));
        guess([127, 0, 0, 1], "romeo");
        guess([198, 51, 100, number], "romeo");
    }
    hears(
        &mut limited(&context, &with_password),
        "<temporary-auth-failure",
    )
    .await;

    let proof = muster_proto::sasl::Hash::Sha256.hmac(token.as_bytes(), b"Initiator");
    let message = [b"romeo\0".as_slice(), &proof].concat();
    let with_token = authenticate(
        "HT-SHA-256-NONE",
        &message,
        "<fast xmlns='urn:xmpp:fast:0'/>",
    );
    hears(&mut limited(&context, &with_token), "</success>").await;
}
