//! Tests of entities: a panic loses only one step, and a repeated input is handled once and
//! acknowledged only when safe.

mod archive_search;
mod damage;
mod loading;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use muster_cluster::Slot;
use muster_proto::archive::ARCHIVE;
use muster_proto::hooks::{Feature, Features, Filter, Hooks, RoomFilter, Spec, Verdict};
use muster_proto::machine::{Input, SessionId, SocketId};
use muster_proto::options::Limits;
use muster_proto::session::Session;
use muster_proto::session::offline::OFFLINE;
use muster_proto::stanza::{Condition, Kind, MessageType, PresenceType, Stanza};
use muster_proto::store::{Codec, Select};
use parking_lot::Mutex;
use tokio::io::AsyncReadExt;

use super::Call;
use crate::connection::tests::client_at;
use crate::context::NodeContext;
use crate::delivery::completion::{Completion, CompletionState, DeliveryContext, IdempotencyKey};
use crate::kinds::{EntityKind, KindId};
use crate::router::entity_requests::until_safe;
use crate::testing;

const ROOM: &str = "hall@conference.capulet.lit";

/// Panics on a message with the id `fall`, and on the inspection of a room if the test asks for it.
struct PanickingFeature(Arc<AtomicBool>);

impl Feature for PanickingFeature {
    fn spec(&self) -> Spec {
        Spec {
            name: "clumsy",
            version: "",
            title: "",
        }
    }

    fn register(&self, hooks: &mut Hooks) {
        hooks.filter(Filter::ToAccount, |_, stanza| {
            assert!(stanza.id.as_deref() != Some("fall"), "fallen, on purpose");
            Verdict::Pass
        });
        let is_clumsy = self.0.clone();
        hooks.room_filter(RoomFilter::Incoming, move |_, stanza| {
            assert!(
                !stanza.is_request() || !is_clumsy.load(Ordering::Relaxed),
                "fallen over a room, on purpose"
            );
            Verdict::Pass
        });
    }
}

async fn clumsy_world(clumsy: Arc<AtomicBool>) -> Arc<NodeContext> {
    testing::context(
        Features::new(vec![Box::new(PanickingFeature(clumsy))]),
        Limits::default(),
    )
    .await
}

fn says(context: &Arc<NodeContext>, xml: &str) {
    let xml = xml.replacen(' ', " xmlns='jabber:client' ", 1);
    context.route(
        Stanza::parse(xml.as_bytes()).unwrap(),
        DeliveryContext::default(),
    );
}

/// Waits until the store gives the expected answer.
async fn stored<T>(
    context: &Arc<NodeContext>,
    select: impl Fn() -> Select<T>,
    is: impl Fn(T) -> bool,
) {
    let inspect = async {
        while !is(select().read(&*context.storage).await.unwrap()) {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(muster_kit::WAIT_TIME_MAX, inspect)
        .await
        .expect("the store hears of it");
}

#[test]
fn a_session_that_panics_goes_on_with_the_next_stanza() {
    actix::System::new().block_on(async {
        let context = clumsy_world(Arc::default()).await;
        for id in ["fall", "stands"] {
            let to = "to='juliet@capulet.lit' from='romeo@capulet.lit/a' type='chat'";
            says(
                &context,
                &format!("<message {to} id='{id}'><body>Hist!</body></message>"),
            );
        }
        let kept = || OFFLINE.count("juliet@capulet.lit");
        stored(&context, kept, |count| count == 1).await;
        assert!(!context.panic_guard.is_over_budget("juliet@capulet.lit"));
    });
}

#[actix::test]
async fn an_account_without_its_tracker_finds_a_repeated_message_in_its_archive() {
    let context = testing::context(Features::new(muster_features::all()), Limits::default()).await;

    // Each attempt has another key, as if the tracker had been lost in between.
    for (attempt, body, entries) in [(1, "Hist!", 1), (2, "Hist!", 1), (3, "Another text", 2)] {
        let head = "xmlns='jabber:client' to='juliet@capulet.lit' from='romeo@capulet.lit/a' type='chat' id='m'";
        let message =
            Stanza::parse(format!("<message {head}><body>{body}</body></message>").as_bytes())
                .unwrap();
        let key = Some(IdempotencyKey::single(attempt).repeated(0));
        until_safe(|done| context.route(message, DeliveryContext::new(done, key)))
            .await
            .unwrap();

        assert_eq!(
            ARCHIVE
                .count("juliet@capulet.lit")
                .read(&*context.storage)
                .await,
            Ok(entries)
        );
    }
}

#[actix::test]
async fn only_a_message_that_the_archive_lacks_ends_the_searches_for_its_source() {
    let context = testing::context(Features::new(muster_features::all()), Limits::default()).await;

    // The second source repeats the message of the first, after one that no search can find. Then
    // it sends two equal messages.
    let attempts = [
        (1, 3, "id='m'", 1),
        (2, 2, "", 2),
        (2, 3, "id='m'", 2),
        (2, 4, "id='n'", 3),
        (2, 5, "id='n'", 4),
    ];
    for (source, number, id, entries) in attempts {
        let head =
            "xmlns='jabber:client' to='juliet@capulet.lit' from='romeo@capulet.lit/a' type='chat'";
        let message =
            Stanza::parse(format!("<message {head} {id}><body>Hist!</body></message>").as_bytes())
                .unwrap();
        let key = Some(IdempotencyKey::from_parts(source, number).repeated(0));
        until_safe(|done| context.route(message, DeliveryContext::new(done, key)))
            .await
            .unwrap();

        assert_eq!(
            ARCHIVE
                .count("juliet@capulet.lit")
                .read(&*context.storage)
                .await,
            Ok(entries)
        );
    }
}

/// Notes the answers that arrive at accounts.
struct AnswerRecorder(Arc<Mutex<Vec<String>>>);

impl Feature for AnswerRecorder {
    fn spec(&self) -> Spec {
        Spec {
            name: "answered",
            version: "",
            title: "",
        }
    }

    fn register(&self, hooks: &mut Hooks) {
        let heard = self.0.clone();
        hooks.filter(Filter::ToAccount, move |_, stanza| {
            if stanza.is_answer() {
                heard
                    .lock()
                    .extend(stanza.id.as_deref().map(ToOwned::to_owned));
            }
            Verdict::Pass
        });
    }
}

#[test]
fn requests_that_wait_for_the_store_are_answered_in_their_order() {
    actix::System::new().block_on(async {
        let heard = Arc::new(Mutex::new(vec![]));
        let mut features = muster_features::all();
        features.push(Box::new(AnswerRecorder(heard.clone())));
        let context = testing::context(Features::new(features), Limits::default()).await;
        let ids: Vec<String> = (0..200).map(|number| number.to_string()).collect();
        for id in &ids {
            let to = "to='juliet@capulet.lit' from='romeo@capulet.lit/a' type='get'";
            says(
                &context,
                &format!("<iq {to} id='{id}'><vCard xmlns='vcard-temp'/></iq>"),
            );
        }
        let all = async {
            while heard.lock().len() < ids.len() {
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(muster_kit::WAIT_TIME_MAX, all)
            .await
            .expect("all are answered");
        assert_eq!(*heard.lock(), ids);
    });
}

#[test]
fn a_room_that_panics_keeps_its_occupants() {
    actix::System::new().block_on(async {
        let clumsy = Arc::new(AtomicBool::new(false));
        let context = clumsy_world(clumsy.clone()).await;
        let _client = client_at(&context, "a").await;
        let romeo = "from='romeo@capulet.lit/a'";
        says(
            &context,
            &format!(
                "<presence {romeo} to='{ROOM}/Romeo'><x xmlns='http://jabber.org/protocol/muc'/></presence>"
            ),
        );
        let form = "<x xmlns='jabber:x:data' type='submit'>\
                    <field var='FORM_TYPE'><value>http://jabber.org/protocol/muc#roomconfig</value></field>\
                    <field var='muc#roomconfig_persistentroom'><value>1</value></field></x>";
        let query = format!("<query xmlns='http://jabber.org/protocol/muc#owner'>{form}</query>");
        says(&context, &format!("<iq {romeo} to='{ROOM}' type='set' id='c'>{query}</iq>"));
        let room = || muster_proto::room::ROOM.with(Codec::TEXT).get(ROOM);
        stored(&context, room, |json| json.is_some()).await;

        clumsy.store(true, Ordering::Relaxed);
        let info = "<query xmlns='http://jabber.org/protocol/disco#info'/>";
        says(&context, &format!("<iq {romeo} to='{ROOM}' type='get' id='d'>{info}</iq>"));
        // Only an occupant may do this.
        says(
            &context,
            &format!("<message {romeo} to='{ROOM}' type='groupchat'><subject>Still here</subject></message>"),
        );
        let has_subject = |json: Option<String>| json.is_some_and(|json| json.contains("Still here"));
        stored(&context, room, has_subject).await;
    });
}

#[test]
fn a_repeated_input_is_confirmed_after_the_first_copy() {
    actix::System::new().block_on(async {
        let context = clumsy_world(Arc::default()).await;
        let safe = Arc::new(Mutex::new(vec![]));
        for time in ["first", "again"] {
            let xml = "<message xmlns='jabber:client' from='romeo@capulet.lit/a' to='juliet@capulet.lit' \
                       type='chat' id='one'><body>Hist!</body></message>";
            let safe = safe.clone();
            let completion = Completion::new(move || safe.lock().push(time));
            context.route(
                Stanza::parse(xml.as_bytes()).unwrap(),
                DeliveryContext::new(completion, Some(IdempotencyKey::single(7))),
            );
        }
        let kept = || OFFLINE.count("juliet@capulet.lit");
        stored(&context, kept, |_| safe.lock().len() == 2).await;
        assert_eq!(*safe.lock(), ["first", "again"]);
        stored(&context, kept, |count| count == 1).await;
    });
}

#[test]
fn an_account_with_two_clients_counts_as_two_sessions() {
    actix::System::new().block_on(async {
        let context = clumsy_world(Arc::default()).await;
        let until = async |count: usize| {
            let reached = async {
                while context.kinds.of::<Session>().sessions() != count {
                    tokio::task::yield_now().await;
                }
            };
            tokio::time::timeout(muster_kit::WAIT_TIME_MAX, reached)
                .await
                .expect("the count changes");
        };
        let clients = [
            client_at(&context, "a").await,
            client_at(&context, "b").await,
        ];
        until(2).await;
        assert_eq!(context.kinds.of::<Session>().count(), 1);
        let is_inspected = Arc::new(AtomicBool::new(false));
        let flag = is_inspected.clone();
        let inspect = Call::Inspect(Arc::new(move |_| flag.store(true, Ordering::Relaxed)));
        context.call_if_running(Session::ID, &"romeo@capulet.lit".parse().unwrap(), inspect);
        context.kinds.of::<Session>().discard_all().await;
        assert!(
            is_inspected.load(Ordering::Relaxed),
            "no earlier call runs after the end"
        );
        until(0).await;
        drop(clients);
    });
}

#[test]
fn a_call_for_an_unknown_kind_is_refused_on_every_way() {
    actix::System::new().block_on(async {
        let context = clumsy_world(Arc::default()).await;
        let after_waiting =
            |context: &std::sync::Arc<NodeContext>, kind, address: &jid::BareJid, call| {
                context.call_after_waiting(kind, address, call, None)
            };
        for call in [NodeContext::call, NodeContext::call_local, after_waiting] {
            let (completion, state) = CompletionState::new();
            let input = Input::Stanza(Stanza::presence(PresenceType::Available));
            let input = Call::Input(input, DeliveryContext::new(completion, None));
            call(
                &context,
                KindId(200),
                &"romeo@capulet.lit".parse().unwrap(),
                input,
            );
            assert!(state.is_safe(), "its sender does not wait without end");
        }
    });
}

#[test]
fn a_mailbox_holds_the_presence_of_all_contacts_of_several_logins() {
    actix::System::new().block_on(async {
        let context = clumsy_world(Arc::default()).await;
        let romeo = "romeo@capulet.lit".parse().unwrap();
        // This test does not yield, so all inputs wait. A message is refused first.
        let takes = |kind| {
            let call = Call::Input(Input::Stanza(Stanza::new(kind)), DeliveryContext::default());
            let options = context.options.load_full();
            let checks = Some((&*options, &context.store_outage));
            context
                .kinds
                .of::<Session>()
                .call(Slot(0), &romeo, call, checks, || true)
                .is_ok()
        };
        let presence = Kind::Presence(PresenceType::Available);
        let chat = Kind::Message(MessageType::Chat);
        assert!((0..4 * Limits::default().roster_items_max).all(|_| takes(presence)));
        assert!((0..100_000).any(|_| !takes(chat)) && takes(presence));
        assert!((0..100_000).any(|_| !takes(presence)));
    });
}

fn open(context: &Arc<NodeContext>) -> (SocketId, tokio::net::TcpStream) {
    let (socket, client) = testing::connection(context);
    client.set_nonblocking(true).unwrap();
    (socket, tokio::net::TcpStream::from_std(client).unwrap())
}

#[test]
fn a_connection_that_its_session_does_not_know_is_closed() {
    actix::System::new().block_on(async {
        let context = clumsy_world(Arc::default()).await;
        let (socket, mut client) = open(&context);
        let stanza = Stanza::parse(
            b"<message xmlns='jabber:client' to='juliet@capulet.lit'><body>Hist!</body></message>",
        );
        let input = Input::Client {
            sid: SessionId(1),
            stanza: stanza.unwrap(),
        };
        let romeo = "romeo@capulet.lit".parse().unwrap();
        context.call(
            Session::ID,
            &romeo,
            Call::Input(input, DeliveryContext::of_socket(socket, 1)),
        );
        let mut written = String::new();
        let end = tokio::time::timeout(
            muster_kit::WAIT_TIME_MAX,
            client.read_to_string(&mut written),
        )
        .await;
        end.expect("the connection is closed").unwrap();
        assert!(written.contains("system-shutdown"), "{written}");
    });
}

/// Refuses a stanza of an unmanaged connection.
async fn refused(from: &str) -> (Arc<NodeContext>, tokio::net::TcpStream) {
    let context = clumsy_world(Arc::default()).await;
    let (socket, client) = open(&context);
    let xml = format!("<message xmlns='jabber:client' {from} to='juliet@capulet.lit' id='m1'/>");
    let input = Input::Client {
        sid: SessionId(1),
        stanza: Stanza::parse(xml.as_bytes()).unwrap(),
    };
    context.refuse(
        input,
        Condition::ResourceConstraint,
        DeliveryContext::of_socket(socket, 1),
    );
    (context, client)
}

#[test]
fn a_client_is_told_which_stanza_was_refused() {
    actix::System::new().block_on(async {
        let (_context, mut client) = refused("").await;
        let mut written = vec![0; 1_024];
        let answer =
            tokio::time::timeout(muster_kit::WAIT_TIME_MAX, client.read(&mut written)).await;
        written.truncate(answer.expect("the client gets an answer").unwrap());
        let written = String::from_utf8(written).unwrap();
        assert!(
            written.contains("id='m1'") && written.contains("<resource-constraint"),
            "{written}"
        );
    });
}

/// Otherwise everything that another server sends would be lost, and neither side would notice.
#[test]
fn a_refused_stanza_ends_the_connection_of_another_server() {
    actix::System::new().block_on(async {
        let (_context, mut client) = refused("from='benvolio@montague.lit/a'").await;
        let mut written = String::new();
        let end = tokio::time::timeout(
            muster_kit::WAIT_TIME_MAX,
            client.read_to_string(&mut written),
        )
        .await;
        end.expect("the connection is closed").unwrap();
        assert!(written.contains("resource-constraint"), "{written}");
    });
}
