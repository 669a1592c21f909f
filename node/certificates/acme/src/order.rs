//! One attempt to get a certificate: the account, the order, the challenges and the signing
//! request (RFC 8555 §7.4).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use instant_acme::{
    Account, AccountCredentials, AuthorizationStatus, CertificateIdentifier, ChallengeStatus,
    ChallengeType, Error, Identifier, NewAccount, NewOrder, Order, Problem, RetryPolicy,
};
use muster_config::Acme;
use rcgen::{CertificateParams, DistinguishedName};
use serde::{Deserialize, Serialize};

use super::http_client::Client;
use super::other;
use super::store::Store;

/// The number of names in one certificate. It is the limit of Let's Encrypt.
const NAMES_MAX: usize = 100;
/// The number of orders in one attempt. Each further order omits the names that were refused.
const ORDERS_MAX: usize = 3;
/// The interval at which a pending validation is queried.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The queries of an order that is being processed.
const POLLING: RetryPolicy = RetryPolicy::new()
    .backoff(1.5)
    .timeout(Duration::from_secs(90));
/// The length of the longest error text that is kept, in characters.
const REASON_CHARS_MAX: usize = 400;

/// An account as it is stored.
#[derive(Serialize, Deserialize)]
struct StoredAccount<C> {
    email: String,
    credentials: C,
}

/// An attempt in progress.
pub(super) struct Attempt<'a> {
    pub(super) settings: &'a Acme,
    pub(super) store: &'a Store,
    pub(super) client: Client,
    /// Whether a stored account gets a new key (RFC 8555 §7.3.5).
    pub(super) replaces_account_key: bool,
    /// The certificate that the order replaces (RFC 9773 §5). Let's Encrypt exempts such a renewal
    /// from its rate limits.
    pub(super) replaced: Option<CertificateIdentifier<'static>>,
    /// The names that the authority has refused so far, with its reasons.
    pub(super) refused: BTreeMap<String, String>,
}

impl Attempt<'_> {
    /// Orders a certificate for those names that the authority accepts, and returns its chain and
    /// its key as PEM. `None`: `is_sufficient` has rejected the accepted names.
    pub(super) async fn run(
        &mut self,
        mut names: BTreeSet<String>,
        is_sufficient: impl Fn(&BTreeSet<String>) -> bool,
    ) -> Result<Option<(String, String)>, Error> {
        let surplus = names.iter().skip(NAMES_MAX);
        self.refused.extend(surplus.map(|name| {
            (
                name.clone(),
                format!("a certificate has {NAMES_MAX} names at most"),
            )
        }));
        let account = self.account().await?;
        for _ in 0..ORDERS_MAX {
            names.retain(|name| !self.refused.contains_key(name));
            if names.is_empty() || !is_sufficient(&names) {
                break;
            }
            let Some(mut order) = self.new_order(&account, &names).await? else {
                continue;
            };
            let validated = self.validate(&mut order).await;
            self.store.close_challenges().await.map_err(other)?;
            validated?;
            if !names.iter().any(|name| self.refused.contains_key(name)) {
                return finalize(&mut order, &names).await.map(Some);
            }
        }
        Ok(None)
    }

    /// The stored account, or a new one.
    pub(super) async fn account(&self) -> Result<Account, Error> {
        let Acme {
            directory_url,
            email,
            ..
        } = self.settings;
        let address = format!("mailto:{email}");
        let contact = if email.is_empty() {
            vec![]
        } else {
            vec![address.as_str()]
        };
        let builder = Account::builder_with_http(Box::new(self.client.clone()));
        let stored: Option<StoredAccount<serde_json::Value>> =
            self.store.account(directory_url).await.map_err(other)?;
        let (account, credentials) = match stored {
            Some(mut stored) => {
                let credentials: AccountCredentials =
                    serde_json::from_str(&stored.credentials.to_string())?;
                let mut account = builder.from_credentials(credentials).await?;
                if self.replaces_account_key {
                    // After a failure it is unknown which key the authority has, so the next
                    // attempt creates another account.
                    self.store
                        .remove_account(directory_url)
                        .await
                        .map_err(other)?;
                    stored.credentials = serde_json::to_value(account.update_key().await?)?;
                    self.store
                        .save_account(directory_url, &stored)
                        .await
                        .map_err(other)?;
                    tracing::info!("the key of the ACME account was replaced");
                }
                if stored.email == *email {
                    return Ok(account);
                }
                // The certificate matters more than the address. The next attempt
                // repeats the update.
                if let Err(error) = account.update_contacts(&contact).await {
                    tracing::warn!(
                        error = reason(&error),
                        "the certificate authority refuses acme.email"
                    );
                    return Ok(account);
                }
                (account, stored.credentials)
            }
            None => {
                let new = NewAccount {
                    contact: &contact,
                    terms_of_service_agreed: true,
                    only_return_existing: false,
                };
                let (account, credentials) =
                    builder.create(&new, directory_url.clone(), None).await?;
                (account, serde_json::to_value(credentials)?)
            }
        };
        let stored = StoredAccount {
            email: email.clone(),
            credentials,
        };
        self.store
            .save_account(directory_url, &stored)
            .await
            .map_err(other)?;
        Ok(account)
    }

    /// Creates an order. `None`: the authority has refused some of the names.
    async fn new_order(
        &mut self,
        account: &Account,
        names: &BTreeSet<String>,
    ) -> Result<Option<Order>, Error> {
        let identifiers: Vec<_> = names.iter().cloned().map(Identifier::Dns).collect();
        if let Some(replaced) = self.replaced.clone() {
            match account
                .new_order(&NewOrder::new(&identifiers).replaces(replaced))
                .await
            {
                // Perhaps the authority lacks ARI, or another account has ordered the certificate,
                // or another order has replaced it. Authorities report these with different errors.
                Err(_) if self.client.retry_after() == 0 => {}
                result => return result.map(Some),
            }
        }

        let problem = match account.new_order(&NewOrder::new(&identifiers)).await {
            Err(Error::Api(problem)) => problem,
            result => return result.map(Some),
        };
        let kind = problem
            .r#type
            .as_deref()
            .and_then(|urn| urn.rsplit(':').next());
        match kind {
            // The next attempt creates another account.
            Some("accountDoesNotExist" | "unauthorized") => {
                self.store
                    .remove_account(&self.settings.directory_url)
                    .await
                    .map_err(other)?;
            }
            Some("rejectedIdentifier" | "malformed") => {
                let rejected: Vec<_> = names
                    .iter()
                    .filter(|name| concerns(&problem, name))
                    .cloned()
                    .collect();
                if !rejected.is_empty() {
                    self.refused
                        .extend(rejected.into_iter().map(|name| (name, detail(&problem))));
                    return Ok(None);
                }
            }
            _ => {}
        }
        Err(problem.into())
    }

    /// Publishes the answers to all challenges, and waits for the result of each.
    async fn validate(&mut self, order: &mut Order) -> Result<(), Error> {
        let mut errors = BTreeMap::new();
        let mut authorizations = order.authorizations();
        while let Some(authorization) = authorizations.next().await {
            let mut authorization = authorization?;
            if authorization.status != AuthorizationStatus::Pending {
                continue;
            }
            let name = authorization.identifier().to_string();
            let mut challenge = authorization
                .challenge(ChallengeType::Http01)
                .ok_or_else(|| other("the certificate authority offers no HTTP challenge"))?;
            let answer = challenge.key_authorization();
            self.store
                .open_challenge(&challenge.token, answer.as_str())
                .await
                .map_err(other)?;
            if challenge.status == ChallengeStatus::Pending {
                // The error is that of the request, or that of a validation that
                // has failed at once.
                errors.extend(challenge.set_ready().await.err().map(|error| (name, error)));
            }
        }
        let mut authorizations = order.authorizations();
        while let Some(authorization) = authorizations.next().await {
            let mut authorization = authorization?;
            let name = authorization.identifier().to_string();
            while authorization.refresh().await?.status == AuthorizationStatus::Pending {
                errors.remove(&name).map_or(Ok(()), Err)?;
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            if authorization.status != AuthorizationStatus::Valid {
                let problem = authorization
                    .challenges
                    .iter()
                    .find_map(|challenge| challenge.error.as_ref());
                self.refused.insert(
                    name,
                    problem.map_or_else(|| "no reason was given".to_owned(), detail),
                );
            }
        }
        Ok(())
    }
}

/// Has a new key signed.
async fn finalize(order: &mut Order, names: &BTreeSet<String>) -> Result<(String, String), Error> {
    order.poll_ready(&POLLING).await?;
    let mut params =
        CertificateParams::new(Vec::from_iter(names.iter().cloned())).map_err(other)?;
    params.distinguished_name = DistinguishedName::new();
    let key = muster_certificates::generate_key().map_err(other)?;
    order
        .finalize_csr(params.serialize_request(&key).map_err(other)?.der())
        .await?;
    Ok((order.poll_certificate(&POLLING).await?, key.serialize_pem()))
}

/// Whether a problem names this identifier. Authorities use subproblems only if several
/// identifiers are rejected. Otherwise only the text of the problem has the name.
fn concerns(problem: &Problem, name: &str) -> bool {
    let identifier = Some(Identifier::Dns(name.to_owned()));
    problem
        .subproblems
        .iter()
        .any(|subproblem| subproblem.identifier == identifier)
        || problem
            .detail
            .as_ref()
            .is_some_and(|detail| detail.contains(&format!("\"{name}\"")))
}

/// The text of a problem, on one line.
fn detail(problem: &Problem) -> String {
    let text = problem
        .detail
        .as_ref()
        .or(problem.r#type.as_ref())
        .map_or("no reason was given", String::as_str);
    let line = text
        .trim_end_matches(['.', ' ', '\n'])
        .chars()
        .map(|c| if c.is_control() { ' ' } else { c });
    line.take(REASON_CHARS_MAX).collect()
}

/// The text of an error, for operators.
pub(super) fn reason(error: &Error) -> String {
    match error {
        Error::Api(problem) => detail(problem),
        error => error.to_string().chars().take(REASON_CHARS_MAX).collect(),
    }
}
