//! The authority's advice on the time of a renewal: ACME Renewal Information (ARI, RFC 9773).
//!
//! Only the node that renews keeps the advice, in memory. Its successor asks again.

use std::ops::Range;
use std::time::Duration;

use instant_acme::{CertificateIdentifier, Error};
use muster_certificates::{Certificate, now};
use openssl::x509::X509Ref;

use super::http_client::Client;
use super::order::{Attempt, reason};
use super::{Renewer, other};

const HOUR: u64 = 3_600;
/// The shortest time between two requests for a certificate, in seconds.
const INTERVAL_MIN: u64 = 60;
/// The longest one. Let's Encrypt asks for at least two requests a day.
const INTERVAL_MAX: u64 = 12 * HOUR;
/// The time after which a failed request is repeated.
const ERROR_INTERVAL: u64 = HOUR;
/// The time between two renewals that follow an advice. An authority can call each new
/// certificate due at once.
const RENEWAL_INTERVAL_MIN: u64 = HOUR;

/// The advice for the certificate of one domain. All times are in seconds since 1970.
#[derive(Default)]
pub(super) struct Advice {
    /// The time of the order of the certificate that it concerns.
    issued: u64,
    /// The chosen time within the authority's window. `None`: the authority has named no window.
    renew_at: Option<u64>,
    /// See [`RENEWAL_INTERVAL_MIN`].
    earliest: u64,
    next_request: u64,
}

impl Advice {
    /// The time at which this certificate should be renewed, if the authority has named one.
    pub(super) fn renew_at(&self, certificate: &Certificate) -> Option<u64> {
        self.renew_at
            .filter(|_| self.issued == certificate.issued())
    }

    /// Forgets the advice for another certificate.
    fn concern(&mut self, issued: u64, now: u64) {
        if self.issued != issued {
            let was_due = self.renew_at.is_some_and(|at| at <= now);
            *self = Self {
                issued,
                earliest: if was_due {
                    now + RENEWAL_INTERVAL_MIN
                } else {
                    0
                },
                ..Self::default()
            };
        }
    }

    /// Chooses a random time within the window, which spreads the load of the authority (§4.2).
    fn follow(&mut self, window: Range<u64>, retry_after: Duration, now: u64) {
        self.renew_at = Some(rand::random_range(window).max(self.earliest));
        self.next_request = now + retry_after.as_secs().clamp(INTERVAL_MIN, INTERVAL_MAX);
    }
}

impl Renewer {
    /// Asks the authority, if the advice is outdated or an administrator has requested a renewal.
    /// After an error, the last advice stays.
    pub(super) async fn update_advice(
        &self,
        domain: &str,
        certificate: &Certificate,
        advice: &mut Advice,
        is_requested: bool,
    ) {
        advice.concern(certificate.issued(), now());
        // §4.3: a client does not ask about an expired certificate.
        if (now() < advice.next_request && !is_requested) || certificate.seconds_left() <= 0 {
            return;
        }

        match self.ask_for_window(domain, certificate).await {
            Ok((window, retry_after)) => advice.follow(window, retry_after, now()),
            Err(Error::Unsupported(_)) => advice.next_request = now() + INTERVAL_MAX,
            Err(error) => {
                tracing::info!(
                    domain,
                    error = reason(&error),
                    "the certificate authority gives no renewal information"
                );
                advice.next_request = now() + ERROR_INTERVAL;
            }
        }
    }

    /// The suggested window, which is not empty, and the time until the next request.
    async fn ask_for_window(
        &self,
        domain: &str,
        certificate: &Certificate,
    ) -> Result<(Range<u64>, Duration), Error> {
        let id = identifier(&certificate.leaf).ok_or(Error::Unsupported("no key identifier"))?;
        let account = self.new_attempt().account().await?;
        let (info, retry_after) = account.renewal_info(&id).await?;

        let window = &info.suggested_window;
        let [start, end] =
            [window.start, window.end].map(|at| u64::try_from(at.unix_timestamp()).unwrap_or(0));
        if window.end <= window.start {
            return Err(other("the suggested window is empty"));
        }
        if let Some(explanation) = &info.explanation_url {
            tracing::info!(
                domain,
                ?explanation,
                "the certificate authority explains the time of the renewal"
            );
        }
        Ok((start..end.max(start + 1), retry_after))
    }

    /// An attempt that replaces neither a certificate nor the key of the account.
    pub(super) fn new_attempt(&self) -> Attempt<'_> {
        Attempt {
            settings: &self.settings,
            store: &self.store,
            client: Client::new(&self.settings, &self.system.options().federation),
            replaces_account_key: false,
            replaced: None,
            refused: Default::default(),
        }
    }
}

/// The name of a certificate at its authority (§4.1). `None`: it does not name the key of its issuer.
pub(super) fn identifier(leaf: &X509Ref) -> Option<CertificateIdentifier<'static>> {
    let issuer = leaf.authority_key_id()?.as_slice();
    let mut serial = leaf.serial_number().to_bn().ok()?.to_vec();
    // In DER, the first bit of a positive number is 0.
    if serial.first().is_none_or(|first| *first >= 0x80) {
        serial.insert(0, 0);
    }
    Some(CertificateIdentifier::new(issuer.into(), serial.into()))
}

#[cfg(test)]
mod tests {
    use data_encoding::HEXLOWER;
    use openssl::x509::X509;
    use rcgen::{CertificateParams, KeyIdMethod, KeyPair};

    use super::*;

    #[test]
    fn a_certificate_has_the_identifier_of_the_example_in_the_rfc() {
        let key_id = HEXLOWER.decode(b"69885b6b87464041e1b37b847ba0ae2cde01c8d4");
        let mut params = CertificateParams::default();
        params.serial_number = Some(0x8765_4321_u64.into());
        params.key_identifier_method = KeyIdMethod::PreSpecified(key_id.unwrap());
        params.use_authority_key_identifier_extension = true;
        let certificate = params.self_signed(&KeyPair::generate().unwrap()).unwrap();

        let id = identifier(&X509::from_der(certificate.der()).unwrap());
        assert_eq!(
            id.unwrap().to_string(),
            "aYhba4dGQEHhs3uEe6CuLN4ByNQ.AIdlQyE"
        );
    }

    #[test]
    fn an_authority_cannot_cause_a_flood_of_orders_or_requests() {
        let (mut advice, now) = (Advice::default(), 1_000);
        advice.concern(1, now);
        advice.follow(10..11, Duration::ZERO, now);
        assert_eq!((advice.renew_at, advice.next_request), (Some(10), now + 60));

        advice.concern(2, now);
        assert_eq!((advice.renew_at, advice.next_request), (None, 0));
        advice.follow(10..11, Duration::MAX, now);
        assert_eq!(
            (advice.renew_at, advice.next_request),
            (Some(now + HOUR), now + 12 * HOUR)
        );
    }
}
