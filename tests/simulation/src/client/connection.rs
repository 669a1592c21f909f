//! A client's connection, and the steps of a login.

use std::net::IpAddr;
use std::time::Duration;

use muster_kit::protocol::xml;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use crate::network::{HostId, Network, OUTSIDE, Port, SHARED_ADDRESSES};
use crate::parser::{Element, Parser};
use crate::pipe::End;

/// The time limit for each step of a login.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(4);
/// The password of every account.
pub const PASSWORD: &str = "wherefore";
/// The one domain.
pub const DOMAIN: &str = "verona.lit";

/// The IP address from which a user usually connects.
pub fn address_of(user: &str) -> IpAddr {
    SHARED_ADDRESSES[user.bytes().map(usize::from).sum::<usize>() % SHARED_ADDRESSES.len()]
}

/// The reason why a connection ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DisconnectReason(pub String);

impl DisconnectReason {
    /// Whether the server has closed its stream without an error.
    pub fn is_clean(&self) -> bool {
        self.0 == "closed"
    }

    fn because(why: impl ToString) -> Self {
        Self(why.to_string())
    }
}

/// A connection.
pub struct Connection {
    end: End,
    parser: Parser,
    /// The time limit for a write or an answer.
    patience: Duration,
}

impl Connection {
    /// A connection on which nothing was sent yet.
    pub fn new(end: End) -> Self {
        Self {
            end,
            parser: Parser::default(),
            patience: ANSWER_TIME_MAX,
        }
    }

    /// Changes the time limit for each write and each answer.
    pub fn set_patience(&mut self, patience: Duration) {
        self.patience = patience;
    }

    /// Connects to a port of a node.
    pub async fn dial(network: &Network, to: HostId, port: Port) -> Result<Self, DisconnectReason> {
        Self::dial_from(SHARED_ADDRESSES[0], network, to, port).await
    }

    /// As [`Self::dial`], from this IP address.
    pub async fn dial_from(
        address: IpAddr,
        network: &Network,
        to: HostId,
        port: Port,
    ) -> Result<Self, DisconnectReason> {
        let dialled = timeout(
            ANSWER_TIME_MAX,
            network.dial_from(address, OUTSIDE, to, port),
        )
        .await;
        dialled
            .map_err(|_| DisconnectReason::because("it does not answer"))?
            .map(Self::new)
            .map_err(DisconnectReason::because)
    }

    /// Expects a new stream after a login.
    pub fn restart(&mut self) {
        self.parser = Parser::default();
    }

    /// Connects to a node and logs in. Returns after the stream features that follow the login.
    pub async fn open(network: &Network, to: HostId, user: &str) -> Result<Self, DisconnectReason> {
        Self::open_from(address_of(user), network, to, user, PASSWORD).await
    }

    /// As [`Self::open`], from this IP address and with this password.
    pub async fn open_from(
        address: IpAddr,
        network: &Network,
        to: HostId,
        user: &str,
        password: &str,
    ) -> Result<Self, DisconnectReason> {
        let mut connection = Self::dial_from(address, network, to, Port::Clients).await?;
        connection.log_in(user, password).await?;
        Ok(connection)
    }

    /// Logs in on a new connection. Returns after the stream features that follow the login.
    pub async fn log_in(&mut self, user: &str, password: &str) -> Result<(), DisconnectReason> {
        self.header().await?;

        self.send(&xml::auth_plain(user, password)).await?;
        self.expect("success").await?;

        self.restart();
        self.header().await
    }

    /// Opens a stream, and reads its features.
    pub async fn header(&mut self) -> Result<(), DisconnectReason> {
        self.send(&[xml::DECLARATION, &xml::header(DOMAIN)].concat())
            .await?;
        self.expect("stream:stream").await?;
        self.expect("stream:features").await.map(drop)
    }

    /// Sends text.
    pub async fn send(&mut self, text: &str) -> Result<(), DisconnectReason> {
        let sent = timeout(self.patience, self.end.write_all(text.as_bytes())).await;
        sent.map_err(|_| DisconnectReason::because("it does not read"))?
            .map_err(DisconnectReason::because)
    }

    /// Waits for the next element.
    pub async fn receive(&mut self) -> Result<Element, DisconnectReason> {
        let mut bytes = [0; 4096];
        loop {
            if let Some(received) = self.parser.next() {
                return match received.name.as_str() {
                    "" => Err(DisconnectReason::because("closed")),
                    "stream:error" => Err(DisconnectReason(received.xml)),
                    _ => Ok(received),
                };
            }
            match self.end.read(&mut bytes).await {
                Ok(0) => return Err(DisconnectReason::because("ended")),
                Ok(read) => self.parser.feed(&bytes[..read]),
                Err(error) => return Err(DisconnectReason::because(error)),
            }
        }
    }

    /// Waits for the next element, with a time limit.
    pub async fn answer(&mut self) -> Result<Element, DisconnectReason> {
        timeout(self.patience, self.receive())
            .await
            .unwrap_or_else(|_| Err(DisconnectReason::because("no answer")))
    }

    /// Waits for the next element, which must have this name.
    pub async fn expect(&mut self, name: &str) -> Result<Element, DisconnectReason> {
        let received = self.answer().await?;
        if received.name == name {
            Ok(received)
        } else {
            Err(DisconnectReason(format!(
                "{name} was expected: {}",
                received.xml
            )))
        }
    }
}
