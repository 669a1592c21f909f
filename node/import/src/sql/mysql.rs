//! Reads one snapshot of a MySQL or MariaDB database. The server streams the rows as text.

use std::fmt;
use std::net::IpAddr;

use muster_libpq::Url;
use mysql_async::prelude::Queryable;
use mysql_async::{ClientIdentity, Conn, DriverError, IoError, Opts, OptsBuilder, SslOpts, Value};
use openssl::pkcs12::Pkcs12;
use openssl::pkey::PKey;
use openssl::stack::Stack;
use openssl::x509::X509;
use tokio::time::timeout;

use super::server::{self, CONNECT_TIMEOUT, READ_TIMEOUT, Runtime, failed};
use super::{Cell, Connection, RowVisitor, first_column};
use crate::{Error, prosody};

const DEFAULT_PORT: u16 = 3306;
/// The parameters of a URL. They have the names and the values of PostgreSQL's.
const PARAMETERS: [&str; 6] = [
    "password_file",
    "socket",
    "sslmode",
    "sslrootcert",
    "sslcert",
    "sslkey",
];
/// The largest row. Two columns of ejabberd's archive can have 16 MiB each.
const ROW_BYTES_MAX: usize = 256 << 20;

/// The error numbers of the server: ER_TABLEACCESS_DENIED_ERROR, ER_UNKNOWN_SYSTEM_VARIABLE and
/// MySQL's ER_SECURE_TRANSPORT_REQUIRED.
const TABLE_DENIED: u16 = 1142;
const UNKNOWN_VARIABLE: u16 = 1193;
const TLS_REQUIRED: u16 = 3159;

/// The statements that begin the snapshot. MySQL and MariaDB each lack some of the variables.
const BEGIN: [&str; 10] = [
    "SET NAMES utf8mb4",
    // Names and texts are quoted as in standard SQL, and times are in UTC.
    "SET SESSION sql_mode = 'ANSI_QUOTES,NO_BACKSLASH_ESCAPES', time_zone = '+00:00'",
    // A limit of the server would cut a result short, and `sql_select_limit` does so silently.
    "SET SESSION sql_select_limit = 18446744073709551615, sql_big_selects = 1",
    "SET SESSION max_execution_time = 0",
    "SET SESSION max_statement_time = 0",
    // The server waits while the command sorts rows, or waits for its store.
    "SET SESSION net_write_timeout = 86400, wait_timeout = 86400",
    "SET SESSION idle_transaction_timeout = 0",
    "SET SESSION idle_readonly_transaction_timeout = 0",
    "SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ",
    "START TRANSACTION WITH CONSISTENT SNAPSHOT, READ ONLY",
];

/// Where and how to connect. It displays as a URL without the password.
pub(super) struct Server {
    options: Opts,
    pub database: String,
}

fn invalid(reason: impl fmt::Display) -> Error {
    Error(format!("The URL of the database is invalid: {reason}."))
}

impl Server {
    /// Parses the text after `mysql://` or `mariadb://`.
    ///
    /// # Errors
    /// The URL is invalid, or names an unusable file.
    pub fn parse(rest: &str) -> Result<Self, Error> {
        let text = format!("postgres://{rest}");
        let public = Url::split_password(&text).map_or_else(|| text.clone(), |it| it.0);
        let query = public.split_once('?').unwrap_or_default().1;
        let is_known = |it: &str| PARAMETERS.contains(&it.split('=').next().unwrap_or_default());
        if !query.split('&').all(|it| it.is_empty() || is_known(it)) {
            let known = PARAMETERS.join(", ");
            return Err(invalid(format_args!("its parameters can only be {known}")));
        }
        let url = Url::parse(&text, &["password_file", "socket"]).map_err(invalid)?;

        let host = url.get("host").unwrap_or("localhost");
        let port = url.get("port").map_or(Ok(DEFAULT_PORT), str::parse);
        let port = port.map_err(|_| invalid("it can name only one server"))?;
        let database = url.get("dbname");
        let database = database.ok_or_else(|| invalid("it names no database"))?;
        let user = url.get("user").map(str::to_owned);
        let options = OptsBuilder::default()
            .ip_or_hostname(host)
            .tcp_port(port)
            .socket(url.get("socket"))
            // Otherwise the server could name a local socket that gets the password.
            .prefer_socket(false)
            .user(user.or_else(|| std::env::var("USER").ok()))
            .pass(server::password(&url, "MYSQL_PWD")?)
            .db_name(Some(database))
            .ssl_opts(tls(&url, host)?)
            .max_allowed_packet(Some(ROW_BYTES_MAX));
        Ok(Self {
            options: options.into(),
            database: database.to_owned(),
        })
    }

    /// The error for a connection that has failed.
    fn refused(&self, error: &mysql_async::Error) -> Error {
        let advice = match error {
            mysql_async::Error::Io(IoError::Tls(_))
            | mysql_async::Error::Driver(DriverError::NoClientSslFlagFromServer) => {
                server::TLS_ADVICE
            }
            _ if code(error) == Some(TLS_REQUIRED) => "Add ?sslmode=require.",
            _ if code(error).is_some() && self.options.ssl_opts().is_none() => {
                "Check the database, the user and the password. If the user needs TLS, add ?sslmode=require."
            }
            _ => server::LOGIN_ADVICE,
        };
        server::refused(self, innermost(error), advice)
    }
}

impl fmt::Display for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let options = &self.options;
        let user = options.user().unwrap_or_default();
        let database = &self.database;
        let (host, port) = (options.ip_or_hostname(), options.tcp_port());
        match options.socket() {
            Some(socket) => write!(f, "mysql://{user}@/{database}?socket={socket}"),
            None => write!(f, "mysql://{user}@{host}:{port}/{database}"),
        }
    }
}

/// The settings of TLS. A server on another machine must prove its identity with a certificate.
fn tls(url: &Url, host: &str) -> Result<Option<SslOpts>, Error> {
    let is_loopback = |address: IpAddr| address.to_canonical().is_loopback();
    let is_local = host.eq_ignore_ascii_case("localhost") || host.parse().is_ok_and(is_loopback);
    let (mode, authority) = (url.get("sslmode"), url.get("sslrootcert"));
    let is_strict = matches!(mode, Some("verify-ca" | "verify-full"));
    let is_verified = !is_local || is_strict || authority.is_some();
    let is_wanted = is_verified || mode == Some("require") || url.get("sslcert").is_some();
    if !is_wanted || mode == Some("disable") || url.get("socket").is_some() {
        return Ok(None);
    }

    // Anybody can get a certificate for some name from a public authority.
    let authority = authority.filter(|path| *path != "system");
    if mode == Some("verify-ca") && authority.is_none() {
        return Err(invalid("sslmode=verify-ca needs sslrootcert=FILE"));
    }
    let ignores_name = authority.is_some() && matches!(mode, Some("verify-ca" | "require"));
    let roots = authority.map(read).transpose()?;
    let identity = url
        .get("sslcert")
        .map(|path| identity(path, url.get("sslkey").unwrap_or(path)));

    let options = SslOpts::default()
        .with_disable_built_in_roots(roots.is_some())
        .with_root_certs(roots.into_iter().map(Into::into).collect())
        .with_danger_skip_domain_validation(ignores_name || !is_verified)
        .with_danger_accept_invalid_certs(!is_verified)
        .with_client_identity(identity.transpose()?);
    Ok(Some(options))
}

fn read(path: &str) -> Result<Vec<u8>, Error> {
    muster_text::read_bytes(path).map_err(|error| Error::unreadable(path.as_ref(), &error))
}

/// A client certificate and its key from PEM files. The library takes only PKCS #12.
fn identity(certificate: &str, key: &str) -> Result<ClientIdentity, Error> {
    let (chain, key) = (read(certificate)?, read(key)?);
    let archive = || {
        let mut authorities = Stack::new()?;
        for authority in X509::stack_from_pem(&chain)?.into_iter().skip(1) {
            authorities.push(authority)?;
        }
        let own = X509::from_pem(&chain)?;
        // Without a pass phrase, OpenSSL would ask the terminal for one.
        let key = PKey::private_key_from_pem_passphrase(&key, b"")?;
        let mut builder = Pkcs12::builder();
        builder.cert(&own).pkey(&key).ca(authorities);
        builder.build2("")?.to_der()
    };
    let reason =
        "sslcert and sslkey must name PEM files with a certificate and its unencrypted key";
    let archive = archive().map_err(|_| invalid(reason))?;
    Ok(ClientIdentity::new(archive.into()))
}

/// The number of an error of the server.
fn code(error: &mysql_async::Error) -> Option<u16> {
    match error {
        mysql_async::Error::Server(error) => Some(error.code),
        _ => None,
    }
}

/// The library repeats the text of a cause in each error around it.
fn innermost<'a>(
    error: &'a (dyn std::error::Error + 'static),
) -> &'a (dyn std::error::Error + 'static) {
    error.source().map_or(error, innermost)
}

pub(super) struct MySql {
    connection: Conn,
    runtime: Runtime,
}

pub(super) fn connect(server: &Server) -> Result<MySql, Error> {
    let refused =
        |error: &dyn std::error::Error| server::refused(server, error, server::LOGIN_ADVICE);
    let runtime = Runtime::new().map_err(|error| refused(&error))?;
    let options = server.options.clone();
    let begin = async move {
        let mut connection = Conn::new(options).await?;
        for statement in BEGIN {
            match connection.query_drop(statement).await {
                Err(error) if code(&error) != Some(UNKNOWN_VARIABLE) => return Err(error),
                _ => {}
            }
        }
        Ok(connection)
    };

    // The library panics at a login method that it was built without, and the task contains that.
    let connection = match runtime
        .block_on(async { timeout(CONNECT_TIMEOUT, tokio::spawn(begin)).await })
    {
        Ok(Ok(result)) => result.map_err(|error| server.refused(&error))?,
        Ok(Err(_)) => {
            return Err(Error(format!(
                "Cannot connect to {server}: Muster does not support the user's login method, such as ed25519. \
                 Create another user with IDENTIFIED BY."
            )));
        }
        Err(late) => return Err(refused(&late)),
    };
    Ok(MySql {
        connection,
        runtime,
    })
}

fn cell(value: Value) -> Cell<'static> {
    match value {
        Value::Bytes(bytes) => Some(bytes.into()),
        // The text protocol has only bytes and NULL.
        _ => None,
    }
}

impl MySql {
    /// Whether the user has rights only for single tables. The server refuses such a user a table
    /// that does not exist.
    fn has_only_table_rights(&mut self) -> bool {
        let probe = self.connection.query_drop("SELECT 1 FROM muster_probe");
        let answer = self
            .runtime
            .block_on(async { timeout(CONNECT_TIMEOUT, probe).await });
        matches!(answer, Ok(Err(error)) if code(&error) == Some(TABLE_DENIED))
    }
}

impl Connection for MySql {
    /// The server hides the tables that the user has no right for. Their data would look deleted.
    fn tables(&mut self) -> Result<Vec<String>, Error> {
        let query = "SELECT table_name FROM information_schema.tables \
                     WHERE table_schema = DATABASE() AND table_type <> 'VIEW' ORDER BY 1";
        let tables = first_column(self, query)?;

        let is_listed = |name: &&str| tables.iter().any(|it| it.eq_ignore_ascii_case(name));
        if !prosody::sql::TABLES.iter().all(is_listed) && self.has_only_table_rights() {
            let text = "The user of the database may not see all tables. \
                        Give it that right with GRANT SELECT ON DATABASE.* TO USER.";
            return Err(Error(text.into()));
        }
        Ok(tables)
    }

    fn query(&mut self, query: &str, visit: RowVisitor<'_>) -> Result<Option<String>, Error> {
        fn answer<T>(
            result: Result<mysql_async::Result<T>, tokio::time::error::Elapsed>,
        ) -> Result<T, Error> {
            let result = result.map_err(|late| failed(&late))?;
            result.map_err(|error| failed(innermost(&error)))
        }

        let connection = &mut self.connection;
        self.runtime.block_on(async {
            let mut rows = answer(timeout(READ_TIMEOUT, connection.query_iter(query)).await)?;
            let names = rows.columns_ref().iter();
            let columns = Vec::from_iter(names.map(|it| it.name_str().to_lowercase()));
            while let Some(row) = answer(timeout(READ_TIMEOUT, rows.next()).await)? {
                let values = row.unwrap_raw().into_iter();
                visit(&columns, &Vec::from_iter(values.map(|it| cell(it?))))?;
            }
            Ok(None)
        })
    }

    fn tables_outside_snapshot(&mut self) -> Result<Vec<String>, Error> {
        let query = "SELECT t.table_name FROM information_schema.tables t JOIN information_schema.engines e \
                     ON e.engine = t.engine WHERE t.table_schema = DATABASE() AND e.transactions <> 'YES' ORDER BY 1";
        first_column(self, query)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_password_is_never_shown() {
        for (url, password) in [
            ("ada:s3cr%40t@db.example/old", "s3cr@t"),
            (
                "ada:s3c/r@t?#:@db.example:3306/old?sslmode=disable",
                "s3c/r@t?#:",
            ),
        ] {
            let server = Server::parse(url).unwrap();
            assert_eq!(server.to_string(), "mysql://ada@db.example:3306/old");
            assert_eq!(server.options.pass(), Some(password));
        }
        for url in [
            "ada:s3cret/old",
            "ada:s3cret@db",
            "ada:s3cret@a,b/old",
            "ada@db/old?pass=s3cret",
            "ada:s3cret@db/old?sslmode=verify-ca",
            "ada:s3cret@db/old?channel_binding=require",
        ] {
            let error = Server::parse(url).err().unwrap().to_string();
            assert!(!error.contains("s3cret"), "{error}");
        }
    }

    #[test]
    fn a_server_on_another_machine_must_prove_its_identity() {
        let is_verified = |url: &str| {
            let server = Server::parse(url).unwrap();
            let tls = server.options.ssl_opts()?;
            Some(!tls.accept_invalid_certs() && !tls.skip_domain_validation())
        };
        for mode in ["", "prefer", "require", "verify-full"] {
            let url = format!("a@db.example/old?sslmode={mode}");
            assert_eq!(is_verified(&url), Some(true), "{mode}");
        }
        assert_eq!(is_verified("a@db.example/old?sslmode=disable"), None);
        assert_eq!(is_verified("a@[::1]/old"), None);
        assert_eq!(is_verified("a@localhost/old?sslmode=require"), Some(false));
        assert_eq!(
            is_verified("a@localhost/old?sslmode=verify-full"),
            Some(true)
        );
    }
}
