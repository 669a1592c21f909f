//! Reads one snapshot of a MariaDB or MySQL database. The server streams the rows.

use mysql::prelude::Queryable;
use mysql::{Conn, OptsBuilder, SslOpts, Value};

use super::server::{CONNECT_TIMEOUT, READ_TIMEOUT, Server, failed};
use super::{Connection, RowVisitor};
use crate::Error;

/// The largest row that the server can send, in bytes.
const PACKET_BYTES_MAX: usize = 128 << 20;

pub(super) struct Mariadb(Conn);

pub(super) fn connect(server: &Server) -> Result<Mariadb, Error> {
    let is_socket = server.host.starts_with('/');
    let options = OptsBuilder::new()
        .ip_or_hostname((!is_socket).then_some(&server.host))
        .socket(is_socket.then_some(&server.host))
        .prefer_socket(false)
        .tcp_port(server.port)
        .user(Some(&server.user))
        .pass(server.password.as_ref())
        .db_name(Some(&server.database))
        .ssl_opts(server.uses_tls.then(|| SslOpts::default().with_root_cert_path(server.ca.clone())))
        .max_allowed_packet(Some(PACKET_BYTES_MAX))
        .tcp_connect_timeout(Some(CONNECT_TIMEOUT));
    // The library has one timeout for the login and for queries. A first connection finds a server that hangs.
    let open = |timeout| {
        Conn::new(options.clone().read_timeout(Some(timeout))).map_err(|error| server.refused(&error))
    };
    let mut connection = open(CONNECT_TIMEOUT).and_then(|_| open(READ_TIMEOUT))?;
    for statement in [
        "SET NAMES utf8mb4",
        "SET SESSION net_write_timeout = 1800, time_zone = '+00:00', sql_select_limit = DEFAULT",
        "SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ",
        "START TRANSACTION WITH CONSISTENT SNAPSHOT, READ ONLY",
    ] {
        connection.query_drop(statement).map_err(|error| failed(&error))?;
    }
    Ok(Mariadb(connection))
}

impl Connection for Mariadb {
    fn tables(&mut self) -> Result<Vec<String>, Error> {
        super::first_column(self, "SHOW FULL TABLES WHERE Table_type <> 'VIEW'")
    }

    fn query(&mut self, query: &str, visit: RowVisitor<'_>) -> Result<Option<String>, Error> {
        let rows = self.0.query_iter(query).map_err(|error| failed(&error))?;
        let columns: Vec<_> =
            rows.columns().as_ref().iter().map(|column| column.name_str().to_lowercase()).collect();
        for row in rows {
            let row = row.map_err(|error| failed(&error))?;
            // A query in text has only bytes and NULL in its result.
            let cell = |index| match row.as_ref(index) {
                Some(Value::Bytes(bytes)) => Some(bytes.into()),
                _ => None,
            };
            visit(&columns, &(0..row.len()).map(cell).collect::<Vec<_>>())?;
        }
        Ok(None)
    }

    fn quote(&self) -> &'static str {
        "`"
    }
}
