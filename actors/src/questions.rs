//! Questions for operators: this node asks other nodes, accounts and rooms, and waits for the answer.
//!
//! Accounts and rooms get the question as a stanza from an address of the server itself, so it is routed like any other
//! request. The resource of that address contains the node and the number of the question.

use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};
use std::time::Duration;

use jid::{BareJid, Jid};
use muster_cluster::map::HashMap;
use muster_cluster::{hash64, simulation};
use muster_proto::session::Order;
use muster_proto::stanza::Stanza;
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, oneshot};

use crate::context::NodeContext;
use crate::replication::completion::{Completion, DeliveryContext, IdempotencyKey};
use crate::system::System;
use crate::transport::message::NodeMessage;

/// The time limit for an answer.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(10);
/// The number of waiting questions from other nodes. Later ones get no answer.
const WAITING_MAX: usize = 64;
/// The beginning of the resources to which answers are sent.
const RESOURCE: &str = "muster-";
/// A question that a node answers when its threads have run their queued work. Links keep the order, so the answer confirms
/// that all earlier messages have arrived.
pub const BARRIER: &str = "barrier";

/// A question between nodes, or its answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Numbered {
    /// The number that the asking node gave the question.
    pub number: u64,
    /// The text.
    pub text: Box<str>,
}

/// The reason why a question has no answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AskError {
    /// The node cannot be reached, or runs a version that does not know questions.
    #[error("the node cannot be reached now, or runs an older version")]
    Unreachable,
    /// No answer came in time.
    #[error("no answer came in time; please try again")]
    Late,
}

/// A question of another node.
pub struct Question {
    /// The text.
    pub text: Box<str>,
    number: u64,
    from: u64,
    context: Weak<NodeContext>,
}

impl Question {
    /// Sends the answer. If it cannot be sent, the asking node reports a timeout.
    pub fn answer(self, text: impl Into<Box<str>>) {
        let Some(context) = self.context.upgrade() else { return };
        context.answer(self.from, Numbered { number: self.number, text: text.into() });
    }
}

/// The open questions of this node, and the receiver of questions from other nodes.
#[derive(Default)]
pub struct Questions {
    open: Mutex<HashMap<u64, oneshot::Sender<Box<str>>>>,
    asked: OnceLock<mpsc::Sender<Question>>,
}

/// An open question. It is removed when dropped.
struct Open<'a> {
    questions: &'a Questions,
    number: u64,
    answer: oneshot::Receiver<Box<str>>,
}

impl Drop for Open<'_> {
    fn drop(&mut self) {
        self.questions.open().remove(&self.number);
    }
}

impl Questions {
    fn open(&self) -> MutexGuard<'_, HashMap<u64, oneshot::Sender<Box<str>>>> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn begin(&self) -> Open<'_> {
        // The number is unpredictable, so that no client can forge the answer.
        let number = simulation::random();
        let (sender, answer) = oneshot::channel();
        self.open().insert(number, sender);
        Open { questions: self, number, answer }
    }

    fn answered(&self, answer: Numbered) {
        if let Some(waiting) = self.open().remove(&answer.number) {
            // The asking task may have ended.
            let _ = waiting.send(answer.text);
        }
    }
}

/// The node and the number of the question in this address.
fn asked_from(jid: &Jid) -> Option<(u64, u64)> {
    let (node, number) = jid.resource()?.as_str().strip_prefix(RESOURCE)?.split_once('-')?;
    Some((node.parse().ok()?, number.parse().ok()?))
}

impl NodeContext {
    /// Takes a stanza that answers a question of a node.
    ///
    /// # Errors Returns the stanza if it has another receiver.
    pub fn take_answer(self: &Arc<Self>, stanza: Stanza) -> Result<(), Stanza> {
        let ours = stanza.to.as_ref().filter(|to| self.options.host(to.domain().as_str()).is_some());
        let Some((node, number)) = ours.and_then(asked_from) else { return Err(stanza) };
        if stanza.is_answer() {
            let text = String::from_utf8_lossy(&stanza.to_xml()).into();
            self.answer(node, Numbered { number, text });
        }
        Ok(())
    }

    fn answer(&self, to: u64, answer: Numbered) {
        if to == self.me() {
            self.questions.answered(answer);
        } else if self.send(to, NodeMessage::Answer(answer)).is_err() {
            self.count_dropped("answer");
        }
    }

    /// Asks the node of that incarnation.
    ///
    /// # Errors
    /// There is no answer.
    pub async fn ask_node(self: &Arc<Self>, node: u64, text: &str) -> Result<Box<str>, AskError> {
        let open = self.questions.begin();
        let question = Numbered { number: open.number, text: text.into() };
        if node == self.me() {
            self.asked(node, question);
        } else if self.send(node, NodeMessage::Question(question)).is_err() {
            return Err(AskError::Unreachable);
        }
        wait(open).await
    }

    /// Takes an answer of another node.
    pub fn answered(&self, answer: Numbered) {
        self.questions.answered(answer);
    }

    /// Takes a question of a node.
    pub fn asked(self: &Arc<Self>, from: u64, question: Numbered) {
        if &*question.text == BARRIER {
            let context = self.clone();
            let passed = Completion::new(move || context.answer(from, question));
            for executor in &self.executors {
                let passed = passed.clone();
                executor.run(move || passed.settle());
            }
            return passed.settle();
        }
        let Numbered { number, text } = question;
        let question = Question { text, number, from, context: Arc::downgrade(self) };
        let is_taken = self.questions.asked.get().is_some_and(|asked| asked.try_send(question).is_ok());
        if !is_taken {
            self.count_dropped("admin_request");
        }
    }
}

impl System {
    /// Questions of all nodes, this one included. Only the first call gets them.
    pub fn questions(&self) -> mpsc::Receiver<Question> {
        let (asked, questions) = mpsc::channel(WAITING_MAX);
        let _ = self.context().questions.asked.set(asked);
        questions
    }

    /// Asks the node of that incarnation.
    ///
    /// # Errors
    /// There is no answer.
    pub async fn ask_node(&self, node: u64, text: &str) -> Result<Box<str>, AskError> {
        self.context().ask_node(node, text).await
    }

    /// Sends a request, or a message to a room, in the name of the server. Returns the answer. `None`: the message is
    /// safe and was not refused.
    ///
    /// # Errors There is no answer.
    pub async fn ask(&self, stanza: Stanza, key: Option<&str>) -> Result<Option<Stanza>, AskError> {
        let context = self.context();
        let mut open = context.questions.begin();
        let domain =
            context.options.domains.first().map(|domain| &*domain.name).ok_or(AskError::Unreachable)?;
        let from = format!("{domain}/{RESOURCE}{}-{}", context.me(), open.number);
        let from = Jid::new(&from).map_err(|_| AskError::Unreachable)?;
        let is_request = stanza.is_request();
        if !is_request {
            self.send(stanza.with_from(from), key).await?;
            // An error has arrived before the message was safe.
            return Ok(open.answer.try_recv().ok().and_then(|text| Stanza::parse(text.as_bytes()).ok()));
        }
        let id = open.number.to_string();
        context.route(stanza.with_from(from).with_id(&id), DeliveryContext::default());
        let answer = wait(open).await?;
        Stanza::parse(answer.as_bytes()).map(Some).map_err(|_| AskError::Unreachable)
    }

    /// Sends a message and waits until it is safe: replicated, stored or answered. A message with the same key is not delivered twice
    /// within ten minutes, whichever nodes send it.
    ///
    /// # Errors
    /// It is not known whether the message is safe.
    pub async fn send(&self, message: Stanza, key: Option<&str>) -> Result<(), AskError> {
        let key = key.map(|key| IdempotencyKey::new(hash64(key.as_bytes()), 0, 1));
        until_safe(|completion| self.context().route(message, DeliveryContext::new(completion, key))).await
    }

    /// Sends an order to the session of an account, and waits until its owner has carried it out.
    ///
    /// # Errors
    /// It is not known whether the order was carried out.
    pub async fn order(&self, account: &BareJid, order: Order) -> Result<(), AskError> {
        until_safe(|completion| self.context().order(account, order, DeliveryContext::new(completion, None)))
            .await
    }

    /// Checks an attempt to log in over HTTP against the limits for clients. Returns its delay; `None`: too many
    /// attempts have failed.
    pub fn log_in_attempt(&self, address: std::net::IpAddr, account: &BareJid) -> Option<Duration> {
        self.context().rate_limits.attempt(address, Some(account)).ok()
    }

    /// The account has logged in from this address.
    pub fn log_in_succeeded(&self, address: std::net::IpAddr, account: &BareJid) {
        self.context().rate_limits.succeeded(address, account);
    }
}

/// Starts a delivery and waits for its completion.
pub async fn until_safe(deliver: impl FnOnce(Completion)) -> Result<(), AskError> {
    let (done, safe) = oneshot::channel();
    deliver(Completion::new(move || {
        // The sending task may have ended.
        let _ = done.send(());
    }));
    match tokio::time::timeout(ANSWER_TIME_MAX, safe).await {
        Ok(Ok(())) => Ok(()),
        _ => Err(AskError::Late),
    }
}

async fn wait(mut open: Open<'_>) -> Result<Box<str>, AskError> {
    match tokio::time::timeout(ANSWER_TIME_MAX, &mut open.answer).await {
        Ok(Ok(answer)) => Ok(answer),
        _ => Err(AskError::Late),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_address_of_a_question_names_its_node_and_number() {
        let asked = |jid: &str| asked_from(&Jid::new(jid).unwrap());
        assert_eq!(asked("capulet.lit/muster-1700000000000001-7"), Some((1_700_000_000_000_001, 7)));
        assert_eq!(asked("capulet.lit/muster-x-7"), None);
        assert_eq!(asked("capulet.lit/orchard"), None);
        assert_eq!(asked("capulet.lit"), None);
    }
}
