//! The reasons why a directory gives no answer. Each text says what to do.

/// The directory gave no usable answer. No text contains a password.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// A setting, or a file that it names, is unusable.
    #[error("{0}")]
    Settings(String),
    /// No TCP connection was established.
    #[error("cannot connect: {0}; check urls, and that the server runs")]
    Connect(String),
    /// StartTLS or the handshake failed.
    #[error(
        "TLS failed: {0}; the certificate must name the host of the URL, and ca_file must hold its certificate authority"
    )]
    Tls(String),
    /// The server refused the service account.
    #[error("the service account was refused: {0}; check bind_dn and password_file")]
    ServiceAccount(String),
    /// The connection ended, or the server sent something that is not LDAP.
    #[error("the connection failed: {0}")]
    Connection(String),
    /// The server did not answer within this number of seconds.
    #[error(
        "no answer within {0} s; the server hangs or is overloaded, or a firewall drops packets"
    )]
    Timeout(u64),
    /// The base of a search does not exist.
    #[error("{0:?} does not exist, or the service account cannot see it; check base")]
    NoBase(String),
    /// The server named other servers in place of an answer (RFC 4511 §4.1.10).
    #[error(
        "the server refers to {0}, and referrals are not followed; check base, or name that server in urls"
    )]
    Referral(String),
    /// The server ended a search at one of its limits.
    #[error("the server ended the search early: {0}; raise its limits for the service account")]
    Truncated(String),
    /// One answer has more than this number of entries.
    #[error(
        "the server sent more than {0} entries in one answer; it must support paged results (RFC 2696)"
    )]
    TooManyEntries(usize),
    /// An answer or a listing exceeds a limit of this client: its number and its unit.
    #[error(
        "the answer exceeds the limit of {0} {1}; check the server, or narrow user_filter and group_filter"
    )]
    Limit(usize, &'static str),
    /// The caller no longer needs the listing.
    #[error("the listing was cancelled")]
    Cancelled,
    /// The server refused an operation for another reason.
    #[error("the server answered with an error: {0}")]
    Refused(String),
    /// Too many queries wait for the directory.
    #[error("too many logins wait for the directory")]
    Busy,
}

impl From<std::io::Error> for Error {
    fn from(error: std::io::Error) -> Self {
        Self::Connection(match error.kind() {
            std::io::ErrorKind::UnexpectedEof => "the server closed it".into(),
            _ => error.to_string(),
        })
    }
}
