//! Calls of the HTTP server of one site to that of another. They cross the link as JSON, and the
//! called site limits their rights.

use std::net::IpAddr;

use jid::BareJid;
use muster_actors::AccountService;
use muster_actors::other_sites::is_moving;
use muster_proto::accounts::single_sign_on::Identity;
use muster_proto::options::Options;
use muster_proto::site::trust::Senders;
use muster_proto::site::{Location, SiteId};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// A call, with the type of its result.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Call {
    /// A request to the API or for a page. Gives an `HttpReply`.
    Http(Origin, HttpCall),
    /// A login to the dashboard with an address, a password and a code. Gives an `HttpReply` whose
    /// body is the token of the session.
    LogIn(Origin, BareJid, String, Option<String>),
    /// Ends a single sign-on for this page. Gives an `HttpReply` whose body is the
    /// secret of the session.
    SignOn(Origin, Identity, Value),
    /// Carries out a logout token of this domain's OpenID provider. Gives whether the site has the
    /// account.
    Logout(String, String),
    /// Reads the data of the account with this session of the account page, after this position.
    /// Gives an `HttpReply` with a page.
    Export(String, Option<String>),
    /// Gives the validity of the session with this token.
    CheckSession(String),
    /// Ends the session with this token.
    EndSession(String),
    /// Gives the fingerprint of an account's credentials for this token, or null
    /// without an account.
    Fingerprint(BareJid, String),
    /// Gives whether this account has a role, exists, and is not disabled.
    CheckTokenOwner(BareJid),
    /// The called site copies the changes of the primary site, and its nodes apply them.
    CopyChanges,
}

/// The client of the calling site.
#[derive(Clone, Serialize, Deserialize)]
pub struct Origin {
    /// `None`: the client uses the Unix socket.
    pub address: Option<IpAddr>,
    /// Whether the client uses TLS.
    pub is_secure: bool,
    /// The header `User-Agent`.
    pub software: Option<String>,
    /// The calling site, which the called site takes from the certificate. `None`: this site.
    #[serde(skip)]
    pub site: Option<SiteId>,
}

/// An HTTP request.
#[derive(Clone, Serialize, Deserialize)]
pub struct HttpCall {
    /// The method, in upper case.
    pub method: String,
    /// The path and the query.
    pub uri: String,
    /// The names and values of the headers.
    pub headers: Vec<(String, String)>,
    /// The body, as text.
    pub body: String,
    /// The caller of the API, whom the calling site has authenticated. A page
    /// checks its own cookie.
    pub caller: Option<KnownCaller>,
}

/// An authenticated caller of the API.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum KnownCaller {
    /// The name of a token, the names of its scopes, the domain to which it is limited, and its id.
    Token(String, Vec<String>, Option<String>, Option<String>),
    /// An administrator.
    Account(BareJid),
}

impl Call {
    /// The sites that may send this call.
    pub fn senders(&self, options: &Options) -> Senders<'static> {
        match self {
            // The home cannot verify that the provider has identified the user.
            Self::SignOn(_, user, ..) if options.has_role(&user.account) => Senders::Primary,
            Self::CopyChanges => Senders::Primary,
            Self::Http(..) | Self::LogIn(..) | Self::CheckSession(_) | Self::EndSession(_) => {
                Senders::Checked
            }
            Self::Export(..) => Senders::Checked,
            Self::CheckTokenOwner(_) => Senders::All,
            Self::SignOn(..) | Self::Logout(..) | Self::Fingerprint(..) => Senders::All,
        }
    }

    /// Sends the call. The error is a text for users, which names a site that cannot be reached.
    ///
    /// # Errors
    /// The site cannot be reached, the call has failed there, or its answer is invalid.
    pub async fn send<T: DeserializeOwned>(
        &self,
        host: &AccountService,
        site: SiteId,
    ) -> Result<T, String> {
        send(self, host, site).await
    }
}

/// As [`Call::send`], for the calls that a subject declares itself.
///
/// # Errors
/// As [`Call::send`].
pub async fn send<T: DeserializeOwned>(
    call: &impl Serialize,
    host: &AccountService,
    site: SiteId,
) -> Result<T, String> {
    let result = muster_sites::call_site(host, site, json!(call)).await?;
    serde_json::from_value(result)
        .map_err(|error| format!("The answer of the other site is invalid: {error}"))
}

/// An account or a room moves to another site, so no site answers for it now.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
#[error("{}", is_moving(.0))]
pub struct Moving(BareJid);

/// The site that answers for an address. `None`: this one.
///
/// # Errors
/// The address is moving.
pub fn other_home(options: &Options, address: &BareJid) -> Result<Option<SiteId>, Moving> {
    match options.location(address) {
        Location::Here => Ok(None),
        Location::At(site) => Ok(Some(site)),
        Location::Moving => Err(Moving(address.clone())),
    }
}

/// The name of this site. `None`: the cluster is no site.
pub fn own_name(options: &Options) -> Option<String> {
    options
        .sites
        .table()
        .map(|table| table.name(table.me).to_owned())
}
