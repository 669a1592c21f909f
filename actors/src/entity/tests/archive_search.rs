//! The search of the archive for a repeated message.

use std::sync::Arc;

use muster_cluster::{Epoch, Slot};
use muster_proto::archive::ARCHIVE;
use muster_proto::hooks::Features;
use muster_proto::options::Limits;
use muster_proto::stanza::Stanza;
use muster_proto::store::StoreError;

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
    let store = Arc::new(SplitStorage::new(Arc::new(Memory::default()), Arc::new(Memory::default())));
    let context = testing::context_with_store(store.clone(), Features::new(vec![]), Limits::default()).await;
    let message = Stanza::parse(MESSAGE).unwrap();
    let archive_as_former_owner = |id| {
        let writes = vec![ARCHIVE.append(JULIET, id, &message)];
        store.write(Batch::fenced(Slot::of(JULIET.as_bytes()), Epoch::ZERO, writes))
    };
    // The search finds this entry, so the account itself archives nothing.
    archive_as_former_owner(1 << 52).await.unwrap();

    let key = Some(IdempotencyKey::single(1).repeated(0));
    until_safe(|done| context.route(message.clone(), DeliveryContext::new(done, key))).await.unwrap();

    assert_eq!(archive_as_former_owner(1).await, Err(StoreError::Stale));
}
