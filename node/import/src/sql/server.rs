//! The URL of a PostgreSQL server, and what all database servers share. No error and no display
//! contains a password.

use std::fmt;
use std::time::Duration;

use muster_libpq::{Connector, Host, Url};

use crate::Error;

/// The time for a connection and its login.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// The time for which a server may send nothing. Counting a large table takes minutes.
pub(super) const READ_TIMEOUT: Duration = Duration::from_secs(1800);
pub(super) const TLS_ADVICE: &str = "If the server has a private certificate authority, add ?sslrootcert=FILE. \
    If its certificate does not name the host, also add sslmode=verify-ca. If it has no TLS, add ?sslmode=disable.";
pub(super) const LOGIN_ADVICE: &str = "Check the address, the database, the user and the password.";

/// Runs the requests of one connection on the calling thread. It is `None` only during the drop.
pub(super) struct Runtime(Option<tokio::runtime::Runtime>);

impl Runtime {
    pub fn new() -> std::io::Result<Self> {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        Ok(Self(Some(builder.enable_all().build()?)))
    }

    pub fn block_on<T>(&self, work: impl Future<Output = T>) -> T {
        self.0.as_ref().expect("no drop has begun").block_on(work)
    }
}

impl Drop for Runtime {
    /// An ordinary drop of the runtime panics in asynchronous code.
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

/// The password from the file that a URL names, from the URL itself, or else from a variable.
pub(super) fn password(url: &Url, variable: &str) -> Result<Option<String>, Error> {
    let Some(path) = url.get("password_file") else {
        let given = url.get("password").map(str::to_owned);
        return Ok(given.or_else(|| std::env::var(variable).ok()));
    };
    let text = muster_text::read(path).map_err(|it| Error::unreadable(path.as_ref(), &it))?;
    Ok(Some(text.trim_end_matches(['\r', '\n']).to_owned()))
}

/// Whether a location is a URL instead of a path.
pub fn is_url(location: &str) -> bool {
    location
        .split_once("://")
        .is_some_and(|(scheme, _)| !scheme.contains('/'))
}

/// Where and how to connect.
pub(super) struct Server {
    pub connector: Connector,
    user: String,
    pub database: String,
}

impl Server {
    /// Parses a URL of libpq, which may also have the parameters `password_file` and `socket`.
    ///
    /// # Errors
    /// The URL is invalid, or names an unusable file.
    pub fn parse(url: &str) -> Result<Self, Error> {
        let invalid = |error| Error(format!("The URL of the database is invalid: {error}."));
        let mut url = Url::parse(url, &["password_file", "socket"]).map_err(invalid)?;

        if let Some(socket) = url.get("socket").map(str::to_owned) {
            url.set("host", socket);
        }
        let password = password(&url, "PGPASSWORD")?;
        url.set("password", password.unwrap_or_default());
        for (name, default) in [
            ("user", std::env::var("USER").unwrap_or_default()),
            ("application_name", "muster import".to_owned()),
        ] {
            if url.get(name).is_none() {
                url.set(name, default);
            }
        }

        let user = url.get("user").unwrap_or_default();
        Ok(Self {
            connector: Connector::new(&url).map_err(invalid)?,
            user: user.to_owned(),
            database: url.get("dbname").unwrap_or(user).to_owned(),
        })
    }

    /// The error for a connection that has failed.
    pub fn refused(&self, error: &(dyn std::error::Error + 'static)) -> Error {
        let advice = match error.downcast_ref() {
            Some(error) if muster_libpq::is_insecure(error) => TLS_ADVICE,
            Some(error) if muster_libpq::is_client_certificate_refused(error) => {
                "Name a client certificate that the server trusts with ?sslcert=FILE&sslkey=FILE."
            }
            _ => LOGIN_ADVICE,
        };
        refused(self, error, advice)
    }
}

/// The error for a connection that has failed.
pub(super) fn refused(
    server: &dyn fmt::Display,
    error: &dyn std::error::Error,
    advice: &str,
) -> Error {
    Error(format!(
        "Cannot connect to {server}: {}. {advice}",
        reason(error)
    ))
}

/// The error for a query that has failed.
pub(super) fn failed(error: &dyn std::error::Error) -> Error {
    Error(format!(
        "Cannot read the database: {}. Its user needs the right to select from all tables.",
        reason(error)
    ))
}

fn reason(error: &dyn std::error::Error) -> String {
    let text = error.to_string();
    match error.source().map(ToString::to_string) {
        Some(cause) if !text.contains(&cause) => format!("{text}: {cause}"),
        _ => text,
    }
}

impl fmt::Display for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let hosts = Vec::from_iter(self.connector.hosts.iter().map(Host::to_string));
        write!(
            f,
            "postgres://{}@{}/{}",
            self.user,
            hosts.join(","),
            self.database
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_password_is_never_shown() {
        for (url, password) in [
            ("postgres://ada:s3cr%40t@db.example/old", "s3cr@t"),
            ("postgres://ada:s3c/r@t?#:@db.example/old", "s3c/r@t?#:"),
            (
                "postgresql://db.example:5432/old?user=ada&password=s3cr@t'%5C",
                "s3cr@t'\\",
            ),
        ] {
            let server = Server::parse(url).unwrap();
            assert_eq!(server.to_string(), "postgres://ada@db.example:5432/old");
            assert_eq!(
                server.connector.settings.get_password(),
                Some(password.as_bytes())
            );
        }
        for url in [
            "postgres://ada:s3cret/old",
            "oracle://ada:s3cret@db/old",
            "postgres://ada:s3cret@db/old?pass=s3cret",
        ] {
            let error = Server::parse(url).err().unwrap().to_string();
            assert!(!error.contains("s3cret"), "{error}");
        }
    }

    #[test]
    fn a_url_can_name_a_socket_or_several_hosts() {
        for (url, shown) in [
            (
                "postgres://a@/old?socket=/run/s",
                "postgres://a@/run/s:5432/old",
            ),
            (
                "postgres://a@b,c:1?connect_timeout=5",
                "postgres://a@b:5432,c:1/a",
            ),
        ] {
            assert_eq!(Server::parse(url).unwrap().to_string(), shown);
        }
    }

    #[test]
    fn the_advice_does_not_depend_on_the_words_of_the_error() {
        let server = Server::parse("postgres://ada@localhost/kessler").unwrap();
        let error = std::io::Error::other("database \"kessler\" does not exist");

        let text = server.refused(&error).to_string();

        assert!(text.contains("Check the address, the database"), "{text}");
    }
}
