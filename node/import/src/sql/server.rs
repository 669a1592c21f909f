//! The URL of a PostgreSQL server. No error and no display contains its password.

use std::fmt;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use crate::Error;

/// The time for a connection and its login.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// The time for which a server may send nothing. Counting a large table takes minutes.
pub(super) const READ_TIMEOUT: Duration = Duration::from_secs(1800);
/// The error for the URL of a MariaDB or MySQL server.
const NEEDS_DUMP: &str = "The import reads MariaDB and MySQL only from a dump. \
    Run `mysqldump --single-transaction DATABASE > old.sql`, and import that file.";
const PARAMETERS: [&str; 8] = [
    "sslmode",
    "sslrootcert",
    "password_file",
    "password",
    "user",
    "host",
    "socket",
    "port",
];

/// Whether a location is a URL instead of a path.
pub fn is_url(location: &str) -> bool {
    location
        .split_once("://")
        .is_some_and(|(scheme, _)| !scheme.contains('/'))
}

/// Where and how to connect.
pub(super) struct Server {
    pub user: String,
    pub password: Option<String>,
    /// A name, an IP address, or a path for a Unix socket.
    pub host: String,
    pub port: u16,
    pub database: String,
    /// TLS always includes the verification of the certificate and the name.
    pub uses_tls: bool,
    /// A file with the certificate authority.
    pub ca: Option<PathBuf>,
}

fn decode(text: &str) -> String {
    percent_encoding::percent_decode_str(text)
        .decode_utf8_lossy()
        .into_owned()
}

impl Server {
    /// Parses `postgres://USER:PASSWORD@HOST:PORT/DATABASE?PARAMETERS`. The password may
    /// lack percent-encoding.
    ///
    /// # Errors
    /// The URL is invalid, or names another kind of database.
    pub fn parse(url: &str) -> Result<Self, Error> {
        let invalid = |advice: &str| Error(format!("The URL of the database is invalid. {advice}"));
        let rest = match url.split_once("://") {
            Some(("postgres" | "postgresql", rest)) => rest,
            Some(("mysql" | "mariadb", _)) => return Err(Error(NEEDS_DUMP.into())),
            _ => return Err(invalid("It must begin with postgres://.")),
        };
        let is_query = |at: &usize| {
            PARAMETERS
                .iter()
                .any(|name| rest[at + 1..].starts_with(&format!("{name}=")))
        };
        let (rest, query) = rest.split_at(
            rest.match_indices('?')
                .map(|it| it.0)
                .find(is_query)
                .unwrap_or(rest.len()),
        );
        let (login, rest) = rest.rsplit_once('@').unwrap_or(("", rest));
        let (user, password) = login
            .split_once(':')
            .map_or((login, None), |(user, it)| (user, Some(decode(it))));
        let (address, database) = rest.split_once('/').unwrap_or((rest, ""));
        let (host, port) = address
            .rsplit_once(':')
            .filter(|it| !it.1.contains(']'))
            .unwrap_or((address, ""));
        let mut user = decode(user);
        let mut password = password;
        let mut port = port.to_owned();
        let mut host = decode(host.trim_matches(['[', ']']));
        let mut ca = None;
        let mut uses_tls = None;
        let unknown = || invalid(&format!("Its parameters can be {}.", PARAMETERS.join(", ")));
        for parameter in query
            .get(1..)
            .into_iter()
            .flat_map(|query| query.split('&'))
        {
            let (name, value) = parameter
                .split_once('=')
                .map(|it| (it.0, decode(it.1)))
                .ok_or_else(unknown)?;
            match (name, value.as_str()) {
                ("sslmode", "disable") => uses_tls = Some(false),
                ("sslmode", "require" | "verify-ca" | "verify-full") => uses_tls = Some(true),
                ("sslmode", _) => {
                    return Err(invalid("Its sslmode can be verify-full or disable."));
                }
                ("sslrootcert", _) => ca = Some(PathBuf::from(value)),
                ("password_file", _) => {
                    let text = std::fs::read_to_string(&value)
                        .map_err(|it| Error::unreadable(value.as_ref(), &it))?;
                    password = Some(text.trim_end_matches(['\r', '\n']).to_owned());
                }
                ("password", _) => password = Some(value),
                ("user", _) => user = value,
                ("host" | "socket", _) => host = value,
                ("port", _) => port = value,
                _ => return Err(unknown()),
            }
        }
        if database.contains('?') {
            return Err(unknown());
        } else if database.is_empty() || host.is_empty() {
            return Err(invalid(
                "It needs a host and a database, as in postgres://user@host/database.",
            ));
        }
        let port = if port.is_empty() {
            Ok(5432)
        } else {
            port.parse()
        };
        let is_local = host.starts_with('/')
            || host == "localhost"
            || host.parse().is_ok_and(|it: IpAddr| it.is_loopback());
        Ok(Self {
            user: if user.is_empty() {
                std::env::var("USER").unwrap_or_default()
            } else {
                user
            },
            password: password.or_else(|| std::env::var("PGPASSWORD").ok()),
            host,
            port: port.map_err(|_| invalid("Its port is not a number."))?,
            database: decode(database),
            uses_tls: uses_tls.unwrap_or(!is_local || ca.is_some()),
            ca,
        })
    }

    /// The error for a connection that has failed.
    ///
    /// The advice about TLS is conditional. `tokio-postgres` hides the kind of its errors, and
    /// PostgreSQL has no code of its own for a connection that lacks TLS.
    pub fn refused(&self, error: &dyn std::error::Error) -> Error {
        let tls_advice = if self.uses_tls {
            "If the server has a private certificate authority, add ?sslrootcert=FILE. If it has no TLS, add ?sslmode=disable."
        } else {
            "If the server requires TLS, add ?sslmode=verify-full."
        };

        Error(format!(
            "Cannot connect to {self}: {}. Check the address, the database, the user and the password. {tls_advice}",
            reason(error)
        ))
    }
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
        write!(
            f,
            "postgres://{}@{}:{}/{}",
            self.user, self.host, self.port, self.database
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_password_is_never_shown_and_other_machines_need_tls() {
        for (url, password) in [
            ("postgres://ada:s3cr%40t@db.example/old", "s3cr@t"),
            ("postgres://ada:s3c/r@t?#:@db.example/old", "s3c/r@t?#:"),
            (
                "postgresql://db.example:5432/old?user=ada&password=s3cr@t",
                "s3cr@t",
            ),
        ] {
            let server = Server::parse(url).unwrap();
            assert_eq!(server.to_string(), "postgres://ada@db.example:5432/old");
            assert!(server.uses_tls && server.password.as_deref() == Some(password));
        }
        for url in [
            "postgres://ada:s3cret/old",
            "oracle://ada:s3cret@db/old",
            "postgres://ada:s3cret@db/old?pass=s3cret",
        ] {
            assert!(
                !Server::parse(url)
                    .err()
                    .unwrap()
                    .to_string()
                    .contains("s3cret")
            );
        }
        for url in [
            "postgres://a@[::1]:3307/old",
            "postgres://a@/old?socket=/run/s",
            "postgres://a@db/old?sslmode=disable",
        ] {
            assert!(!Server::parse(url).unwrap().uses_tls);
        }
    }

    #[test]
    fn the_advice_does_not_depend_on_the_words_of_the_error() {
        let server = Server::parse("postgres://ada@localhost/kessler").unwrap();
        let error = std::io::Error::other("database \"kessler\" does not exist");

        let text = server.refused(&error).to_string();

        assert!(text.contains("Check the address, the database"), "{text}");
    }

    #[test]
    fn the_url_of_mariadb_gets_the_advice_to_make_a_dump() {
        for url in ["mysql://ada:s3cret@db/old", "mariadb://db/old"] {
            assert_eq!(Server::parse(url).err().unwrap().to_string(), NEEDS_DUMP);
        }
    }
}
