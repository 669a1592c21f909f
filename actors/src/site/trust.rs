//! Applies the rules of [`muster_proto::site::trust`], and writes each refusal to the audit log.

use std::sync::Arc;

use muster_proto::audit;
use muster_proto::audit::SITE_CERTIFICATE;
use muster_proto::site::SiteId;
use muster_proto::site::entry::Content;
use muster_proto::site::homes::stored::Progress;
use muster_proto::site::trust::Senders;
use muster_proto::stanza::{Condition, ErrorType};
use muster_proto::store::StoreError;

use crate::context::{NodeContext, now};
use crate::replication::completion::DeliveryContext;
use crate::router::REFUSED;

impl NodeContext {
    /// Refuses the request or notice of this name, unless the site is one of its senders.
    pub(super) async fn check_sender(
        &self,
        from: SiteId,
        name: &str,
        senders: Senders<'_>,
    ) -> Result<(), String> {
        if matches!(senders, Senders::HomeOf(_)) {
            // A node without its records would regard every name as free.
            self.homes_loaded().await;
        }
        self.options.is_among(from, senders).then_some(()).ok_or_else(|| self.refuse_site(from, name))
    }

    /// Records a refusal, and returns its text.
    pub(super) fn refuse_site(&self, from: SiteId, request: &str) -> String {
        audit!(self.options, from, SITE_CERTIFICATE, request, "a request of another site was refused");
        self.options.site_refusal(from)
    }

    /// Whether this site was recovered so recently that it depends on the facts of the branches.
    pub(super) fn is_replaying(&self) -> bool {
        let recovered_at = self.options.sites.table().map_or(0, |table| Progress::generation(&table));
        let until = recovered_at.saturating_add(self.options.links.replay_seconds);
        recovered_at > 0 && (now().0 / 1_000 < until || self.is_recovering())
    }

    /// Whether a site may send this entry. Otherwise its sender gets an error, because a move can cause the refusal.
    pub(super) async fn admit_content(
        self: &Arc<Self>,
        from: SiteId,
        content: &Content,
        delivery: &DeliveryContext,
    ) -> Result<bool, StoreError> {
        let options = &self.options;
        self.homes_loaded().await;
        if options.accepts_content(from, content, self.is_replaying()) {
            return Ok(true);
        }
        if let Some(account) = content.forgotten_account()
            && (options.foreign_home(&account).is_some() || self.providers.exists(&account).await?.is_none())
        {
            return Ok(true);
        }
        self.refuse_site(from, if content.stanza().is_some() { "stanza" } else { "order" });
        let text = format!("This was not delivered: the site {} may not send it.", options.site_name(from));
        let error = Condition::PolicyViolation.text(text).of_type(ErrorType::Wait);
        if let Some(error) = content.error(content.class(options), error) {
            self.route(error, delivery.for_effect(REFUSED, 0));
        }
        Ok(false)
    }
}

#[cfg(test)]
mod tests {
    use jid::BareJid;
    use muster_proto::site::Partition;
    use muster_proto::site::homes::{HomeRecord, HomeState};
    use serde_json::json;

    use super::*;
    use crate::site::handlers::NOTICES;

    #[test]
    fn a_branch_takes_neither_the_name_nor_the_data_of_another_home() {
        actix::System::new().block_on(async {
            let (context, juliet) =
                (crate::testing::site().await, BareJid::new("juliet@capulet.lit").unwrap());
            context.load_homes().await;
            let record = HomeRecord { version: 2, home: SiteId::PRIMARY, state: HomeState::Active };
            context.options.sites.homes().merge(juliet.as_str(), record);
            let entry =
                json!({ "address": juliet, "is_room": false, "version": 9, "home": 1, "state": "copying" });
            let lost = json!({ "account": juliet, "lost": record });
            for (name, body) in
                [("confirm-home", &entry), ("move-marker", &entry), ("confirm-forgotten", &lost)]
            {
                let answer = context.answer_site(SiteId(1), name.into(), body.clone()).unwrap();
                assert!(answer.await.unwrap_err().contains("may not"));
            }
            let rows = json!({ "entry": entry, "rows": [], "is_last": true });
            for (name, body) in [("home", entry), ("move-rows", rows)] {
                let (_, handler) = NOTICES.iter().find(|(known, _)| *known == name).unwrap();
                (handler.apply)(context.clone(), SiteId(1), Partition(0), body).unwrap().await.unwrap();
            }
            assert_eq!(context.options.home_record(&juliet), Some(record));
            assert!(context.providers.exists(&juliet).await.unwrap().is_some());
        });
    }
}
