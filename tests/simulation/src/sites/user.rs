//! A client for scripts. It reads and acknowledges stanzas in the background, and keeps them until
//! the script takes them.

use std::cell::{Cell, OnceCell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, sleep, timeout_at};

use crate::client::configuration;
use crate::client::connection::{Connection, DisconnectReason};
use crate::fault::FaultTargets;
use crate::history::History;
use crate::network::HostId;
use crate::note;
use crate::parser::Element;

/// The time limit of [`User::expect`].
const EXPECT_TIME_MAX: Duration = Duration::from_secs(90);
/// The interval at which a silent client sends a space, so that the server keeps its connection.
const KEEPALIVE: Duration = Duration::from_secs(20);
/// The history has this much of each stanza.
const NOTED_CHARS_MAX: usize = 1_000;

/// A connected client. It does not resume its session. Dropping it ends its stream.
pub struct User {
    /// Its full address.
    pub address: String,
    output: mpsc::UnboundedSender<String>,
    input: Rc<Input>,
    requests: Cell<u32>,
}

/// Everything that a client has received.
#[derive(Default)]
struct Input {
    elements: RefCell<Vec<Element>>,
    acknowledged: Cell<u32>,
    end: RefCell<Option<String>>,
    changed: Notify,
    /// The time that the client needs for each stanza.
    read_pause: Cell<Duration>,
    responder: OnceCell<Responder>,
}

/// Returns the XML with which a client answers an element.
type Responder = Box<dyn Fn(&Element) -> Option<String>>;

impl User {
    pub(crate) async fn connect(
        site: &FaultTargets,
        place: HostId,
        name: &str,
        resource: &str,
    ) -> Result<Self, DisconnectReason> {
        Self::connect_with(
            site,
            place,
            name,
            resource,
            "<enable xmlns='urn:xmpp:sm:3'/>",
        )
        .await
    }

    /// As `connect`, with the element that enables stream management.
    pub(crate) async fn connect_with(
        site: &FaultTargets,
        place: HostId,
        name: &str,
        resource: &str,
        enable: &str,
    ) -> Result<Self, DisconnectReason> {
        let mut connection = Connection::open(&site.network, place, name).await?;
        let bind = format!(
            "<bind xmlns='urn:ietf:params:xml:ns:xmpp-bind'><resource>{resource}</resource></bind>"
        );
        connection
            .send(&format!("<iq type='set' id='b'>{bind}</iq>"))
            .await?;
        connection.expect("iq").await?;
        connection.send(enable).await?;
        connection.expect("enabled").await?;
        let (output, queue) = mpsc::unbounded_channel();
        let input = Rc::new(Input::default());
        let shared = input.clone();
        let history = site.history.clone();
        let label = format!("{name}/{resource}");
        tokio::task::spawn_local(async move {
            let result = exchange(connection, queue, &shared, &history, &label).await;
            shared.end.replace(result.err().map(|reason| reason.0));
            shared.changed.notify_waiters();
        });
        Ok(Self {
            address: format!("{}/{resource}", super::account(name)),
            output,
            input,
            requests: Cell::new(0),
        })
    }

    /// Sends XML. Nothing happens if the connection has ended.
    pub fn send(&self, xml: &str) {
        let _ = self.output.send(xml.to_owned());
    }

    /// Sends a chat message. Its body is also its id.
    pub fn chat(&self, to: &str, body: &str) {
        self.send(&format!(
            "<message to='{to}' type='chat' id='{body}'><body>{body}</body></message>"
        ));
    }

    /// Sends a message to a room. Its body is also its id.
    pub fn say(&self, room: &str, body: &str) {
        self.send(&format!(
            "<message to='{room}' type='groupchat' id='{body}'><body>{body}</body></message>"
        ));
    }

    /// Sends a request of the type `get` or `set`, and returns the result or the error. An
    /// empty `to` is left out.
    pub async fn ask(&self, kind: &str, to: &str, payload: &str) -> Element {
        let id = format!(
            "request-{}-",
            self.requests.replace(self.requests.get() + 1)
        );
        let to = if to.is_empty() {
            String::new()
        } else {
            format!(" to='{to}'")
        };
        self.send(&format!("<iq type='{kind}' id='{id}'{to}>{payload}</iq>"));
        self.expect(&id).await
    }

    /// Enters a room, and makes a new room persistent. Returns the client's own presence in the
    /// room, or the error.
    pub async fn enter(&self, room: &str, nick: &str) -> Element {
        let occupant = format!("{room}/{nick}");
        self.send(&format!(
            "<presence to='{occupant}'><x xmlns='http://jabber.org/protocol/muc'/></presence>"
        ));
        let own = self
            .expect_all(&["<presence", &format!("from='{occupant}'")])
            .await;
        if own.has("code='201'") {
            self.ask("set", room, &configuration(true)).await;
        }
        own
    }

    /// Subscribes both clients to the presence of each other.
    pub async fn befriend(&self, other: &User) {
        for (asker, asked) in [(self, other), (other, self)] {
            asker.send(&format!(
                "<presence to='{}' type='subscribe'/>",
                asked.bare()
            ));
            asked.expect_all(&["type='subscribe'", asker.bare()]).await;
            asked.send(&format!(
                "<presence to='{}' type='subscribed'/>",
                asker.bare()
            ));
            asker
                .expect_all(&["<presence", &format!("from='{}'", asked.address)])
                .await;
        }
    }

    /// The address of its account.
    pub fn bare(&self) -> &str {
        self.address.split('/').next().unwrap_or_default()
    }

    /// Takes the first element that contains this text. Other elements stay.
    ///
    /// # Panics
    /// No such element arrives in 90 seconds.
    pub async fn expect(&self, text: &str) -> Element {
        self.expect_all(&[text]).await
    }

    /// As [`User::expect`], for an element that contains all these texts.
    pub async fn expect_all(&self, texts: &[&str]) -> Element {
        self.within(EXPECT_TIME_MAX, texts)
            .await
            .unwrap_or_else(|| {
                let others: Vec<String> =
                    self.take().into_iter().map(|element| element.xml).collect();
                panic!(
                    "{} does not receive {texts:?}; end: {:?}; received: {others:#?}",
                    self.address,
                    self.end()
                )
            })
    }

    /// Takes the first element that contains all these texts, if it arrives in time.
    pub async fn within(&self, time_max: Duration, texts: &[&str]) -> Option<Element> {
        let end = Instant::now() + time_max;
        loop {
            let is_wanted = |element: &Element| texts.iter().all(|text| element.has(text));
            let position = self.input.elements.borrow().iter().position(is_wanted);
            match position {
                Some(position) => return Some(self.input.elements.borrow_mut().remove(position)),
                None if self.end().is_some() => return None,
                None => timeout_at(end, self.input.changed.notified()).await.ok()?,
            }
        }
    }

    /// Makes the client wait for this time after each stanza that it reads.
    pub fn set_read_pause(&self, pause: Duration) {
        self.input.read_pause.set(pause);
    }

    /// Makes the client answer elements in the background.
    pub(crate) fn set_responder(&self, responder: impl Fn(&Element) -> Option<String> + 'static) {
        assert!(
            self.input.responder.set(Box::new(responder)).is_ok(),
            "a client has one responder"
        );
    }

    /// Takes all elements that have arrived.
    pub fn take(&self) -> Vec<Element> {
        self.input.elements.take()
    }

    /// Asks for an acknowledgement. Returns the number of stanzas that the server has acknowledged
    /// half a second later.
    pub async fn acknowledged(&self) -> u32 {
        self.send("<r xmlns='urn:xmpp:sm:3'/>");
        sleep(Duration::from_millis(500)).await;
        self.input.acknowledged.get()
    }

    /// The reason why the connection has ended. `None`: it is open.
    pub fn end(&self) -> Option<String> {
        self.input.end.borrow().clone()
    }
}

/// Writes and reads until the connection ends or the [`User`] is dropped.
async fn exchange(
    mut connection: Connection,
    mut queue: mpsc::UnboundedReceiver<String>,
    input: &Input,
    history: &History,
    label: &str,
) -> Result<(), DisconnectReason> {
    let mut stanzas = 0_u32;
    loop {
        let element = tokio::select! {
            biased;
            element = connection.receive() => element?,
            xml = queue.recv() => {
                let Some(xml) = xml else { return connection.send("</stream:stream>").await };
                note!(history, "{label} sends {xml:.NOTED_CHARS_MAX$}");
                connection.send(&xml).await?;
                continue;
            }
            () = sleep(KEEPALIVE) => {
                connection.send(" ").await?;
                continue;
            }
        };
        stanzas += u32::from(element.is_stanza());
        match element.name.as_str() {
            "r" => {
                connection
                    .send(&format!("<a xmlns='urn:xmpp:sm:3' h='{stanzas}'/>"))
                    .await?
            }
            "a" => input.acknowledged.set(
                element
                    .attr("h")
                    .and_then(|h| h.parse().ok())
                    .unwrap_or_default(),
            ),
            _ => {
                note!(
                    history,
                    "{label} receives {:.NOTED_CHARS_MAX$}",
                    element.xml
                );
                if let Some(answer) = input.responder.get().and_then(|respond| respond(&element)) {
                    connection.send(&answer).await?;
                }
                input.elements.borrow_mut().push(element);
                input.changed.notify_waiters();
                if !input.read_pause.get().is_zero() {
                    sleep(input.read_pause.get()).await;
                }
            }
        }
    }
}
