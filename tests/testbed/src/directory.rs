//! Two OpenLDAP servers that replicate each other, and have all accounts of a run.

use std::fs;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use muster_dev::child::Process;
use muster_dev::slapd::{self, Ports, Slapd};
use muster_kit::protocol::xml;
use rustix::process::Signal;

use crate::client::{Accounts, scram_keys};

/// The number of servers.
pub const SERVERS: usize = 2;
/// The iterations of the SCRAM keys, the minimum of RFC 7677.
const SCRAM_ROUNDS: u32 = 4096;
/// The timeout of a login. It only detects a hang.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(30);

/// The servers of the directory.
pub struct Directory {
    slapd: Slapd,
    processes: [Option<Process>; SERVERS],
    domain: &'static str,
    password: String,
    /// The names of the users. The first has no session that could be resumed, so an outage
    /// refuses its logins.
    pub users: Vec<String>,
}

impl Directory {
    /// Starts the servers with those of the accounts that belong to this domain.
    pub(super) fn start(
        directory: &Path,
        domain: &'static str,
        accounts: &Accounts,
        numbers: &[usize],
    ) -> anyhow::Result<Self> {
        let numbers = numbers
            .iter()
            .copied()
            .filter(|number| accounts.domain_of(*number) == domain);
        let names = numbers.map(|number| accounts.account(number).name);
        let users: Vec<_> = ["probe".to_owned()].into_iter().chain(names).collect();
        let password = accounts.password.clone();
        let keys = scram_keys(&accounts.password, SCRAM_ROUNDS)?;
        let keys: String = keys
            .split(' ')
            .map(|set| format!("authPassword: {set}\n"))
            .collect();
        let entry = |name: &String| slapd::user(name, name, &password) + &keys;
        let slapd = Slapd::create(
            &directory.join("ldap"),
            Ports::free(SERVERS)?,
            &users.iter().map(entry).collect::<String>(),
        )?;
        let mut started = Self {
            slapd,
            processes: Default::default(),
            domain,
            password,
            users,
        };
        started.heal()?;
        Ok(started)
    }

    /// Adds the directory to the configuration of a node.
    pub(super) fn configure(&self, file: &Path) -> anyhow::Result<()> {
        let table = self.slapd.table() + "scram = [\"SCRAM-SHA-1\", \"SCRAM-SHA-256\"]\n";
        Ok(fs::write(file, fs::read_to_string(file)? + &table)?)
    }

    /// Kills a server.
    pub fn kill(&mut self, server: usize) {
        self.processes[server] = None;
    }

    /// Suspends a server.
    ///
    /// # Errors
    /// The server does not run.
    pub fn pause(&mut self, server: usize) -> anyhow::Result<()> {
        let process = self.processes[server]
            .as_mut()
            .context("slapd does not run")?;
        process.signal(Signal::STOP)
    }

    /// Continues or starts all servers.
    ///
    /// # Errors
    /// A server does not start.
    pub fn heal(&mut self) -> anyhow::Result<()> {
        for (server, process) in self.processes.iter_mut().enumerate() {
            match process {
                Some(process) => process.signal(Signal::CONT)?,
                None => *process = Some(self.slapd.start(server)?),
            }
        }
        Ok(())
    }

    /// Authenticates with the password at a node, and returns `success` or the
    /// condition of the failure.
    ///
    /// # Errors
    /// The node does not answer.
    pub fn authenticate(&self, node: SocketAddr, user: &str) -> anyhow::Result<String> {
        let mut stream = TcpStream::connect(node)?;
        stream.set_read_timeout(Some(ANSWER_TIME_MAX))?;
        let request = xml::header(self.domain) + &xml::auth_plain(user, &self.password);
        stream.write_all(request.as_bytes())?;
        let mut text = String::new();
        let mut buffer = [0; 4096];
        while !text.contains("<success") {
            if let Some((failure, _)) = text.split_once("</failure>") {
                let condition = failure
                    .rsplit('<')
                    .next()
                    .and_then(|tag| tag.split([' ', '/']).next());
                return Ok(condition.unwrap_or_default().to_owned());
            }
            let length = stream.read(&mut buffer)?;
            ensure!(length > 0, "the stream ended after {text}");
            text.push_str(&String::from_utf8_lossy(&buffer[..length]));
        }
        Ok("success".to_owned())
    }
}
