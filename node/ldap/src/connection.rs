//! One connection to one server, and the operations on it.

use std::panic::AssertUnwindSafe;
use std::path::Path;

use futures_util::FutureExt;
use ldap3::asn1::{StructureTag, parse_tag};
use ldap3::controls::{Control, ControlType, PagedResults};
use ldap3::{Ldap, LdapConnAsync, LdapConnSettings, LdapResult, Scope, StdStream};
use native_tls::{Certificate, Protocol, TlsConnector};
use tokio::net::TcpStream;
use tokio::task::AbortHandle;
use url::Url;

use crate::entry::Entry;
use crate::{Error, Settings};

/// The maximum number of referrals that a result keeps for its report.
pub(crate) const REFERRALS_MAX: usize = 8;

/// Why a password was not accepted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The password is empty, too long or has a NUL. No server was asked.
    #[error("the password is empty, too long or has a NUL character, so it was not sent to the directory")]
    Unusable,
    /// The password is wrong. OpenLDAP gives this answer for a locked account, too.
    #[error("the directory refused the password")]
    WrongPassword,
    /// The password is right, but the account is disabled or has expired.
    #[error("the account is disabled in the directory, or has expired")]
    Disabled,
    /// The password is right, but the user must change it first.
    #[error("the password has expired, and the user must change it in the directory")]
    PasswordExpired,
    /// The server named another reason, such as a lockout.
    #[error("the directory refused the login: {0}")]
    Account(String),
}

/// A search request (RFC 4511 §4.5.1).
pub(crate) struct Search<'a> {
    pub(crate) base: &'a str,
    pub(crate) scope: Scope,
    pub(crate) filter: String,
    pub(crate) attributes: Vec<&'a str>,
    /// The search fails when the server sends more entries in one answer.
    pub(crate) entries_max: usize,
}

impl<'a> Search<'a> {
    /// A request for the attributes of one entry.
    pub(crate) fn entry(dn: &'a str, attributes: Vec<&'a str>) -> Self {
        Self { base: dn, scope: Scope::Base, filter: "(objectClass=*)".into(), attributes, entries_max: 1 }
    }
}

/// A successful answer to a search.
#[derive(Default)]
pub(crate) struct Page {
    pub(crate) entries: Vec<Entry>,
    /// The URLs of parts of the tree that other servers hold (RFC 4511 §4.5.3).
    pub(crate) referrals: Vec<String>,
    /// The cookie for the next page (RFC 2696). Empty: this page is the last.
    pub(crate) cookie: Vec<u8>,
}

/// An open connection. Dropping it closes the socket.
pub(crate) struct Connection {
    ldap: Ldap,
    driver: AbortHandle,
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.driver.abort();
    }
}

impl Connection {
    /// Connects and establishes TLS. A failed StartTLS is an error: the connection never continues unencrypted.
    pub(crate) async fn open(url: &Url, settings: &Settings, tls: &TlsConnector) -> Result<Self, Error> {
        let port = url.port().unwrap_or(if url.scheme() == "ldaps" { 636 } else { 389 });
        let connect = async {
            let stream = TcpStream::connect(format!("{}:{port}", url.host_str().unwrap_or_default())).await?;
            stream.set_nodelay(true)?;
            stream.into_std()
        };
        let stream = connect.await.map_err(|error| Error::Connect(error.to_string()))?;
        let options = LdapConnSettings::new()
            .set_std_stream(StdStream::Tcp(stream))
            .set_connector(tls.clone())
            .set_starttls(!settings.plaintext);
        let handshake = async {
            let opened = LdapConnAsync::from_url_with_settings(options, url).await;
            opened.map_err(|error| Error::Tls(error.to_string()))
        };
        let (driver, ldap) = guarded(handshake).await?;
        Ok(Self { ldap, driver: tokio::spawn(driver.drive()).abort_handle() })
    }

    /// Binds as the service account, if there is one.
    pub(crate) async fn bind_service_account(&mut self, settings: &Settings) -> Result<(), Error> {
        let Some(file) = &settings.password_file else { return Ok(()) };
        let text = String::from_utf8_lossy(&read(file)?).into_owned();
        let bound = self.bind(&settings.bind_dn, text.trim_end_matches(['\r', '\n'])).await?;
        bound.map_err(|refusal| Error::ServiceAccount(refusal.to_string()))
    }

    /// A simple bind (RFC 4513 §5.1.3). Only an answer about the account is a [`Refusal`].
    pub(crate) async fn bind(&mut self, dn: &str, password: &str) -> Result<Result<(), Refusal>, Error> {
        if !is_usable(password) {
            return Ok(Err(Refusal::Unusable));
        }
        let result = guarded(async { Ok(self.ldap.simple_bind(dn, password).await?) }).await?;
        match result.rc {
            0 => Ok(Ok(())),
            49 => Ok(Err(refusal(&result.text))),
            // Other servers than OpenLDAP answer so for accounts that are locked, inactive, gone or without a password.
            19 | 32 | 48 | 50 | 53 => Ok(Err(Refusal::Account(describe(&result)))),
            _ => Err(failure(&result, dn)),
        }
    }

    /// Runs a search, or one page of it. Every result other than success is an error, even if entries arrived.
    pub(crate) async fn search(
        &mut self,
        search: &Search<'_>,
        paging: Option<PagedResults>,
    ) -> Result<Page, Error> {
        guarded(async {
            if let Some(paging) = paging {
                self.ldap.with_controls(paging);
            }
            let attributes = search.attributes.clone();
            let mut stream =
                self.ldap.streaming_search(search.base, search.scope, &search.filter, attributes).await?;
            let mut page = Page::default();
            while let Some(item) = stream.next().await? {
                if item.is_ref() {
                    page.referrals.extend(referral(item.0));
                    page.referrals.truncate(REFERRALS_MAX);
                } else if page.entries.len() == search.entries_max {
                    return Err(Error::TooManyEntries(search.entries_max));
                } else if !item.is_intermediate() {
                    page.entries.push(Entry::parse(item.0));
                }
            }
            // `finish` also releases the message id, which a long-lived connection would otherwise keep.
            let result = stream.finish().await;
            if result.rc != 0 {
                return Err(failure(&result, search.base));
            }
            page.cookie = cookie(&result.ctrls).ok_or_else(not_ldap)?;
            Ok(page)
        })
        .await
    }
}

/// Whether a password may be sent. A bind with an empty one can succeed as anonymous (RFC 4513 §5.1.2).
pub(crate) fn is_usable(password: &str) -> bool {
    (1..=1024).contains(&password.len()) && !password.contains('\0')
}

/// The TLS client. It verifies the certificate and the host name.
pub(crate) fn connector(settings: &Settings) -> Result<TlsConnector, Error> {
    let mut builder = TlsConnector::builder();
    builder.min_protocol_version(Some(Protocol::Tlsv12));
    if let Some(file) = &settings.ca_file {
        let roots = Certificate::stack_from_pem(&read(file)?).unwrap_or_default();
        if roots.is_empty() {
            return Err(Error::Settings(format!("{} holds no certificate in PEM format", file.display())));
        }
        builder.disable_built_in_roots(true);
        for root in roots {
            builder.add_root_certificate(root);
        }
    }
    builder.build().map_err(|error| Error::Settings(error.to_string()))
}

fn read(file: &Path) -> Result<Vec<u8>, Error> {
    std::fs::read(file)
        .map_err(|error| Error::Settings(format!("{} cannot be read: {error}", file.display())))
}

/// `ldap3` panics on some malformed answers.
async fn guarded<T>(operation: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    AssertUnwindSafe(operation).catch_unwind().await.unwrap_or_else(|_| Err(not_ldap()))
}

fn not_ldap() -> Error {
    Error::Connection("the answer is not valid LDAP".into())
}

fn referral(tag: StructureTag) -> Option<String> {
    String::from_utf8(tag.expect_constructed()?.into_iter().next()?.expect_primitive()?).ok()
}

/// The cookie of a paged result. `None`: the control is malformed.
fn cookie(controls: &[Control]) -> Option<Vec<u8>> {
    match controls.iter().find(|control| matches!(control.0, Some(ControlType::PagedResults))) {
        Some(Control(_, raw)) => {
            parse_tag(raw.val.as_ref()?).ok()?.1.expect_constructed()?.pop()?.expect_primitive()
        }
        None => Some(Vec::new()),
    }
}

/// Active Directory names the reason of `invalidCredentials` by a Windows error code.
fn refusal(text: &str) -> Refusal {
    let reason = match text.split_once("data ").and_then(|(_, rest)| rest.get(..3)) {
        Some("530" | "531") => "the account may not log in at this time or from this machine",
        Some("532" | "773") => return Refusal::PasswordExpired,
        Some("533" | "701") => return Refusal::Disabled,
        Some("775") => "the account is locked",
        _ => return Refusal::WrongPassword,
    };
    Refusal::Account(reason.into())
}

/// The error for a result code (RFC 4511 §4.1.9).
fn failure(result: &LdapResult, dn: &str) -> Error {
    match result.rc {
        3 | 4 | 11 => Error::Truncated(describe(result)),
        8 | 13 => Error::Refused(format!("{}; it requires TLS, so remove plaintext", describe(result))),
        10 => Error::Referral(result.refs.join(" ")),
        32 => Error::NoBase(dn.to_owned()),
        _ => Error::Refused(describe(result)),
    }
}

/// The code of a result with its name, and the server's text.
fn describe(result: &LdapResult) -> String {
    let all = result.to_string();
    let code = all.split(',').next().unwrap_or_default().replace("rc=", "result ");
    match result.text.trim_matches(['\0', '\n', ' ']) {
        "" => code,
        text => format!("{code}, {text:?}"),
    }
}
