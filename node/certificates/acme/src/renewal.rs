//! Decides when a certificate is ordered and whether it replaces the old one, and
//! records the result.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use muster_actors::NameServers;
use muster_certificates::{
    Certificate, DomainCertificate, Names, RenewalRequest, RenewalStatus, Source, now,
};
use muster_cluster::{Incarnation, Member, State};
use muster_proto::store::StoreError;

use super::advice::identifier;
use super::order::{Attempt, reason};
use super::store::{STATUS, to_json};
use super::{DomainState, Renewer, other};

/// The timeout of an attempt.
const ATTEMPT_TIME_MAX: Duration = Duration::from_secs(300);
/// The interval at which the DNS records of refused names are compared, in seconds.
const DNS_INTERVAL: u64 = 15;
/// Without advice of the authority, a certificate is renewed in the last third of its lifetime.
const RENEWAL_DIVISOR: u64 = 3;
/// An advice can delay the renewal only until the last quarter of the lifetime.
const ADVISED_DIVISOR: u64 = 4;
/// In the last thirtieth of its lifetime, a certificate is replaced even by one with fewer names.
const EMERGENCY_DIVISOR: u64 = 30;
/// The delay between attempts is at most this fraction of the lifetime, so two attempts fall
/// into that last part.
const DELAY_DIVISOR: u64 = 2 * EMERGENCY_DIVISOR;

/// The renewal of one domain, on the node that is responsible for it.
pub(super) struct Renewal<'a> {
    pub(super) renewer: &'a Renewer,
    pub(super) domain: &'a DomainCertificate,
    /// The names that the nodes need.
    pub(super) names: Names,
    pub(super) status: RenewalStatus,
    /// The time for the renewal, by the advice of the authority. [`Renewal::run`] sets it.
    pub(super) advised: Option<u64>,
}

/// Whether a node that was responsible before is still running an attempt.
pub(super) fn is_ordering_elsewhere(
    status: &RenewalStatus,
    members: &[Member],
    me: &Member,
) -> bool {
    status.ordering.is_some_and(|(incarnation, since)| {
        let is_alive =
            |member: &Member| member.incarnation == incarnation && member.state != State::Down;
        !is_alive(me) && members.iter().any(is_alive) && now() < since + ATTEMPT_TIME_MAX.as_secs()
    })
}

impl Renewal<'_> {
    /// Makes an attempt if one is needed and allowed. Without `has_time`, a routine request for
    /// advice waits for a later call.
    pub(super) async fn run(
        mut self,
        request: RenewalRequest,
        incarnation: Incarnation,
        state: &mut DomainState,
        has_time: bool,
    ) -> Result<(), StoreError> {
        let before = self.status.clone();
        let is_requested = request.id != self.status.handled_request;
        let account = format!(
            "{} {}",
            self.renewer.settings.directory_url, self.renewer.settings.email
        );
        if self.status.names != self.names || self.status.account != account {
            self.status.reset();
        }
        self.status.is_forced |= is_requested && request.force;

        if let Some(current) = self.current() {
            let (domain, advice) = (&self.domain.name, &mut state.advice);
            if has_time || is_requested {
                self.renewer
                    .update_advice(domain, &current, advice, is_requested)
                    .await;
            }
            self.advised = advice.renew_at(&current);
        }

        let is_complete = self
            .current()
            .is_some_and(|old| self.names.keys().all(|name| old.covers(name)));
        if is_complete && !self.is_due() {
            self.status.reset();
            self.status.handled_request = request.id;
            return if self.status == before {
                Ok(())
            } else {
                self.save().await
            };
        }
        if !is_requested && self.status.is_in_backoff(now()) && !self.has_dns_changed(state).await {
            return Ok(());
        }
        (self.status.names, self.status.account) = (self.names.clone(), account);
        self.status.ordering = Some((incarnation, now()));
        self.save().await?;
        // The lookup precedes the validation, so that a record that changes in between
        // counts as a change.
        let answers = self.look_up(self.names.keys()).await;
        self.attempt(&answers).await;
        (self.status.ordering, self.status.handled_request) = (None, request.id);
        self.renewer.publish(self.domain).await?;
        self.save().await
    }

    async fn save(&self) -> Result<(), StoreError> {
        if self.domain.is_stored() {
            self.renewer
                .edit_record(self.domain, |record| record.renewal = self.status.clone())
                .await?
        } else {
            self.renewer
                .store
                .set(&self.domain.name, STATUS, to_json(&self.status))
                .await?
        }
        self.domain.status.store(Arc::new(self.status.clone()));
        Ok(())
    }

    /// The certificate in use, if the configured authority has issued it.
    fn current(&self) -> Option<Arc<Certificate>> {
        let configured = &self.renewer.settings.directory_url;
        self.domain.issued().filter(|certificate| {
            matches!(&certificate.source, Source::Acme { directory_url, .. } if directory_url == configured)
        })
    }

    /// Whether the certificate must be replaced, even without new names.
    fn is_due(&self) -> bool {
        let is_old = |old: Arc<Certificate>| match self.advised {
            Some(at) => at <= now() || is_in_last(&old, ADVISED_DIVISOR),
            None => is_in_last(&old, RENEWAL_DIVISOR),
        };
        self.status.is_forced || self.current().is_none_or(is_old)
    }

    /// Whether a certificate with only these names should replace the current one.
    fn is_sufficient(&self, accepted: &BTreeSet<String>) -> bool {
        let Some(old) = self.current() else {
            return true;
        };
        let is_lost = |(name, is_required): (&String, &bool)| {
            *is_required && old.covers(name) && !accepted.contains(name)
        };
        if self.names.iter().any(is_lost) {
            is_in_last(&old, EMERGENCY_DIVISOR)
        } else {
            self.is_due() || accepted.iter().any(|name| !old.covers(name))
        }
    }

    /// Orders a certificate, installs it, and updates the status. `answers` is the result of
    /// [`Renewal::look_up`].
    async fn attempt(&mut self, answers: &[(String, String)]) {
        tracing::info!(
            domain = self.domain.name,
            directory = self.renewer.settings.directory_url,
            "ordering a certificate"
        );
        let old = self.current();
        let mut attempt = Attempt {
            replaces_account_key: self.status.is_forced,
            replaced: old.as_ref().and_then(|old| identifier(&old.leaf)),
            ..self.renewer.new_attempt()
        };
        let ordered = attempt.run(self.names.keys().cloned().collect(), |names| {
            self.is_sufficient(names)
        });
        let result = tokio::time::timeout(ATTEMPT_TIME_MAX, ordered).await;
        let result = result
            .unwrap_or_else(|_| Err(other("the certificate authority did not finish in time")));
        let result =
            result.and_then(|pem| pem.map(|(chain, key)| self.parse(&chain, &key)).transpose());
        self.status.error = result.as_ref().err().map(reason);
        if let Ok(Some(certificate)) = result {
            // Without a recorded failure, the next poll would order again.
            for name in self.names.keys().filter(|name| !certificate.covers(name)) {
                attempt
                    .refused
                    .entry(name.clone())
                    .or_insert_with(|| "the certificate lacks it".to_owned());
            }
            if old.is_none_or(|old| {
                BTreeSet::from_iter(&old.names) != BTreeSet::from_iter(&certificate.names)
            }) {
                self.status.new_names_at = Some(now());
            }
            self.domain.install(certificate);
            self.status.is_forced = false;
        }
        if self.status.error.is_none() && attempt.refused.is_empty() {
            return self.status.reset();
        }
        self.status.refused = attempt.refused;
        let answer = self.describe_refused(answers);
        if self.status.watches_dns() && !self.status.dns_answers.contains(&answer) {
            self.status.dns_answers.push(answer);
        }
        let valid = self
            .current()
            .filter(|certificate| certificate.seconds_left() > 0);
        self.status.record_failure(
            now(),
            valid.map_or(u64::MAX, |valid| valid.lifetime() / DELAY_DIVISOR),
        );
        self.status.next_attempt = self
            .status
            .next_attempt
            .max(now() + attempt.client.retry_after());
        let domain = &self.domain.name;
        let seconds = self.status.next_attempt.saturating_sub(now());
        let refused = self
            .status
            .refused
            .keys()
            .cloned()
            .collect::<Vec<_>>()
            .join(" ");
        tracing::info!(
            domain,
            refused,
            error = self.status.error,
            seconds,
            "the order of a certificate is repeated later"
        );
    }

    fn parse(&self, chain: &str, key: &str) -> Result<Certificate, instant_acme::Error> {
        let issued = now().max(self.domain.issued().map_or(0, |old| old.issued() + 1));
        let source = Source::Acme {
            directory_url: self.renewer.settings.directory_url.clone(),
            issued,
        };
        let names = Vec::from_iter(self.names.keys().map(String::as_str));
        let mut certificate = read_issued(chain, key, &names).map_err(other)?;
        certificate.source = source;
        let covered = self.names.keys().filter(|name| certificate.covers(name));
        if self.is_sufficient(&covered.cloned().collect()) {
            Ok(certificate)
        } else {
            Err(other("the new certificate lacks names that were ordered"))
        }
    }

    /// Whether a refused name has addresses that the authority has not tried yet.
    async fn has_dns_changed(&self, state: &mut DomainState) -> bool {
        let allowed_from = self
            .status
            .rate_limited_until()
            .max(state.dns_checked + DNS_INTERVAL);
        if !self.status.watches_dns() || self.status.error.is_some() || now() < allowed_from {
            return false;
        }
        state.dns_checked = now();
        let answers = self.look_up(self.status.refused.keys()).await;
        let is_answered = answers.len() == self.status.refused.len();
        is_answered
            && !self
                .status
                .dns_answers
                .contains(&self.describe_refused(&answers))
    }

    /// Each name with its addresses as text. A name whose lookup fails is missing.
    async fn look_up(&self, names: impl Iterator<Item = &String>) -> Vec<(String, String)> {
        let servers = &NameServers::new(&self.renewer.system.options().federation.rules());
        let lookups = names.map(|name| async move {
            Some((
                name.clone(),
                format!("{:?}", servers.published_addresses(name).await?),
            ))
        });
        join_all(lookups).await.into_iter().flatten().collect()
    }

    fn describe_refused(&self, answers: &[(String, String)]) -> String {
        let refused = answers
            .iter()
            .filter(|(name, _)| self.status.refused.contains_key(name));
        refused
            .map(|(name, addresses)| format!("{name} {addresses}"))
            .collect::<Vec<_>>()
            .join(", ")
    }
}

/// Reads the answer of an authority with the checks of an uploaded certificate.
fn read_issued(chain: &str, key: &str, names: &[&str]) -> Result<Certificate, String> {
    // The first key counts, so the authority cannot supply its own.
    let certificate = Certificate::from_upload(format!("{key}\n{chain}").as_bytes())?;
    // Such a certificate would be ordered again at once, until the rate limit is reached.
    if is_in_last(&certificate, RENEWAL_DIVISOR) {
        return Err(
            "the new certificate is already due for renewal; check the clock of this machine"
                .into(),
        );
    }
    certificate.check_usable(names).map(|()| certificate)
}

/// Whether less than `1 / divisor` of the certificate's lifetime is left.
fn is_in_last(certificate: &Certificate, divisor: u64) -> bool {
    certificate.seconds_left() < (certificate.lifetime() / divisor).cast_signed()
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair};

    use super::*;

    #[test]
    fn an_unusable_certificate_of_an_authority_is_refused() {
        let key = KeyPair::generate().unwrap();
        let issue = |name: &str, names, seconds_ahead, key: &KeyPair| {
            let mut params = CertificateParams::new(vec![name.to_owned(); names]).unwrap();
            params.not_before =
                (std::time::UNIX_EPOCH + Duration::from_secs(now() + seconds_ahead)).into();
            params.self_signed(key).unwrap().pem()
        };
        let error =
            |chain: String| read_issued(&chain, &key.serialize_pem(), &["a.test", "b.test"]).err();
        assert_eq!(error(issue("a.test", 1, 120, &key)), None);
        let foreign = KeyPair::generate().unwrap();
        for (chain, expected) in [
            (issue("z.test", 1, 0, &key), "does not name"),
            (issue("a.test", 1, 86_400, &key), "valid only from"),
            (issue("a.test", 3_000, 0, &key), "a chain may have"),
            (issue("a.test", 1, 0, &key).repeat(7), "a chain may have"),
            (
                issue("a.test", 1, 0, &foreign) + &foreign.serialize_pem(),
                "cannot be used together",
            ),
        ] {
            assert!(
                error(chain).is_some_and(|it| it.contains(expected)),
                "{expected}"
            );
        }
    }
}
