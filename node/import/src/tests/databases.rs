//! The dumps of `tests/import/make-dumps.sh`, as files and in a real PostgreSQL server.

use std::os::unix::fs::{MetadataExt, PermissionsExt};

use muster_dev::postgres::Postgres;

use super::*;
use crate::{Checkpoints, Coverage, Scope};

/// The server that wrote a dump, and the archive that it had the data from.
const CASES: [(&str, &str); 2] = [
    ("prosody", "prosody-files"),
    ("ejabberd", "ejabberd-mnesia"),
];

/// Unpacks a dump into a directory.
fn dump(name: &str, directory: &Path) -> PathBuf {
    let path = directory.join(name);
    fs::write(
        &path,
        run(Command::new("gzip")
            .arg("-dc")
            .arg(data(&format!("{name}.sql.gz")))),
    )
    .unwrap();
    path
}

fn check(location: &str, case: &str) {
    let archive = unpack(case);
    let (uploads, reports) = match case {
        "prosody-files" => ("", &PROSODY_REPORTS[..]),
        _ => ("upload", &EJABBERD_REPORTS[..]),
    };
    let options = Options {
        uploads: Some(archive.path().join(case).join(uploads)),
        ..Options::default()
    };
    let contents = Contents::with(location, &options).unwrap();
    contents.check(case);
    contents.assert_skipped(reports);
}

#[test]
fn dumps_of_postgres_and_mariadb() {
    let directory = directory(&[]);
    for (server, case) in CASES {
        for database in ["postgres", "mariadb"] {
            println!("{server} in {database}");
            check(
                dump(&format!("{server}-{database}"), directory.path())
                    .to_str()
                    .unwrap(),
                case,
            );
        }
    }
}

/// The files of a database server, with a certificate for `localhost`.
struct Server {
    directory: TempDir,
    port: u16,
    /// The user that runs the programs if the test runs as root.
    user: Option<&'static str>,
}

impl Server {
    fn new(port: u16) -> Self {
        let directory = directory(&[("password", "s3cret\n")]);
        let user = (directory.path().metadata().unwrap().uid() == 0).then_some("postgres");
        fs::set_permissions(directory.path(), fs::Permissions::from_mode(0o777)).unwrap();
        let server = Self {
            directory,
            port,
            user,
        };
        run(&mut server.command(
            "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=localhost \
             -addext subjectAltName=DNS:localhost -keyout HERE/key.pem -out HERE/certificate.pem",
        ));
        server
    }

    /// A command line in which `HERE` is the directory and `PORT` is the port.
    fn command(&self, line: &str) -> Command {
        let switch = self
            .user
            .map(|user| format!("setpriv --reuid={user} --regid=$(id -g {user}) --clear-groups"));
        let line = format!("exec {} {line}", switch.unwrap_or_default());
        let mut command = Command::new("sh");
        command
            .args(["-c", &self.expand(&line)])
            .current_dir(self.directory.path());
        command
    }

    fn expand(&self, text: &str) -> String {
        text.replace("PORT", &self.port.to_string())
            .replace("HERE", self.directory.path().to_str().unwrap())
    }

    /// Reads both databases with TLS, as a user that can only select. Then tries wrong settings.
    fn check(&self) {
        let url = |text: &str| self.expand(&format!("postgres://{text}"));
        for (name, case) in CASES {
            check(
                &url(&format!(
                    "reader@localhost:PORT/{name}?sslrootcert=HERE/certificate.pem&password_file=HERE/password"
                )),
                case,
            );
        }
        let source = Source::open(
            &url("reader:s3cret@127.0.0.1:PORT/prosody"),
            &Options::default(),
        );
        assert!(
            source
                .unwrap()
                .to_string()
                .ends_with(&url("reader@127.0.0.1:PORT/prosody"))
        );
        // The certificate does not name this address, and the first host has no socket.
        let libpq = "reader:s3cret@%2Fmissing,127.0.0.1:PORT/prosody?sslmode=verify-ca&sslrootcert=HERE/certificate.pem\
            &connect_timeout=60";
        Source::open(&url(libpq), &Options::default()).unwrap();

        for (wrong, advice) in [
            ("reader:s3cret-old@localhost:PORT/prosody", "the password"),
            (
                "reader:s3cret@localhost:PORT/prosody?sslmode=verify-full",
                "sslrootcert",
            ),
            (
                "reader:s3cret@127.0.0.1:PORT/prosody?sslrootcert=HERE/certificate.pem",
                "sslrootcert",
            ),
        ] {
            let error = Source::open(&url(wrong), &Options::default())
                .unwrap_err()
                .to_string();
            assert!(
                error.contains(advice) && !error.contains("s3cret"),
                "{error}"
            );
        }
    }
}

#[test]
fn postgres_by_url() {
    let mut postgres = Postgres::temporary().unwrap();
    let server = Server::new(postgres.address.port());
    postgres.create(&["--no-sync"]).unwrap();
    let rules = "host all muster all trust\nhost all all all scram-sha-256\n";
    fs::write(postgres.data().join("pg_hba.conf"), rules).unwrap();
    let tls = "fsync = off\nssl = on\nssl_cert_file = 'HERE/certificate.pem'\nssl_key_file = 'HERE/key.pem'";
    postgres.configure(&server.expand(tls)).unwrap();
    postgres.start().unwrap();
    let client = |program: &str, rest: &str| {
        let arguments = server.expand(&format!("-h 127.0.0.1 -p PORT -U muster {rest}"));
        postgres
            .execute(program, &Vec::from_iter(arguments.split(' ')))
            .unwrap()
    };
    postgres
        .query("CREATE USER reader PASSWORD 's3cret' IN ROLE pg_read_all_data")
        .unwrap();
    for (name, _) in CASES {
        dump(&format!("{name}-postgres"), server.directory.path());
        client("createdb", name);
        client(
            "psql",
            &format!("-v ON_ERROR_STOP=1 -1 -f HERE/{name}-postgres {name}"),
        );
    }
    server.check();
    for ((name, case), option) in CASES
        .into_iter()
        .zip(["--column-inserts", "--rows-per-insert=50"])
    {
        client("pg_dump", &format!("{option} -f HERE/inserts {name}"));
        check(&server.expand("HERE/inserts"), case);
    }

    // The rows in the gaps are committed late. ejabberd's schema has no index of their ids.
    let sql = |statements: &str| {
        fs::write(server.directory.path().join("statements"), statements).unwrap();
        client("psql", "-v ON_ERROR_STOP=1 -f HERE/statements ejabberd");
    };
    let url = server.expand("postgres://reader:s3cret@127.0.0.1:PORT/ejabberd");
    for (index, warnings) in [("", 1), ("CREATE INDEX ON archive (id);", 0)] {
        sql(&format!(
            "{index} CREATE TABLE late AS SELECT * FROM archive WHERE kind = 'chat' AND id % 3 = 0 ORDER BY id LIMIT 20;
             DELETE FROM archive WHERE id IN (SELECT id FROM late)"
        ));
        let (_, first) = read_since(&url, Checkpoints::new());
        sql("INSERT INTO archive SELECT * FROM late; DROP TABLE late");
        let (messages, second) = read_since(&url, first.checkpoints);
        assert_eq!((messages, second.warnings.len()), (20, warnings));
        assert_eq!(read_since(&url, second.checkpoints).0, 0);
    }
}

/// The number of archived messages that these checkpoints do not cover, and the coverage of that read.
fn read_since(url: &str, checkpoints: Checkpoints) -> (usize, Coverage) {
    let source = Source::open(url, &Options::default()).unwrap();
    let records = source
        .read_scope(&Scope::Since(checkpoints), &mut |_| {})
        .unwrap();
    let coverage = records.coverage().clone();
    let messages = records.filter(|it| matches!(it, Ok(Record::Archived(_))));
    (messages.count(), coverage)
}
