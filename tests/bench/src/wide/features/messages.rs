//! Chat messages on each transport, to offline users, to components and to another server.
//!
//! All servers archive each message.

use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use muster_kit::protocol::xml;
use muster_testbed::client::{
    Accounts, BlockingClient, ClientId, ClientSettings, Clients, Engine, Load, Loss, Mechanism,
    Purpose, Security, Targets, attribute,
};

use crate::compare::server::RELAY;
use crate::wide::Feature;
use crate::wide::bench::Bench;
use crate::wide::client::Client;
use crate::wide::data::{PASSWORD, User, body, chat};
use crate::wide::server::{DOMAIN, Kind};

/// The messages that are sent together in a burst.
const BURST: usize = 50;

const fn feature(
    name: &'static str,
    run: fn(&mut Bench<'_>, usize) -> anyhow::Result<()>,
) -> Feature {
    Feature {
        name,
        size: 100,
        unit: "messages",
        runs_on: Kind::any,
        run,
    }
}

pub(super) const FEATURES: &[Feature] = &[
    feature("chat", local),
    feature("transport", transports),
    feature("bosh", bosh),
    feature("offline", offline),
    feature("component", component),
    feature("federation", federation),
];

fn online(bench: &Bench<'_>, role: &str) -> anyhow::Result<Client> {
    let mut client = bench.clients(role, 1)?.remove(0);
    client.go_online()?;
    Ok(client)
}

/// Sends `count` messages, `window` at a time, and checks their arrival in order.
pub(super) fn exchange(
    sender: &mut Client,
    receiver: &mut Client,
    count: usize,
    window: usize,
) -> anyhow::Result<()> {
    // A component must name the sender.
    let start = if sender.address.contains('@') {
        "<message".to_owned()
    } else {
        format!("<message from='{}'", sender.address)
    };

    for first in (0..count).step_by(window) {
        let numbers = first..count.min(first + window);
        let messages = numbers.clone().map(|it| chat(&receiver.address, it));
        sender.send(&messages.collect::<String>().replace("<message", &start))?;
        for number in numbers {
            receiver.expect(&body(number))?;
        }
    }
    Ok(())
}

fn time_exchanges(bench: &Bench<'_>, sender: &mut Client, receiver: &mut Client, size: usize) {
    bench.time("one at a time", || exchange(sender, receiver, size, 1));
    bench.time("in bursts", || exchange(sender, receiver, size, BURST));
}

fn local(bench: &mut Bench<'_>, size: usize) -> anyhow::Result<()> {
    let mut sender = online(bench, "sender")?;
    let mut receiver = online(bench, "receiver")?;
    exchange(&mut sender, &mut receiver, 1, 1)?;

    time_exchanges(bench, &mut sender, &mut receiver, size);
    Ok(())
}

fn offline(bench: &mut Bench<'_>, size: usize) -> anyhow::Result<()> {
    let mut sender = online(bench, "sender")?;
    let receiver = bench.address("receiver");
    bench.seed([User::new(&receiver)])?;

    bench.time("store", || {
        (0..size).try_for_each(|number| {
            sender.send(&chat(&receiver, number))?;
            sender.ping()
        })
    });

    bench.time("log in and receive", || {
        let mut client = bench.log_in(&receiver)?;
        client.send("<presence/>")?;
        (0..size).try_for_each(|number| client.expect(&body(number)).map(drop))
    });
    Ok(())
}

fn component(bench: &mut Bench<'_>, size: usize) -> anyhow::Result<()> {
    let (address, secret) = &bench.server.component;
    let mut relay = bench.adopt(BlockingClient::connect_component(*address, RELAY, secret)?);
    let mut user = online(bench, "user")?;
    exchange(&mut relay, &mut user, 1, 1)?;

    bench.time("to it", || exchange(&mut user, &mut relay, size, 1));
    bench.time("from it", || exchange(&mut relay, &mut user, size, 1));
    Ok(())
}

/// Times both servers, which use TLS and dialback.
fn federation(bench: &mut Bench<'_>, size: usize) -> anyhow::Result<()> {
    let remote = bench.server.start_remote()?;
    let domain = remote.subject.kind.remote_domain();
    let address = format!("{}@{domain}", bench.name("receiver"));
    remote.seed(&[User::new(&address)])?;
    let mut receiver = bench.adopt(BlockingClient::log_in(remote.plain[0], &address, PASSWORD)?);
    receiver.go_online()?;
    let mut sender = online(bench, "sender")?;
    exchange(&mut sender, &mut receiver, 1, 1)?;
    bench.calibrate_beside(1)?;

    time_exchanges(bench, &mut sender, &mut receiver, size);
    Ok(())
}

fn transports(bench: &mut Bench<'_>, size: usize) -> anyhow::Result<()> {
    let accounts = Accounts {
        domain: DOMAIN.into(),
        password: PASSWORD.into(),
        resource: "probe".into(),
        first: 2 * size,
        ..Accounts::default()
    };
    bench.seed([0, 1].map(|number| User::new(accounts.bare(number))))?;

    for (name, security, nodes) in [
        ("TLS", Security::Direct, &bench.server.direct),
        ("WebSocket", Security::WebSocket, &bench.server.http),
    ] {
        let settings = ClientSettings {
            accounts: accounts.clone(),
            security,
            mechanism: Mechanism::Plain,
            managed: false,
            resumes: false,
            ack_request_interval: 1,
            purpose: Purpose::Session,
            pipelines: false,
        };
        let mut engine = Engine::new(&Targets::of(nodes), settings, 2)?;
        let mut dialogue = Dialogue::default();
        dialogue.continue_for(1, &mut engine, bench.deadline())?;

        bench.time(name, || {
            dialogue.continue_for(size, &mut engine, bench.deadline())
        });
        engine.close();
    }
    Ok(())
}

/// Two clients that log in, and then send messages in turn.
#[derive(Default)]
struct Dialogue {
    is_opened: bool,
    ready: usize,
    sent: usize,
    received: usize,
    goal: usize,
    deadline: Option<Instant>,
    loss: Option<String>,
}

impl Dialogue {
    fn continue_for(
        &mut self,
        messages: usize,
        engine: &mut Engine,
        deadline: Instant,
    ) -> anyhow::Result<()> {
        self.goal += messages;
        self.deadline = Some(deadline);
        engine.run(self)?;

        if let Some(loss) = &self.loss {
            bail!("{loss}");
        }
        ensure!(self.received == self.goal, "the deadline has passed");
        Ok(())
    }
}

impl Load for Dialogue {
    fn ready(&mut self, _: ClientId, _: &mut Clients) {
        self.ready += 1;
    }

    fn stanza(&mut self, id: ClientId, stanza: &[u8], _: &mut Clients) {
        let is_next = String::from_utf8_lossy(stanza).contains(&body(self.received));
        self.received += usize::from(is_next && id != self.received % 2);
    }

    fn lost(&mut self, _: ClientId, why: &Loss, _: &mut Clients) {
        self.loss = Some(why.to_string());
    }

    fn tick(&mut self, clients: &mut Clients) -> Option<Duration> {
        if self.received == self.goal || self.loss.is_some() {
            return None;
        }

        if !std::mem::replace(&mut self.is_opened, true) {
            clients.open(0);
            clients.open(1);
        }
        if self.ready == 2 && self.sent == self.received {
            let to = clients.settings().accounts.full(1 - self.sent % 2);
            clients.send(self.sent % 2, chat(&to, self.sent).as_bytes());
            self.sent += 1;
        }
        self.deadline?.checked_duration_since(Instant::now())
    }
}

/// A BOSH client and a client on TCP answer each other. The answer ends the held request.
fn bosh(bench: &mut Bench<'_>, size: usize) -> anyhow::Result<()> {
    let mut partner = online(bench, "partner")?;
    let user = User::new(bench.address("user"));
    bench.seed([user.clone()])?;
    let mut session = Bosh::log_in(bench, user.name())?;
    let full = format!("{}/probe", user.address);

    bench.time("one at a time", || {
        let to = partner.address.clone();
        (0..size).step_by(2).try_for_each(|number| {
            std::thread::scope(|scope| {
                let answer = body(number + 1);
                let message = chat(&to, number).replacen(' ', " xmlns='jabber:client' ", 1);
                let session = &mut session;
                let request = scope.spawn(move || session.post("", &message, &answer));
                partner.expect(&body(number))?;
                partner.send(&chat(&full, number + 1))?;
                request.join().ok().context("the request has panicked")?
            })
        })
    });
    session.request("type='terminate'", "").map(drop)
}

/// A session of XEP-0206.
struct Bosh {
    agent: ureq::Agent,
    url: String,
    /// The attribute with the id of the session.
    sid: String,
    rid: u64,
}

impl Bosh {
    /// The empty requests that may follow a request before its answer arrives.
    const POLLS_MAX: usize = 3;

    fn log_in(bench: &Bench<'_>, name: &str) -> anyhow::Result<Self> {
        let mut bosh = Self {
            agent: bench.http(),
            url: format!("http://{DOMAIN}:{}/http-bind", bench.server.http[0].port()),
            sid: String::new(),
            rid: 1000,
        };
        let stream = format!("to='{DOMAIN}' xmlns:xmpp='urn:xmpp:xbosh'");

        let first = format!("{stream} xmpp:version='1.0' ver='1.6' hold='1' wait='10'");
        let answer = bosh.request(&first, "")?;
        let sid = attribute(answer.as_bytes(), "sid").with_context(|| answer.clone())?;
        bosh.sid = format!("sid='{sid}'");
        if !answer.contains("PLAIN") {
            bosh.post("", "", "PLAIN")?;
        }

        let auth = xml::auth_plain(name, PASSWORD);
        let bind = "<iq xmlns='jabber:client' type='set' id='bind'>\
            <bind xmlns='urn:ietf:params:xml:ns:xmpp-bind'><resource>probe</resource></bind></iq>";
        bosh.post("", &auth, "<success")?;
        bosh.post(&format!("{stream} xmpp:restart='true'"), "", "xmpp-bind")?;
        bosh.post("", bind, "/probe</jid>")?;
        Ok(bosh)
    }

    /// Sends a request, and polls until an answer contains `expected`.
    fn post(&mut self, attributes: &str, payload: &str, expected: &str) -> anyhow::Result<()> {
        let mut answer = self.request(attributes, payload)?;
        for _ in 0..Self::POLLS_MAX {
            if !answer.contains(expected) {
                answer = self.request("", "")?;
            }
        }
        ensure!(answer.contains(expected), "no {expected} in {answer}");
        Ok(())
    }

    fn request(&mut self, attributes: &str, payload: &str) -> anyhow::Result<String> {
        self.rid += 1;
        let body = format!(
            "<body xmlns='http://jabber.org/protocol/httpbind' rid='{}' {} {attributes}>{payload}</body>",
            self.rid, self.sid
        );
        let request = self.agent.post(&self.url).content_type("text/xml");
        Ok(request.send(body)?.body_mut().read_to_string()?)
    }
}
