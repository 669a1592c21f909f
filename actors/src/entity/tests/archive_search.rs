//! The search of the archive for a repeated message.

use std::sync::Arc;

use muster_cluster::{Epoch, Slot};
use muster_proto::archive::ARCHIVE;
use muster_proto::hooks::Features;
use muster_proto::options::Limits;
use muster_proto::session::offline::OFFLINE;
use muster_proto::stanza::Stanza;
use muster_proto::store::{Page, StoreError};

use crate::delivery::completion::{DeliveryContext, IdempotencyKey};
use crate::router::entity_requests::until_safe;
use crate::storage::{Batch, Memory, SplitStorage, Storage};
use crate::testing;

const JULIET: &str = "juliet@capulet.lit";
const MESSAGE: &[u8] =
    b"<message xmlns='jabber:client' type='chat' id='m1' from='romeo@capulet.lit/orchard' \
    to='juliet@capulet.lit'><body>Hi</body></message>";

#[actix::test]
async fn a_separate_store_for_archives_refuses_the_former_owner_after_a_search() {
    let store = Arc::new(SplitStorage::new(
        Arc::new(Memory::default()),
        Arc::new(Memory::default()),
    ));
    let context =
        testing::context_with_store(store.clone(), Features::new(vec![]), Limits::default()).await;
    let message = Stanza::parse(MESSAGE).unwrap();
    let archive_as_former_owner = |id| {
        let writes = vec![ARCHIVE.append(JULIET, id, &message)];
        store.write(Batch::fenced(
            Slot::of(JULIET.as_bytes()),
            Epoch::ZERO,
            writes,
        ))
    };
    // The search finds this entry, so the account itself archives nothing.
    archive_as_former_owner(1 << 52).await.unwrap();

    let key = Some(IdempotencyKey::single(1).repeated(0));
    until_safe(|done| context.route(message.clone(), DeliveryContext::new(done, key)))
        .await
        .unwrap();

    assert_eq!(archive_as_former_owner(1).await, Err(StoreError::Stale));
}

/// Regression: the next message made the source known, so the second repetition counted as new.
#[actix::test]
async fn an_archived_message_is_dropped_again_after_a_later_message_of_its_source() {
    let store = Arc::new(Memory::default());
    let context =
        testing::context_with_store(store.clone(), Features::new(vec![]), Limits::default()).await;
    let archived = Stanza::parse(MESSAGE).unwrap();
    let later = archived.clone().with_id("m2");
    store
        .write(Batch::unfenced(vec![ARCHIVE.append(
            JULIET,
            1 << 52,
            &archived,
        )]))
        .await
        .unwrap();

    let key = |number| IdempotencyKey::from_parts(7, number).with_watermark(10);
    for (message, key) in [
        (&archived, key(10).repeated(0)),
        (&later, key(11)),
        (&archived, key(10).repeated(0)),
    ] {
        until_safe(|done| context.route(message.clone(), DeliveryContext::new(done, Some(key))))
            .await
            .unwrap();
    }

    let page = Page {
        limit: 10,
        ..Page::default()
    };
    let delivered = OFFLINE
        .page(JULIET, page)
        .read(&*context.storage)
        .await
        .unwrap();
    assert_eq!(
        Vec::from_iter(delivered.iter().map(|(_, message)| message.id.as_deref())),
        [Some("m2")]
    );
}
