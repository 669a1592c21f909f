//! A web service in front of a customer database as a source of accounts. The methods are those of
//! MongooseIM's HTTP authentication.

use std::fmt::Display;
use std::time::Duration;

use async_trait::async_trait;
use jid::BareJid;
use muster_actors::{AccountSource, ShareKey, key_derivation};
use muster_config::accounts::Http;
use muster_proto::sasl::{self, Credentials, External, Failure, Hash, Refusal, Source};

use super::NO_ID;
use super::ldap::{hash, keys};
use super::web_client::{Request, Response, WebClient, basic, form, secret_text};

/// The service of `[domain.accounts.http]`. Only its explicit answers count; all
/// others are outages.
pub(super) struct HttpSource {
    settings: Http,
    client: WebClient,
}

impl HttpSource {
    pub(super) fn new(settings: &Http) -> Self {
        let time_max = Duration::from_secs(settings.timeout_seconds);
        let client = WebClient::new(
            "http",
            &settings.url,
            settings.ca_file.as_ref(),
            time_max,
            settings.requests_max,
        );
        Self {
            settings: settings.clone(),
            client,
        }
    }

    async fn call(
        &self,
        method: &str,
        address: &BareJid,
        password: Option<&str>,
        share: ShareKey,
    ) -> Result<Response, Refusal> {
        let Http {
            url,
            user,
            secret_file,
            password_in_url,
            ..
        } = &self.settings;
        let name = address.node().map(|node| node.as_str()).unwrap_or_default();
        let fields = [
            ("user", name),
            ("server", address.domain().as_str()),
            ("pass", password.unwrap_or_default()),
        ];
        let body = (password.is_some() && !password_in_url).then_some(&fields[..]);
        let query = if body.is_some() {
            String::new()
        } else {
            format!("?{}", form(&fields))
        };
        let url = format!("{}/{method}{query}", url.trim_end_matches('/'));
        let secret = secret_file
            .as_ref()
            .map(secret_text)
            .transpose()
            .map_err(unavailable)?;
        let authorization = secret.map(|it| {
            user.as_ref()
                .map_or_else(|| format!("Bearer {it}"), |user| basic(user, &it))
        });
        let request = Request {
            url: &url,
            form: body,
            authorization: authorization.as_deref(),
            share,
        };
        self.client.send(request).await.map_err(unavailable)
    }

    /// Calls a method that answers `false` or `true`. The time of the last password change
    /// can follow `true`.
    async fn ask(
        &self,
        method: &str,
        address: &BareJid,
        password: Option<&str>,
        share: ShareKey,
    ) -> Result<Option<External>, Refusal> {
        let response = self.call(method, address, password, share).await?;
        let words: Vec<_> = response.body.split_whitespace().take(3).collect();
        let password_changed = match (response.status, words.as_slice()) {
            (200, ["false"]) => return Ok(None),
            (200, ["true"]) => Some(0),
            (200, ["true", seconds]) => seconds.parse().ok(),
            _ => None,
        };
        let password_changed =
            password_changed.ok_or_else(|| self.unexpected(method, &response))?;
        // The service has no ids. So a cancelled customer's account stays disabled,
        // whoever gets the name.
        Ok(Some(External {
            password_changed,
            ..External::new(Source::Http, NO_ID)
        }))
    }

    fn unexpected(&self, method: &str, response: &Response) -> Refusal {
        self.client.count_unusable();
        unavailable(format!(
            "the answer of {method} with HTTP status {} is not as documented",
            response.status
        ))
    }
}

#[async_trait]
impl AccountSource for HttpSource {
    fn kind(&self) -> Source {
        Source::Http
    }

    fn serves(&self, wanted: Hash) -> bool {
        self.settings
            .scram
            .iter()
            .any(|scram| hash(*scram) == wanted)
    }

    fn check_interval(&self) -> Option<Duration> {
        Some(Duration::from_secs(self.settings.check_seconds))
            .filter(|interval| !interval.is_zero())
    }

    async fn authenticate(
        &self,
        address: &BareJid,
        password: &str,
        share: ShareKey,
    ) -> Result<Option<External>, Refusal> {
        let user = if self.settings.scram.is_empty() {
            self.ask("check_password", address, Some(password), share)
                .await?
        } else {
            let Some((user, keys)) = self.scram_keys(address, share).await? else {
                return Ok(None);
            };
            key_derivation::is_password(password, Some(keys), sasl::ITERATIONS, share)
                .await?
                .then_some(user)
        };
        user.map(Some).ok_or_else(|| {
            Failure::NotAuthorized.because("the account service refuses the name or the password")
        })
    }

    async fn scram_keys(
        &self,
        address: &BareJid,
        share: ShareKey,
    ) -> Result<Option<(External, Credentials)>, Refusal> {
        let Some(user) = self.ask("user_exists", address, None, share).await? else {
            return Ok(None);
        };
        if self.settings.scram.is_empty() {
            return Ok(Some((user, Credentials::default())));
        }
        let response = self.call("get_password", address, None, share).await?;
        let keys = Some(read_keys(response.body.trim()))
            .filter(|keys| response.status == 200 && keys.has_keys());
        Ok(Some((
            user,
            keys.ok_or_else(|| self.unexpected("get_password", &response))?,
        )))
    }

    async fn has_user(&self, address: &BareJid) -> Result<bool, Refusal> {
        Ok(self
            .ask(
                "user_exists",
                address,
                None,
                address.domain().as_str().into(),
            )
            .await?
            .is_some())
    }
}

/// Reads SCRAM keys as RFC 5803 writes them, or in one of MongooseIM's two formats.
fn read_keys(text: &str) -> Credentials {
    const HASHES: [(&str, &str); 3] = [
        ("===SHA1===", "1"),
        ("==SHA256==", "256"),
        ("==SHA512==", "512"),
    ];
    let sets: Vec<_> = match text.split(',').collect::<Vec<_>>().as_slice() {
        ["==SCRAM==", stored, server, salt, rounds] => {
            vec![format!("SCRAM-SHA-1${rounds}:{salt}${stored}:{server}")]
        }
        ["==MULTI_SCRAM==", rounds, sets @ ..] => {
            let convert = |set: &&str| {
                let (bits, rest) = HASHES
                    .iter()
                    .find_map(|(mark, bits)| Some((bits, set.strip_prefix(mark)?)))?;
                Some(format!(
                    "SCRAM-SHA-{bits}${rounds}:{}",
                    rest.replacen('|', "$", 1).replacen('|', ":", 1)
                ))
            };
            sets.iter().filter_map(convert).collect()
        }
        _ => text.split_whitespace().map(str::to_owned).collect(),
    };
    keys(&sets)
}

fn unavailable(why: impl Display) -> Refusal {
    Failure::TemporaryAuthFailure.because(format!("the account service is unavailable: {why}"))
}

#[cfg(test)]
mod tests {
    use base64::{Engine, engine::general_purpose::STANDARD};

    use super::*;

    #[test]
    fn keys_are_read_in_all_three_formats_and_a_plain_password_is_no_key() {
        let all = Credentials::derive("pencil", [7; 32], 2).unwrap();
        let parts = |hash| {
            let keys = all.keys(hash).unwrap();
            [&keys.salt, &keys.stored_key, &keys.server_key].map(|bytes| STANDARD.encode(bytes))
        };
        let [sha256, sha1, sha512] = Hash::ALL.map(|hash| parts(hash).join("|"));
        let multi = format!(
            "==MULTI_SCRAM==,2,===SHA1==={sha1},==SHA224==a|b|c,==SHA256=={sha256},==SHA512=={sha512}"
        );
        assert_eq!(read_keys(&multi), all);
        let [salt, stored, server] = parts(Hash::Sha1);
        for text in [
            format!("==SCRAM==,{stored},{server},{salt},2"),
            format!("SCRAM-SHA-1$2:{salt}${stored}:{server}"),
        ] {
            assert_eq!(
                read_keys(&text),
                Credentials {
                    sha1: all.sha1.clone(),
                    ..Credentials::default()
                }
            );
        }
        assert!(!read_keys("pencil").has_keys());
    }
}
