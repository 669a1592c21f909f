//! Applies the rules of [`muster_proto::site::trust`], and writes each refusal to the audit log.

use std::sync::Arc;

use futures_util::future::LocalBoxFuture;
use muster_actors::extension::{DeliveryContext, KeySource};
use muster_actors::now;
use muster_actors::requests::RequestError;
use muster_proto::audit;
use muster_proto::audit::SITE_CERTIFICATE;
use muster_proto::site::SiteId;
use muster_proto::site::entry::{Content, Refusal};
use muster_proto::site::homes::stored::Progress;
use muster_proto::site::trust::Senders;
use muster_proto::stanza::{Condition, ErrorType};
use muster_proto::store::StoreError;
use serde_json::Value;

use super::Homes;

impl Homes {
    /// Refuses the request or notice of this name, unless the site is one of its senders.
    pub(crate) async fn check_sender(
        &self,
        from: SiteId,
        name: &str,
        senders: Senders<'_>,
    ) -> Result<(), String> {
        if matches!(senders, Senders::HomeOf(_)) {
            // A node without its records would regard every name as free.
            self.homes_loaded().await;
        }

        self.options
            .load()
            .is_among(from, senders)
            .then_some(())
            .ok_or_else(|| self.refuse_site(from, name))
    }

    /// Records a refusal, and returns its text.
    pub(crate) fn refuse_site(&self, from: SiteId, request: &str) -> String {
        audit!(
            self.options,
            from,
            SITE_CERTIFICATE,
            request,
            "a request of another site was refused"
        );
        self.options.load().site_refusal(from)
    }

    /// Whether this site was recovered so recently that it depends on the facts of the branches.
    pub(crate) fn is_replaying(&self) -> bool {
        let recovered_at = self
            .options
            .sites
            .table()
            .map_or(0, |table| Progress::generation(&table));
        let until = recovered_at.saturating_add(self.options.load().links.replay_seconds);
        recovered_at > 0 && (now().0 / 1_000 < until || self.is_recovering())
    }

    /// Whether a site may send this entry. Otherwise its sender gets an error, because a move can
    /// cause the refusal.
    pub(crate) async fn admit_content(
        self: &Arc<Self>,
        from: SiteId,
        content: &Content,
        delivery: &DeliveryContext,
    ) -> Result<bool, StoreError> {
        let options = &self.options.load();
        self.homes_loaded().await;
        self.note_entry(from);
        let fits = options.accepts_size(from, content);
        if fits && options.accepts_content(from, content, self.is_replaying()) {
            return Ok(true);
        }

        if fits
            && let Some(account) = content.forgotten_account()
            && (options.foreign_home(&account).is_some()
                || self.providers.exists(&account).await?.is_none())
        {
            return Ok(true);
        }

        let name = if content.stanza().is_some() {
            "stanza"
        } else {
            "order"
        };
        self.refuse_site(from, if fits { name } else { "oversized stanza" });

        let text = format!(
            "This was not delivered: the site {} may not send it.",
            options.site_name(from)
        );
        let error = Condition::PolicyViolation
            .text(text)
            .of_type(ErrorType::Wait);
        let error = if fits {
            error
        } else {
            Refusal::Oversized.error(options.sites.me(), options)
        };

        if let Some(error) = content
            .error(content.class(options), error)
            .filter(|_| !delivery.is_replay())
        {
            self.router
                .route(error, delivery.for_effect(KeySource::Refusal(0)));
        }
        Ok(false)
    }

    /// The work that answers a request of another site, if that site may send it. `None`: sites
    /// have no such request.
    pub(crate) fn answer_site(
        self: &Arc<Self>,
        from: SiteId,
        name: String,
        body: Value,
    ) -> Option<LocalBoxFuture<'static, Result<Value, String>>> {
        let homes = self.clone();
        let request = self.requests.decode_from_site(&name, body);
        if matches!(request, Err(RequestError::Unknown(_))) {
            return None;
        }

        Some(Box::pin(async move {
            let request = request.map_err(|error| {
                homes.refuse_site(from, &name);
                error.to_string()
            })?;
            homes.check_sender(from, &name, request.senders()).await?;
            request.answer(from).await
        }))
    }
}

#[cfg(test)]
mod tests {
    use jid::BareJid;
    use muster_proto::accounts::LOCK;
    use muster_proto::site::Partition;
    use muster_proto::site::homes::{HomeRecord, HomeState};
    use muster_proto::store::Codec;
    use serde_json::json;

    use super::*;

    #[test]
    fn a_record_needs_a_prepared_address_and_an_existing_site() {
        actix_rt::System::new().block_on(async {
            let local = crate::testing::site().await;
            local.homes.load_homes().await;
            for (address, home, reason) in [("JULIET@capulet.lit", 1, "normal form"), ("mantua-a@capulet.lit", 255, "may not")] {
                let entry = json!({ "address": address, "is_room": false, "version": 9, "home": home, "state": "active" });
                let answer = local.homes.answer_site(SiteId(1), "confirm-home".into(), entry).unwrap();
                let error = answer.await.unwrap_err();
                assert!(error.contains(reason), "{error}");
            }
        });
    }

    #[test]
    fn a_branch_takes_neither_the_name_nor_the_data_of_another_home() {
        actix_rt::System::new().block_on(async {
            let local = crate::testing::site().await;
            let juliet = BareJid::new("juliet@capulet.lit").unwrap();
            local.homes.load_homes().await;
            let record = HomeRecord { version: 2, home: SiteId::PRIMARY, state: HomeState::Active };
            local.options.sites.homes().merge(juliet.as_str(), record);
            let entry =
                json!({ "address": juliet, "is_room": false, "version": 9, "home": 1, "state": "copying" });
            let lost = json!({ "account": juliet, "lost": record });
            for (name, body) in
                [("confirm-home", &entry), ("move-marker", &entry), ("confirm-forgotten", &lost)]
            {
                let answer = local.homes.answer_site(SiteId(1), name.into(), body.clone()).unwrap();
                assert!(answer.await.unwrap_err().contains("may not"));
            }
            let rows = json!({ "entry": entry, "rows": [], "is_last": true });
            for (name, body) in [("home", entry), ("move-rows", rows)] {
                let handler = local.inboxes.notice_handler(name).unwrap();
                let fence = LOCK.with(Codec::JSON).require("notices", &0_u64);
                (handler.apply)(local.homes.clone(), SiteId(1), Partition(0), fence, body).unwrap().await.unwrap();
            }
            assert_eq!(local.options.home_record(&juliet), Some(record));
            assert!(local.providers.exists(&juliet).await.unwrap().is_some());
        });
    }
}
