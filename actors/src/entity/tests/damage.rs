//! An entity with a damaged right refuses its inputs, and an administrator can remove it.

use muster_proto::hooks::FEATURES;
use muster_proto::machine::Order;
use muster_proto::pubsub::PubsubNode;
use muster_proto::store::{Page, Store, Write, catalogue};
use muster_proto::{ns, room};
use tokio::sync::mpsc;

use super::*;
use crate::storage::Batch;

const JULIET: &str = "juliet@capulet.lit";

/// Passes on the stanzas that arrive at accounts.
struct Recorder(mpsc::Sender<Vec<u8>>);

impl Feature for Recorder {
    fn spec(&self) -> Spec {
        Spec {
            name: "recorder",
            version: "",
            title: "",
        }
    }

    fn register(&self, hooks: &mut Hooks) {
        let heard = self.0.clone();
        hooks.filter(Filter::ToAccount, move |_, stanza| {
            _ = heard.try_send(stanza.to_xml());
            Verdict::Pass
        });
    }
}

/// Stores the writes, of which the first is damaged. Checks that each stanza of
/// Romeo gets an error.
async fn refusing(writes: Vec<Write>, stanzas: &[&str]) -> Arc<NodeContext> {
    let mut features = muster_features::all();
    let (sender, mut heard) = mpsc::channel(8);
    features.insert(0, Box::new(Recorder(sender)));
    let context = testing::context(Features::new(features), Limits::default()).await;
    let count = &catalogue::find(writes[0].key().collection)
        .unwrap()
        .damaged_reads;
    Store::write(&*context.storage, writes).await.unwrap();
    for stanza in stanzas {
        let before = count.load(Ordering::Relaxed);
        says(
            &context,
            &stanza.replacen(' ', " from='romeo@capulet.lit/a' ", 1),
        );
        let answer = tokio::time::timeout(muster_kit::WAIT_TIME_MAX, heard.recv())
            .await
            .expect("Romeo gets an answer");
        let answer = String::from_utf8(answer.unwrap()).unwrap();
        assert!(answer.contains("<internal-server-error"), "{answer}");
        assert!(count.load(Ordering::Relaxed) > before);
    }
    context
}

#[test]
fn a_damaged_block_list_admits_no_message() {
    actix::System::new().block_on(async {
        let message =
            format!("<message to='{JULIET}' type='chat' id='m'><body>Hist!</body></message>");
        let context = refusing(
            vec![FEATURES.set(JULIET, "blocking", &r#"["romeo@@apulet.lit"]"#.into())],
            &[&message],
        )
        .await;
        context.order(
            &JULIET.parse().unwrap(),
            Order::Remove,
            DeliveryContext::default(),
        );
        stored(&context, || FEATURES.count(JULIET), |count| count == 0).await;
    });
}

#[test]
fn a_damaged_ban_or_configuration_closes_the_room() {
    let document = |json: &str| room::ROOM.raw().put(ROOM, &json.into());
    let ban =
        room::AFFILIATIONS
            .raw()
            .set(ROOM, &"romeo@capulet.lit".parse().unwrap(), &"{}".into());
    let join = format!(
        "<presence to='{ROOM}/Romeo'><x xmlns='{}'/></presence>",
        ns::MUC
    );
    let destroy = format!(
        "<iq to='{ROOM}' type='set' id='d'><query xmlns='{}'><destroy/></query></iq>",
        ns::MUC_OWNER
    );
    for writes in [
        vec![ban, room::ROOM.put(ROOM, &Default::default())],
        vec![document("{}")],
    ] {
        actix::System::new().block_on(async {
            let context = refusing(writes, &[&join, &destroy]).await;
            says(&context, &destroy.replacen(' ', " from='capulet.lit' ", 1));
            stored(
                &context,
                || room::ROOM.raw().get(ROOM),
                |document| document.is_none(),
            )
            .await;
            stored(
                &context,
                || room::AFFILIATIONS.count(ROOM),
                |count| count == 0,
            )
            .await;
        });
    }
}

#[test]
fn a_node_with_a_damaged_access_model_shows_nothing() {
    actix::System::new().block_on(async {
        let node = PubsubNode::address_of("pubsub.capulet.lit", "diary").unwrap();
        let [items, delete] = [
            ("get", ns::PUBSUB, "items"),
            ("set", ns::PUBSUB_OWNER, "delete"),
        ]
        .map(|(kind, ns, name)| {
            let payload = format!("<pubsub xmlns='{ns}'><{name} node='diary'/></pubsub>");
            format!("<iq to='pubsub.capulet.lit' type='{kind}' id='p'>{payload}</iq>")
        });
        let context = refusing(
            vec![FEATURES.set(&node, "pubsub\ndiary\nc", &"{}".into())],
            &[&items, &delete],
        )
        .await;
        says(&context, &delete.replacen(' ', " from='capulet.lit' ", 1));
        stored(&context, || FEATURES.count(&node), |count| count == 0).await;
    });
}

/// Runs a function when it is dropped.
struct OnDrop<F: Fn()>(F);

impl<F: Fn()> Drop for OnDrop<F> {
    fn drop(&mut self) {
        self.0();
    }
}

/// A call that runs this function when the entity handles or refuses it.
fn callback(run: impl Fn() + Send + Sync + 'static) -> Call {
    let guard = OnDrop(run);
    Call::Inspect(Arc::new(move |_| _ = std::hint::black_box(&guard)))
}

#[actix::test]
async fn no_message_overtakes_the_mailbox_of_an_entity_whose_load_has_failed() {
    let context = refusing(vec![FEATURES.set(JULIET, "blocking", &"{".into())], &[]).await;
    let slot = Slot::of(JULIET.as_bytes());
    let call = move |context: &NodeContext, call| {
        assert!(
            context
                .kinds
                .of::<Session>()
                .call(slot, &JULIET.parse().unwrap(), call, None, || true)
                .is_ok()
        );
    };
    let send = |context: &Arc<NodeContext>, id: &str| {
        let head = format!("from='romeo@capulet.lit/a' to='{JULIET}' type='chat'");
        says(
            context,
            &format!("<message {head} id='{id}'><body>Hist!</body></message>"),
        );
    };

    // The first message comes while the load fails. The second one comes while the
    // first one still waits.
    let node = context.clone();
    let on_failure = callback(move || {
        drop(crate::storage::Storage::write(
            &*node.storage,
            Batch::unfenced(vec![FEATURES.clear(JULIET)]),
        ));
        let sender = node.clone();
        call(&node, callback(move || send(&sender, "2")));
        send(&node, "1");
    });
    call(&context, on_failure);
    stored(&context, || OFFLINE.count(JULIET), |count| count == 2).await;

    let page = Page {
        limit: 10,
        ..Page::default()
    };
    let messages = OFFLINE
        .page(JULIET, page)
        .read(&*context.storage)
        .await
        .unwrap();
    let ids: Vec<_> = messages
        .iter()
        .filter_map(|(_, message)| message.id.as_deref())
        .collect();
    assert_eq!(ids, ["1", "2"]);
}
