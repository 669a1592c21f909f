//! Real PostgreSQL servers, started by the test on free loopback ports, and ended with it.

use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use tempfile::TempDir;

/// A PostgreSQL server of this test.
pub(super) struct Server {
    /// Its port on 127.0.0.1.
    pub(super) port: u16,
    folder: TempDir,
}

/// The directory of the programs: Debian keeps them out of the search path.
fn programs() -> PathBuf {
    let versions = fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
    let newest =
        versions.map(|version| version.path().join("bin")).filter(|path| path.join("initdb").is_file()).max();
    newest.unwrap_or_default()
}

fn is_root() -> bool {
    fs::metadata("/proc/self").is_ok_and(|process| process.uid() == 0)
}

/// Runs a program. PostgreSQL refuses to run as root, so root runs it as the user `postgres`.
fn run(program: &str, arguments: &[&str], directory: &Path) {
    let path = programs().join(program);
    let mut command = if is_root() {
        let mut command = Command::new("setpriv");
        command.args(["--reuid=postgres", "--regid=postgres", "--clear-groups", "--"]).arg(path);
        command
    } else {
        Command::new(path)
    };
    let Output { status, stderr, stdout } = command
        .args(arguments)
        .current_dir(directory)
        .output()
        .expect("install PostgreSQL: apt-get install postgresql");
    let said = [stdout, stderr].concat();
    assert!(status.success(), "{program} {arguments:?}: {}", String::from_utf8_lossy(&said));
}

impl Server {
    /// Starts a new server.
    pub(super) fn start() -> Self {
        let server = Self::new();
        let data = server.data();
        run(
            "initdb",
            &["-D", &data, "-U", "muster", "-A", "trust", "--no-sync", "--locale=C", "-E", "UTF8"],
            server.folder.path(),
        );
        let settings = "fsync = off\nmax_connections = 50\nwal_level = replica\nsynchronous_commit = on\n\
            shared_preload_libraries = pg_stat_statements\n";
        server.configure(settings);
        server.resume();
        server
    }

    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        if is_root() {
            let owned = Command::new("chown").arg("postgres").arg(directory.path()).status();
            assert!(
                owned.is_ok_and(|status| status.success()),
                "the package postgresql makes the user postgres"
            );
        }
        let port = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
        Self { port, folder: directory }
    }

    fn data(&self) -> String {
        self.folder.path().join("data").display().to_string()
    }

    fn configure(&self, settings: &str) {
        let path = self.folder.path().join("data/postgresql.auto.conf");
        fs::write(path, settings).unwrap();
    }

    /// Starts the server again on the same port.
    pub(super) fn resume(&self) {
        let options = format!("-p {} -h 127.0.0.1 -k {}", self.port, self.folder.path().display());
        let log = self.folder.path().join("log").display().to_string();
        run("pg_ctl", &["-D", &self.data(), "-w", "-l", &log, "-o", &options, "start"], self.folder.path());
    }

    /// A standby that has every write before the primary acknowledges it.
    pub(super) fn standby(&self) -> Self {
        let standby = Self::new();
        let port = self.port.to_string();
        let arguments =
            ["-D", &standby.data(), "-h", "127.0.0.1", "-p", &port, "-U", "muster", "-R", "-c", "fast"];
        run("pg_basebackup", &arguments, standby.folder.path());
        standby.resume();
        let sql = "ALTER SYSTEM SET synchronous_standby_names = '*'";
        for sql in [sql, "SELECT pg_reload_conf()"] {
            run(
                "psql",
                &["-h", "127.0.0.1", "-p", &port, "-U", "muster", "-d", "postgres", "-c", sql],
                self.folder.path(),
            );
        }
        standby
    }

    /// Makes a standby the primary.
    pub(super) fn promote(&self) {
        run("pg_ctl", &["-D", &self.data(), "-w", "promote"], self.folder.path());
    }

    /// Ends the server at once, as after `kill -9` of all its processes.
    pub(super) fn kill(&mut self) {
        run("pg_ctl", &["-D", &self.data(), "-m", "immediate", "-w", "stop"], self.folder.path());
    }

    /// The content of its log file.
    pub(super) fn log(&self) -> String {
        fs::read_to_string(self.folder.path().join("log")).unwrap()
    }

    /// Its address for `storage.url`.
    pub(super) fn url(&self) -> String {
        format!("postgres://muster@127.0.0.1:{}/postgres", self.port)
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if self.folder.path().join("data/postmaster.pid").is_file() && !std::thread::panicking() {
            self.kill();
        } else if let Ok(pid) = fs::read_to_string(self.folder.path().join("data/postmaster.pid")) {
            let _ = Command::new("kill").args(["-QUIT", pid.lines().next().unwrap_or_default()]).status();
        }
    }
}
