//! Three processes share one SQLite file. One is killed, and its clients resume at the others.

use std::net::SocketAddr;
use std::ops::Range;
use std::process::Command;

use muster_config::{Config, Kind};
use muster_dev::child::Process;
use muster_kit::client::Client;
use muster_kit::{eventually, free_address, poll_until};
use muster_proto::ns::{BIND, SM};
use serde_json::{Value, json};

use super::diagnostics::{Cluster, PASSWORD};
use crate::http_client;

/// With so many users, each node owns some of the accounts.
const USERS: usize = 12;
/// The number of messages that each user sends before the kill, and again after it.
const MESSAGES: usize = 5;

pub(super) struct Server {
    pub(super) process: Process,
    config: Config,
    _directory: tempfile::TempDir,
}

impl Server {
    /// Starts a node of the cluster, and waits until it is ready.
    pub(super) fn start(cluster: &Cluster, number: usize) -> Self {
        Self::start_with(cluster, number, "")
    }

    /// The same with further sections in its configuration.
    pub(super) fn start_with(cluster: &Cluster, number: usize, more: &str) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("muster.toml");
        let log = directory.path().join("log");
        let http = free_address();
        let (sections, environment) = cluster.settings(number, more);
        let text = format!(
            "[node]\ndata = 'data'\n[[listener]]\nkind = 'http'\naddress = '{http}'\n{sections}"
        );
        std::fs::write(&file, &text).unwrap();
        let config = Config::parse(&file, &text, &environment).unwrap();

        let mut command = Command::new(env!("CARGO_BIN_EXE_muster"));
        command
            .args(["serve", "--config"])
            .arg(&file)
            .envs(environment);
        let process = Process::start(command, &log).unwrap();

        eventually(|| {
            let response = http_client()
                .get(format!("http://{http}/ready"))
                .call()
                .ok();
            response
                .filter(|it| it.status() == 200)
                .ok_or_else(|| std::fs::read_to_string(&log).unwrap())
        });
        Self {
            process,
            config,
            _directory: directory,
        }
    }

    fn address(&self, kind: Kind) -> SocketAddr {
        self.config
            .listeners
            .iter()
            .find(|listener| listener.kind == kind)
            .unwrap()
            .address
    }

    pub(super) fn call(&self, method: &str, path: &str, body: &str) -> Value {
        let token = std::fs::read_to_string(self.config.admin_token_file()).unwrap();
        let request = ureq::http::Request::builder()
            .method(method)
            .uri(format!("http://{}/api/v1{path}", self.address(Kind::Http)))
            .header("authorization", format!("Bearer {token}"))
            .header("content-type", "application/json");
        http_client()
            .run(request.body(body).unwrap())
            .unwrap()
            .body_mut()
            .read_json()
            .unwrap()
    }

    /// Waits until this number of nodes is up, and no slot moves.
    pub(super) fn wait_for_nodes(&self, count: usize) {
        let is_reached = |status: &Value| {
            let nodes = status["nodes"].as_array().into_iter().flatten();
            nodes.filter(|node| node["state"] == "up").count() == count
                && status["slots_moving"] == 0
        };
        poll_until("the nodes", || self.call("GET", "/cluster", ""), is_reached);
    }

    pub(super) fn log_in(&self, user: usize) -> Client {
        let mut client = Client::connect(self.address(Kind::Client));
        client.authenticate(&format!("user{user}"), "capulet.lit", PASSWORD);
        client
    }

    /// Creates an account, and starts a session with stream management. Returns the id that
    /// resumes the session.
    fn start_session(&self, user: usize) -> (Client, String) {
        let account = json!({ "jid": format!("user{user}@capulet.lit"), "password": PASSWORD });
        self.call("POST", "/accounts", &account.to_string());

        let mut client = self.log_in(user);
        client.request(
            "",
            &format!("<bind xmlns='{BIND}'><resource>phone</resource></bind>"),
        );
        client.say(&format!("<enable xmlns='{SM}' resume='true'/>"));
        client.until("<enabled");
        client.until(" id='");
        let id = client.until("'");
        (client, id)
    }
}

/// Sends numbered messages to the next user.
fn send(client: &mut Client, user: usize, numbers: Range<usize>) {
    let to = format!("user{}@capulet.lit/phone", (user + 1) % USERS);
    for number in numbers {
        client.say(&format!(
            "<message to='{to}' type='chat'><body>{number}</body></message>"
        ));
    }
}

#[test]
fn each_acknowledged_message_arrives_once_after_a_process_is_killed() {
    let cluster = Cluster::new();
    let survivors = [0, 1].map(|number| Server::start(&cluster, number));
    let mut victim = Server::start(&cluster, 2);
    victim.wait_for_nodes(3);

    // The server acknowledges all messages, and their recipients acknowledge none.
    let mut sessions: Vec<_> = (0..USERS).map(|user| victim.start_session(user)).collect();
    let all_handled = format!("h='{MESSAGES}'");
    for (user, (client, _)) in sessions.iter_mut().enumerate() {
        send(client, user, 0..MESSAGES);
        client.ask(&format!("<r xmlns='{SM}'/>"), &[&all_handled]);
    }

    victim.process.kill().unwrap();
    for survivor in &survivors {
        survivor.wait_for_nodes(2);
    }

    let mut clients = Vec::new();
    for (user, (_, id)) in sessions.iter().enumerate() {
        let mut client = survivors[user % 2].log_in(user);
        client.say(&format!("<resume xmlns='{SM}' previd='{id}' h='0'/>"));
        let answer = client.until(">");
        assert!(
            answer.contains("<resumed") && answer.contains(&all_handled),
            "user {user}: {answer}"
        );
        send(&mut client, user, MESSAGES..2 * MESSAGES);
        clients.push(client);
    }

    for (user, client) in clients.iter_mut().enumerate() {
        for number in 0..2 * MESSAGES {
            client.until("<body>");
            assert_eq!(
                client.until("</body>"),
                number.to_string(),
                "user {user} gets each message once, in order"
            );
        }
    }
}
