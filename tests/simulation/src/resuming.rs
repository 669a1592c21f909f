//! A proxy that gives a blocking client stream management (XEP-0198), so that the client does not
//! notice the loss of its node.
//!
//! The proxy is a task of the simulation. So it also resumes while its client waits at
//! another connection.

use muster_kit::protocol::{Unacked, xml};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender};

use crate::network::{HostId, Network, OUTSIDE, Port};
use crate::parser::{Element, Parser};
use crate::pipe::End;

/// The number of writes before a binding: a stream header, a login with PLAIN, and another header.
pub const LOGIN_WRITES: usize = 3;
const CLOSE: &str = "</stream:stream>";

/// One client with its present connection.
pub(crate) struct ResumingProxy {
    end: End,
    parser: Parser,
    client: UnboundedSender<Vec<u8>>,
    login: Vec<String>,
    id: String,
    received: u32,
    unacked: Unacked<String>,
    is_closing: bool,
}

impl ResumingProxy {
    /// A proxy that passes the output of the server to `client`.
    pub(crate) fn new(end: End, client: UnboundedSender<Vec<u8>>) -> Self {
        let (parser, login, id, unacked) = Default::default();
        Self {
            end,
            parser,
            client,
            login,
            id,
            received: 0,
            unacked,
            is_closing: false,
        }
    }

    /// Passes on the writes of the client until the stream ends. A lost connection continues at
    /// the node `fallback`.
    pub(crate) async fn run(
        mut self,
        mut writes: UnboundedReceiver<String>,
        network: Network,
        fallback: HostId,
    ) -> Option<()> {
        self.begin(&mut writes).await?;
        loop {
            tokio::select! {
                biased;
                element = self.next() => match element {
                    Some(element) if !element.has("<system-shutdown") => self.receive(element).await?,
                    _ => self.resume(network.dial(OUTSIDE, fallback, Port::Clients).await.ok()?).await?,
                },
                // A client without stream management ends its session when it hangs up.
                text = writes.recv(), if !self.is_closing => self.send(text.as_deref().unwrap_or(CLOSE)).await,
            }
        }
    }

    /// Passes on the login and the binding, and enables stream management.
    async fn begin(&mut self, writes: &mut UnboundedReceiver<String>) -> Option<()> {
        for _ in 0..LOGIN_WRITES {
            let text = writes.recv().await?;
            let answer = self.exchange(&text).await?;
            self.login.push(text);
            self.pass_on(answer);
        }
        let bound = self.exchange(&writes.recv().await?).await?;
        self.write(xml::ENABLE_RESUMPTION).await;
        let enabled = self.next().await?;
        self.id = enabled
            .attr("id")
            .expect("a bound client can enable stream management")
            .to_owned();
        self.pass_on(bound);
        Some(())
    }

    async fn resume(&mut self, end: End) -> Option<()> {
        (self.end, self.parser) = (end, Parser::default());
        for text in self.login.clone() {
            self.exchange(&text).await?;
        }
        self.write(&xml::resume(&self.id, self.received)).await;
        let resumed = self.next().await.filter(|answer| answer.name == "resumed");
        let Some(handled) = resumed.and_then(|it| it.attr("h")?.parse::<u32>().ok()) else {
            // The server may have handled the end of the stream.
            self.pass_on(if self.is_closing {
                CLOSE.into()
            } else {
                String::new()
            });
            return None;
        };
        if let Err(wrong) = self.unacked.acknowledge(handled) {
            panic!("{wrong}");
        }
        let text: String = self
            .unacked
            .iter()
            .map(String::as_str)
            .chain(self.is_closing.then_some(CLOSE))
            .collect();
        self.write(&text).await;
        Some(())
    }

    /// Sends a step of a login, and returns the answer.
    async fn exchange(&mut self, text: &str) -> Option<String> {
        self.write(text).await;
        let first = self.next().await?;
        Some(if first.name == "stream:stream" {
            first.xml + &self.next().await?.xml
        } else {
            first.xml
        })
    }

    /// Sends whole elements of the client.
    async fn send(&mut self, text: &str) {
        let mut parser = Parser::default();
        parser.feed(format!("<stream:stream>{text}").as_bytes());
        self.unacked.extend(
            std::iter::from_fn(|| parser.next())
                .filter(Element::is_stanza)
                .map(|it| it.xml),
        );
        self.is_closing = text == CLOSE;
        self.write(text).await;
    }

    /// Handles an element of the server. `None`: the stream has ended.
    async fn receive(&mut self, element: Element) -> Option<()> {
        self.received += u32::from(element.is_stanza());
        if (element.is_stanza() || element.name == "r") && !self.is_closing {
            self.write(&xml::ack(self.received)).await;
        }
        let is_end = element.xml == CLOSE;
        if !matches!(element.name.as_str(), "r" | "a") {
            self.pass_on(element.xml);
        }
        (!is_end).then_some(())
    }

    /// The client may have hung up.
    fn pass_on(&self, text: String) {
        drop(self.client.send(text.into_bytes()));
    }

    /// The next read shows a failure.
    async fn write(&mut self, text: &str) {
        drop(self.end.write_all(text.as_bytes()).await);
    }

    /// `None`: the connection is lost.
    async fn next(&mut self) -> Option<Element> {
        let mut bytes = [0; 4096];
        loop {
            if let Some(element) = self.parser.next() {
                return Some(element);
            }
            let count = self
                .end
                .read(&mut bytes)
                .await
                .ok()
                .filter(|count| *count > 0)?;
            self.parser.feed(&bytes[..count]);
        }
    }
}
