//! A client of Muster's HTTP API.

use std::cell::Cell;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use serde_json::{Value, json};
use ureq::http::{Request, StatusCode};

use super::bench::Bench;
use super::server::Server;

/// Each token can make 200 requests a second, so the requests use this number of tokens in turn.
const TOKENS: usize = 8;
/// The pause before a request is repeated. A shorter one would add to the measured time.
const PAUSE: Duration = Duration::from_millis(100);

/// The API of one server. Successive requests use its nodes in turn.
pub(super) struct Api<'a> {
    bench: &'a Bench<'a>,
    agent: ureq::Agent,
    nodes: Vec<SocketAddr>,
    tokens: Vec<String>,
    requests: Cell<usize>,
}

impl<'a> Api<'a> {
    /// The API of the server that all features share.
    pub(super) fn open(bench: &'a Bench<'a>) -> anyhow::Result<Self> {
        Self::of(bench, &bench.server)
    }

    /// The API of any server. The first call creates its tokens.
    pub(super) fn of(bench: &'a Bench<'a>, server: &Server) -> anyhow::Result<Self> {
        let first = std::fs::read_to_string(server.directory.join("node-0/data/admin-token"))?;
        let mut api = Self {
            bench,
            agent: bench.http(),
            nodes: server.http[..1].to_vec(),
            tokens: vec![first.trim().to_owned()],
            requests: Cell::new(0),
        };

        let file = server.directory.join("bench-tokens");
        if !file.exists() {
            let create = |number| api.create_token(&format!("bench{number}"));
            let tokens: anyhow::Result<Vec<_>> = (0..TOKENS).map(create).collect();
            std::fs::write(&file, tokens?.join("\n"))?;
        }

        let tokens = std::fs::read_to_string(file)?;
        api.tokens = tokens.lines().map(str::to_owned).collect();
        api.nodes.clone_from(&server.http);
        Ok(api)
    }

    /// Creates a token with all scopes, and returns its secret.
    pub(super) fn create_token(&self, name: &str) -> anyhow::Result<String> {
        let token = self.post("/tokens", json!({"name": name, "scopes": ["all"]}))?;
        text(&token, "secret")
    }

    pub(super) fn get(&self, path: &str) -> anyhow::Result<Value> {
        self.call("GET", path, &Value::Null, &[])
    }

    pub(super) fn post(&self, path: &str, body: Value) -> anyhow::Result<Value> {
        self.call("POST", path, &body, &[])
    }

    pub(super) fn put(&self, path: &str, body: Value) -> anyhow::Result<Value> {
        self.call("PUT", path, &body, &[])
    }

    pub(super) fn patch(&self, path: &str, body: Value) -> anyhow::Result<Value> {
        self.call("PATCH", path, &body, &[])
    }

    pub(super) fn delete(&self, path: &str) -> anyhow::Result<()> {
        self.call("DELETE", path, &Value::Null, &[]).map(drop)
    }

    /// Sends a request that must succeed, and returns its answer.
    pub(super) fn call(
        &self,
        method: &str,
        path: &str,
        body: &Value,
        headers: &[(&str, &str)],
    ) -> anyhow::Result<Value> {
        let (status, answer) = self.exchange(method, path, body, headers)?;
        ensure!(status.is_success(), "{method} {path}: {status} {answer}");
        Ok(serde_json::from_str(&answer)?)
    }

    /// Fails if something exists at this path.
    pub(super) fn ensure_absent(&self, path: &str) -> anyhow::Result<()> {
        let (status, _) = self.exchange("GET", path, &Value::Null, &[])?;
        ensure!(status == StatusCode::NOT_FOUND, "GET {path}: {status}");
        Ok(())
    }

    /// Reads all pages of a list, whose entries must number `count`. `path` must have a query.
    pub(super) fn list(&self, path: &str, member: &str, count: usize) -> anyhow::Result<()> {
        let mut page = self.get(path)?;
        let mut found = length(&page, member);

        while let Some(next) = page["next"].as_str() {
            let next: String = next.bytes().map(|byte| format!("%{byte:02X}")).collect();
            page = self.get(&format!("{path}&after={next}"))?;
            found += length(&page, member);
        }

        ensure!(found == count, "{path} has {found} {member}, not {count}");
        Ok(())
    }

    /// Changes settings of the cluster. Null restores the default of a key.
    pub(super) fn configure(&self, changes: Value) -> anyhow::Result<()> {
        let outcome = self.patch("/settings", json!({"changes": changes}))?;
        ensure_length(&outcome, "failed", 0)
    }

    /// Adds a hosted domain.
    pub(super) fn add_domain(&self, name: &str) -> anyhow::Result<()> {
        let domain = json!({"name": name, "quota": {"accounts_max": 1_000_000}});
        ensure_member(&self.post("/domains", domain)?, "state", "active")
    }

    /// Removes hosted domains, and waits until their data is erased.
    pub(super) fn remove_domains(&self, names: &[String]) -> anyhow::Result<()> {
        for name in names {
            self.delete(&format!("/domains/{name}?confirm={name}"))?;
        }
        let is_gone = |name| self.ensure_absent(&format!("/domains/{name}"));
        let wait = |name| await_success(self.bench, || is_gone(name));
        names.iter().try_for_each(wait)
    }

    /// Sends a request, and repeats it while a rate limit refuses it.
    fn exchange(
        &self,
        method: &str,
        path: &str,
        body: &Value,
        headers: &[(&str, &str)],
    ) -> anyhow::Result<(StatusCode, String)> {
        while Instant::now() < self.bench.deadline() {
            let number = self.requests.replace(self.requests.get() + 1);
            let node = self.nodes[number % self.nodes.len()];
            let token = &self.tokens[number % self.tokens.len()];
            let mut request = Request::builder()
                .method(method)
                .uri(format!("http://{node}/api/v1{path}"))
                .header("authorization", format!("Bearer {token}"));
            for (name, value) in headers {
                request = request.header(*name, *value);
            }

            let mut answer = if body.is_null() {
                self.run(request.body(())?)?
            } else {
                let request = request.header("content-type", "application/json");
                self.run(request.body(body.to_string())?)?
            };
            let content = answer.body_mut().read_to_string()?;
            if answer.status() != StatusCode::TOO_MANY_REQUESTS {
                return Ok((answer.status(), content));
            }
            std::thread::sleep(PAUSE);
        }
        bail!("the deadline has passed before {method} {path}")
    }

    fn run(
        &self,
        request: Request<impl ureq::AsSendBody>,
    ) -> Result<ureq::http::Response<ureq::Body>, ureq::Error> {
        let request = self.agent.configure_request(request);
        self.agent.run(request.http_status_as_error(false).build())
    }
}

/// Repeats a check of background work until it succeeds, or until the deadline.
pub(super) fn await_success(
    bench: &Bench<'_>,
    mut check: impl FnMut() -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let time_left = bench.deadline().saturating_duration_since(Instant::now());

    // Each check counts for the server, so the pause is longer than in tests.
    muster_dev::retry(time_left.saturating_sub(2 * PAUSE), || {
        check().inspect_err(|_| std::thread::sleep(PAUSE))
    })
}

/// Repeats an operation that is too short to be timed alone.
pub(super) fn repeat(
    count: usize,
    mut operation: impl FnMut() -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    (0..count).try_for_each(|_| operation())
}

/// Fails unless a member of an answer has this value.
pub(super) fn ensure_member(
    answer: &Value,
    member: &str,
    expected: impl Into<Value>,
) -> anyhow::Result<()> {
    let (found, expected) = (&answer[member], expected.into());
    ensure!(*found == expected, "{member} is {found}, not {expected}");
    Ok(())
}

/// Fails unless a list in an answer has this number of entries.
pub(super) fn ensure_length(answer: &Value, member: &str, count: usize) -> anyhow::Result<()> {
    let found = length(answer, member);
    ensure!(found == count, "{member} has {found} entries, not {count}");
    Ok(())
}

/// A member of an answer that is a text.
pub(super) fn text(answer: &Value, member: &str) -> anyhow::Result<String> {
    let found = answer[member].as_str().map(str::to_owned);
    found.with_context(|| format!("the answer has no {member}"))
}

fn length(answer: &Value, member: &str) -> usize {
    answer[member].as_array().map_or(0, Vec::len)
}
