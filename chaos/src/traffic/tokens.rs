//! Clients that log in with tokens (XEP-0484) at all nodes in turn, and revoke them. They run on
//! their own thread, with one short connection for each login.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use muster_kit::protocol::{sasl, xml};
use muster_testbed::client::{ClientId, attribute};

use super::{Size, Traffic};
use crate::driver::TrafficContext;
use crate::history::{History, Placement, SharedHistory, TokenLogins, Violation};
use crate::invariants::{STATE_KEPT, TOKENS};

/// Logins with one token before it is revoked.
const USES: u32 = 6;
const PAUSE: Duration = Duration::from_millis(150);
const CONNECT_MAX: Duration = Duration::from_millis(500);
const ANSWER_MAX: Duration = Duration::from_secs(4);
/// The timeout of a login that is not repeated. It only detects a hang.
const SINGLE_ANSWER_MAX: Duration = Duration::from_secs(45);
const MECHANISM: &str = "HT-SHA-256-NONE";

/// The result of a login.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Outcome {
    /// The server accepted it, and perhaps gave a token.
    Accepted(Option<String>),
    /// The server says that the token is not valid.
    Refused,
    /// No answer came, or the server could not check the token.
    Unknown,
}

/// The traffic: it only starts and ends the thread.
struct Tokens {
    first: ClientId,
    /// With sites, a second account keeps one token for the whole run.
    count: usize,
    thread: Option<JoinHandle<TokenLogins>>,
    ends: Arc<AtomicBool>,
    result: TokenLogins,
}

pub(super) fn make(first: ClientId, size: &Size) -> Box<dyn Traffic> {
    let count = size.sites.min(2);
    Box::new(Tokens {
        first,
        count,
        thread: None,
        ends: Arc::default(),
        result: TokenLogins::default(),
    })
}

/// One client at a time, with its token.
#[derive(Clone)]
pub(crate) struct TokenClient {
    nodes: Vec<SocketAddr>,
    /// The node of the next login.
    node: usize,
    domain: String,
    user: String,
    password: String,
    /// The number of the client; each token belongs to another one.
    client: u32,
    shared_history: SharedHistory,
    result: TokenLogins,
    answer_time_max: Duration,
}

impl TokenClient {
    /// A client for single logins at one node. It records nothing in the history of the run.
    pub(crate) fn new(node: SocketAddr, account: &str, password: &str) -> Self {
        let (user, domain) = account.split_once('@').unwrap_or_default();
        Self {
            nodes: vec![node],
            node: 0,
            domain: domain.to_owned(),
            user: user.to_owned(),
            password: password.to_owned(),
            client: 0,
            shared_history: SharedHistory::default(),
            result: TokenLogins::default(),
            answer_time_max: SINGLE_ANSWER_MAX,
        }
    }

    /// Whether a login with this token succeeds.
    pub(crate) fn is_accepted(&mut self, token: &str) -> bool {
        matches!(
            self.log_in(Some(token), "<fast xmlns='urn:xmpp:fast:0'/>"),
            Outcome::Accepted(_)
        )
    }

    /// Logs in with the password, and returns a new token.
    pub(crate) fn request_token(&mut self) -> Option<String> {
        match self.log_in(
            None,
            &format!("<request-token xmlns='urn:xmpp:fast:0' mechanism='{MECHANISM}'/>"),
        ) {
            Outcome::Accepted(token) => token,
            Outcome::Refused | Outcome::Unknown => None,
        }
    }

    /// Uses a token that is never revoked, or gets it first.
    fn use_lasting_token(&mut self, token: &mut Option<String>) {
        if token.is_none() {
            *token = self.request_token();
        } else if self.log_in(token.as_deref(), "<fast xmlns='urn:xmpp:fast:0'/>")
            == Outcome::Refused
        {
            *token = None;
            let what = format!("the token of {} is no longer valid", self.user);
            let violation = Violation {
                at: self.shared_history.now(),
                invariant: STATE_KEPT,
                what,
            };
            self.shared_history.write().violations.push(violation);
        }
    }

    /// Gets a token, uses it and revokes it.
    fn use_one_token(&mut self, ends: &AtomicBool) {
        self.client += 1;
        let Some(token) = self.request_token() else {
            return;
        };
        for _ in 0..USES {
            if ends.load(Ordering::Relaxed) || self.shared_history.write().is_paused() {
                return;
            }
            std::thread::sleep(PAUSE);
            match self.log_in(Some(&token), "<fast xmlns='urn:xmpp:fast:0'/>") {
                Outcome::Accepted(_) => self.result.accepted += 1,
                Outcome::Refused => return self.record_violation("refused a valid token"),
                Outcome::Unknown => {}
            }
        }
        // Without an answer the token may be valid or not.
        let Outcome::Accepted(_) = self.log_in(
            Some(&token),
            "<fast xmlns='urn:xmpp:fast:0' invalidate='true'/>",
        ) else {
            return;
        };
        for _ in 0..self.nodes.len() {
            if ends.load(Ordering::Relaxed) && self.result.refused > 0 {
                return;
            }
            match self.log_in(Some(&token), "<fast xmlns='urn:xmpp:fast:0'/>") {
                Outcome::Accepted(_) => self.record_violation("accepted a token that was ended"),
                Outcome::Refused => self.result.refused += 1,
                Outcome::Unknown => {}
            }
        }
    }

    fn record_violation(&self, what: &str) {
        let node = (self.node + self.nodes.len() - 1) % self.nodes.len();
        let node = self.shared_history.write().node_name(node);
        let what = format!("{node} {what} of client {}", self.client);
        let violation = Violation {
            at: self.shared_history.now(),
            invariant: TOKENS,
            what,
        };
        self.shared_history.write().violations.push(violation);
    }

    /// Logs in at the next node that takes connections, with a token or the password.
    fn log_in(&mut self, token: Option<&str>, extension: &str) -> Outcome {
        for _ in 0..self.nodes.len() {
            let address = self.nodes[self.node];
            self.node = (self.node + 1) % self.nodes.len();
            if let Ok(stream) = TcpStream::connect_timeout(&address, CONNECT_MAX) {
                return self
                    .authenticate(stream, token, extension)
                    .unwrap_or(Outcome::Unknown);
            }
        }
        Outcome::Unknown
    }

    fn authenticate(
        &self,
        mut stream: TcpStream,
        token: Option<&str>,
        extension: &str,
    ) -> anyhow::Result<Outcome> {
        stream.set_read_timeout(Some(self.answer_time_max))?;
        let (mechanism, initial) = match token {
            None => (
                "PLAIN",
                sasl::plain(&self.user, &self.password).into_bytes(),
            ),
            Some(token) => (MECHANISM, sasl::hashed_token(&self.user, token)?),
        };
        let inline = format!("<user-agent id='tokens-{}'/>{extension}", self.client);
        let header = xml::header(&self.domain);
        let request = xml::authenticate(mechanism, &initial, &inline);
        write!(stream, "{}{header}{request}", xml::DECLARATION)?;
        let mut text = String::new();
        let mut buffer = [0; 4096];
        loop {
            let length = stream.read(&mut buffer)?;
            text.push_str(std::str::from_utf8(&buffer[..length])?);
            if let Some(outcome) = outcome(&text) {
                return Ok(outcome);
            }
            if length == 0 {
                return Ok(Outcome::Unknown);
            }
        }
    }
}

/// The outcome, from the server's output so far. `None`: the server has not answered yet.
fn outcome(heard: &str) -> Option<Outcome> {
    if let Some((success, _)) = heard.split_once("</success>") {
        let token = success
            .split_once("<token")
            .and_then(|(_, rest)| attribute(format!("<token{rest}").as_bytes(), "token"));
        return Some(Outcome::Accepted(token));
    }
    let (failure, _) = heard.split_once("</failure>")?;
    let is_refused =
        failure.contains("<not-authorized") || failure.contains("<credentials-expired");
    Some(if is_refused {
        Outcome::Refused
    } else {
        Outcome::Unknown
    })
}

impl Traffic for Tokens {
    fn clients(&self) -> usize {
        self.count
    }

    fn placement(&self, index: usize, sites: usize) -> Placement {
        if index == 0 {
            Placement::at(0)
        } else {
            Placement::at(sites - 1).movable()
        }
    }

    fn bound(&mut self, _: ClientId, _: &mut TrafficContext<'_>) {}

    fn tick(&mut self, context: &mut TrafficContext<'_>) {
        if self.thread.is_some() || !context.composing {
            return;
        }
        let accounts = &context.clients.settings().accounts;
        let mut holder = TokenClient {
            nodes: context.clients.addresses().to_vec(),
            node: 0,
            domain: accounts.domain.clone(),
            user: accounts.account(self.first).name,
            password: accounts.password.clone(),
            client: 0,
            shared_history: context.shared_history.clone(),
            result: TokenLogins::default(),
            answer_time_max: ANSWER_MAX,
        };
        let user = accounts.account(self.first + 1).name;
        let mut lasting = (self.count > 1).then(|| {
            (
                TokenClient {
                    user,
                    ..holder.clone()
                },
                None,
            )
        });
        let ends = self.ends.clone();
        let live = move || {
            while !ends.load(Ordering::Relaxed) {
                if !holder.shared_history.write().is_paused() {
                    for (client, token) in lasting.iter_mut() {
                        client.use_lasting_token(token);
                    }
                    holder.use_one_token(&ends);
                }
                std::thread::sleep(PAUSE);
            }
            holder.result
        };
        self.thread = std::thread::Builder::new()
            .name("tokens".into())
            .spawn(live)
            .ok();
    }

    fn query_final_state(&mut self, _: &mut TrafficContext<'_>) {
        self.ends.store(true, Ordering::Relaxed);
        if let Some(Ok(result)) = self.thread.take().map(JoinHandle::join) {
            self.result = result;
        }
    }

    fn conclude(&self, history: &mut History) {
        history.final_state.tokens = Some(self.result);
    }
}

impl Drop for Tokens {
    fn drop(&mut self) {
        self.ends.store(true, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_are_told_apart() {
        let success = "<success xmlns='urn:xmpp:sasl:2'><authorization-identifier>a@b</authorization-identifier>";
        assert_eq!(outcome(success), None);
        assert_eq!(
            outcome(&format!("{success}</success>")),
            Some(Outcome::Accepted(None))
        );
        let token =
            format!("{success}<token xmlns='urn:xmpp:fast:0' expiry='x' token='abc'/></success>");
        assert_eq!(outcome(&token), Some(Outcome::Accepted(Some("abc".into()))));
        let failure = |what: &str| {
            outcome(&format!(
                "<failure xmlns='urn:xmpp:sasl:2'><{what} xmlns='x'/></failure>"
            ))
        };
        assert_eq!(failure("not-authorized"), Some(Outcome::Refused));
        assert_eq!(failure("temporary-auth-failure"), Some(Outcome::Unknown));
    }
}
