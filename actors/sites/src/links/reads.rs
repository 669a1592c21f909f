//! Reads of the stores of other sites, and requests to all sites. [`muster_proto::site::reads`]
//! selects and merges.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{LocalBoxFuture, join, join_all};
use muster_actors::other_sites::SiteError;
use muster_actors::requests::{Request, SiteSenders};
use muster_proto::machine::Read;
use muster_proto::site::SiteId;
use muster_proto::site::reads::{Gathered, ReplyPart};
use muster_proto::store::{Reply, StoreError};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::Links;

/// A list waits this long for another site. A site whose link is down causes no delay.
pub const LIST_TIME_MAX: Duration = Duration::from_secs(3);
/// The number of parts of one reply. Each has about one MiB.
const PARTS_MAX: usize = 256;
/// The memory for all parts of one reply.
const REPLY_BYTES_MAX: usize = 256 << 20;

/// Asks for the part of a reply that follows a field.
#[derive(Serialize, Deserialize)]
pub(crate) struct ReadStore {
    read: Read,
    after: Option<String>,
}

impl Request for ReadStore {
    const NAME: &'static str = "read";
    const SENDERS: SiteSenders<Self> = Some(|request| request.read.senders());
    const IS_READ: bool = true;
    type State = Links;
    type Response = ReplyPart;

    async fn answer(self, links: Arc<Links>, _: SiteId) -> Result<ReplyPart, String> {
        let refusal = || "This data is not available to other sites.".to_owned();
        let Self { read, after } = self;
        read.is_permitted().then_some(()).ok_or_else(refusal)?;

        let reply = links.providers.read(read).await;
        ReplyPart::of(reply.map_err(|error| error.to_string())?, after.as_deref())
            .ok_or_else(refusal)
    }
}

impl Links {
    /// Reads from the store of a site, which can be this one.
    ///
    /// # Errors
    /// The site cannot be reached, or its store failed.
    pub(crate) async fn read_at(
        self: &Arc<Self>,
        site: SiteId,
        read: &Read,
    ) -> Result<Reply, StoreError> {
        if site == self.options.sites.me() {
            return self.providers.read(read.clone()).await;
        }
        Ok(self.read_parts(site, read).await?)
    }

    /// Asks another site for all parts of a reply.
    async fn read_parts(self: &Arc<Self>, site: SiteId, read: &Read) -> Result<Reply, SiteError> {
        let mut fields = Vec::<(String, Vec<u8>)>::new();
        let mut bytes = 0;
        for _ in 0..PARTS_MAX {
            let request = ReadStore {
                read: read.clone(),
                after: fields.last().map(|(name, _)| name.clone()),
            };
            match self.sites.ask(site, request).await?.decode() {
                Some((Reply::Map(part), has_more)) => {
                    bytes += part
                        .iter()
                        .map(|field @ (name, value)| size_of_val(field) + name.len() + value.len())
                        .sum::<usize>();
                    if bytes > REPLY_BYTES_MAX {
                        break;
                    }
                    fields.extend(part);
                    if !has_more {
                        return Ok(Reply::Map(fields));
                    }
                }
                Some((reply, _)) => return Ok(reply),
                None => break,
            }
        }

        Err(SiteError::Failed(
            "the reply of another site is unreadable or too large".into(),
        ))
    }

    /// Asks all other sites at once. Returns the answers, and the names of the sites that have
    /// given none in time.
    pub(crate) async fn ask_peers<'a, T>(
        &self,
        time_max: Duration,
        ask: impl Fn(SiteId) -> LocalBoxFuture<'a, Option<T>>,
    ) -> (Vec<T>, Vec<String>) {
        let mut answers = vec![];
        let mut unanswered = vec![];
        let Some(table) = self.options.sites.table() else {
            return (answers, unanswered);
        };

        let all = join_all(table.peers().map(|(site, _)| timeout(time_max, ask(site)))).await;
        for ((_, site), answer) in table.peers().zip(all) {
            match answer.ok().flatten() {
                Some(answer) => answers.push(answer),
                None => unanswered.push(site.name.clone()),
            }
        }
        (answers, unanswered)
    }

    /// Reads a list of all sites, or the data of an account at its home.
    pub(crate) async fn gather(self: Arc<Self>, read: Read) -> Result<Gathered, StoreError> {
        if let Some(account) = read.account() {
            return self
                .read_at(self.options.load().home(&account), &read)
                .await
                .map(Gathered::from);
        }

        let ask = |site| self.read_at(site, &read).map(Result::ok).boxed_local();
        let (own, (others, unanswered)) = join(
            self.providers.read(read.clone()),
            self.ask_peers(LIST_TIME_MAX, ask),
        )
        .await;

        let reply = others
            .into_iter()
            .fold(own?, |all, other| read.merge(all, other));
        Ok(Gathered { reply, unanswered })
    }
}
