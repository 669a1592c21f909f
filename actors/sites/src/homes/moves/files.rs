//! The files that moved accounts have left at this site. Sent messages have their URLs, so the
//! files end with the site.

use std::sync::Arc;

use jid::BareJid;
use muster_actors::now;
use muster_actors::other_sites::SiteError;
use muster_actors::requests::{Request, SiteSenders};
use muster_proto::accounts::files::{self, LEFT_UPLOADS, UPLOADS};
use muster_proto::machine::Timestamp;
use muster_proto::site::SiteId;
use muster_proto::site::trust::Senders;
use muster_proto::store::{CLUSTER, Page, StoreError};
use muster_proto::upload::day;
use serde::{Deserialize, Serialize};

use crate::homes::Homes;

fn newest() -> Page {
    Page {
        limit: 1,
        newest: true,
        ..Page::default()
    }
}

/// See [`Homes::days_of_left_files`].
#[derive(Serialize, Deserialize)]
pub(crate) struct ReadFileDays;

impl Request for ReadFileDays {
    const NAME: &'static str = "move-file-days";
    const SENDERS: SiteSenders<Self> = Some(|_| Senders::Primary);
    type State = Homes;
    type Response = u64;

    async fn answer(self, homes: Arc<Homes>, _: SiteId) -> Result<u64, String> {
        let left = LEFT_UPLOADS
            .size(CLUSTER, newest())
            .read(&*homes.storage)
            .await;
        let left = left.map_err(|error| error.to_string())?;

        let Some(upload) = homes
            .options
            .load()
            .upload
            .clone()
            .filter(|_| left.entries > 0)
        else {
            return Ok(0);
        };

        let expiry = (day(Timestamp(left.last / 1_000)) + 1).saturating_add(upload.days_max);
        Ok(expiry.saturating_sub(day(now())))
    }
}

impl Homes {
    /// Records the newest upload of an account that leaves this site.
    pub(super) async fn note_left_files(&self, account: &BareJid) -> Result<(), StoreError> {
        let uploads = UPLOADS.size(account, newest()).read(&*self.storage).await?;
        if uploads.entries == 0 {
            return Ok(());
        }

        files::expire_later(&*self.storage, &self.options.load(), account).await?;
        let id = uploads.last;
        self.write_unfenced(vec![
            LEFT_UPLOADS.trim(CLUSTER, id),
            LEFT_UPLOADS.append(CLUSTER, id, &()),
        ])
        .await
    }

    /// The days until all files have expired that moved accounts have left at a site. Only the
    /// primary site may ask.
    ///
    /// # Errors
    /// That site or its store does not answer.
    pub async fn days_of_left_files(&self, site: SiteId) -> Result<u64, SiteError> {
        self.sites.ask(site, ReadFileDays).await
    }
}
