//! An execution of a command: its requester, its session id, and the possible answers.

use std::time::Duration;

use data_encoding::HEXLOWER;
use jid::{BareJid, Jid};
use minidom::Element;
use muster_proto::authorization::Requester;
use muster_proto::form::Form;
use muster_proto::hooks::{Cx, Responder, State};
use muster_proto::machine::{ClusterTime, Env, Machine, Step, store_error};
use muster_proto::ns;
use muster_proto::sasl::Hash;
use muster_proto::site::entry::site_unreachable;
use muster_proto::stanza::{Condition, Stanza, StanzaError};
use muster_proto::store::StoreError;
use muster_proto::xml::{Build, el};
use serde::{Deserialize, Serialize};

use super::bad_request;

/// The time in which a client must submit a form.
const FORM_LIFETIME: Duration = Duration::from_secs(10 * 60);

/// The maximum number of open forms of one client. A new form replaces the oldest.
const OPEN_MAX: usize = 8;

/// An execution of a command.
pub struct Call {
    iq: Stanza,
    node: &'static str,
    session: String,
    domain: String,
}

/// Commands of one client that wait for their form.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenCommands(Vec<OpenCommand>);

/// A command that waits for its form.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenCommand {
    session: String,
    node: String,
    until: ClusterTime,
}

/// A change of the open sessions.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum OpenChange {
    /// The client was asked for a form.
    Asked(OpenCommand),
    /// The command of this session is over.
    Ended(String),
}

impl State for OpenCommands {
    type Change = OpenChange;
    const NAME: &'static str = "commands";

    fn apply(&mut self, change: OpenChange) {
        match change {
            OpenChange::Asked(command) => {
                self.0.push(command);
                self.0.drain(..self.0.len().saturating_sub(OPEN_MAX));
            }
            OpenChange::Ended(session) => self.0.retain(|command| command.session != session),
        }
    }
}

impl Call {
    /// Starts an execution with a new session id.
    pub(super) fn begin(env: &Env<'_>, iq: &Stanza, node: &'static str, domain: &str) -> Self {
        Self {
            iq: iq.clone(),
            node,
            session: session_id(env, iq),
            domain: domain.to_owned(),
        }
    }

    /// Continues an execution. The client must have an open form of this command that has not
    /// expired. A host keeps no sessions and accepts any id. That grants nothing, because each step
    /// checks the permission.
    pub(super) fn resume(
        cx: &Cx<'_, '_, impl Responder>,
        iq: &Stanza,
        node: &'static str,
        domain: &str,
        id: &str,
    ) -> Result<Self, StanzaError> {
        let call = Self {
            iq: iq.clone(),
            node,
            session: id.to_owned(),
            domain: domain.to_owned(),
        };
        // A former owner has checked the form, and has closed it.
        let Some(account) = cx.session.account().filter(|_| !cx.step.is_taken_over()) else {
            return Ok(call);
        };
        let client = cx.sid.and_then(|sid| account.resources.get(sid));
        let open = client.and_then(|client| client.features.get::<OpenCommands>());
        let command =
            open.and_then(|open| open.0.iter().find(|it| it.session == id && it.node == node));
        let command = command
            .ok_or_else(|| bad_request("bad-sessionid").text("This form is not open any more."))?;
        if cx.step.now > command.until {
            let error = Condition::NotAllowed.text("This form was open for too long.");
            return Err(error.detail("session-expired", ns::COMMANDS));
        }
        Ok(call)
    }

    /// The domain that is administered.
    pub(super) fn domain(&self) -> &str {
        &self.domain
    }

    /// The account of an address in the administered domain.
    ///
    /// # Errors
    /// `bad-payload`, if the address is not an account of the domain.
    pub(super) fn account(&self, jid: &Jid) -> Result<BareJid, StanzaError> {
        jid.check_strict()?;
        let is_account = jid.node().is_some() && jid.domain().as_str() == self.domain;
        let refusal = || {
            bad_request("bad-payload").text(format!("{jid} is not an account of {}", self.domain))
        };
        is_account.then(|| jid.to_bare()).ok_or_else(refusal)
    }

    /// Refuses a command about an account whose home cannot be reached.
    pub(super) fn require_reachable(
        &self,
        account: &BareJid,
        env: &Env<'_>,
    ) -> Result<(), StanzaError> {
        let home = env.options.home(account);
        let Some(table) = env
            .options
            .sites
            .table()
            .filter(|_| env.options.sites.is_down(home))
        else {
            return Ok(());
        };
        Err(site_unreachable(table.name(home)))
    }

    /// Sends the client a form to fill in.
    pub(super) fn send_form(&self, form: &Form, cx: &mut Cx<'_, '_, impl Responder>) {
        let until = cx.step.now.after(FORM_LIFETIME);
        let command = OpenCommand {
            session: self.session.clone(),
            node: self.node.to_owned(),
            until,
        };
        if let (Some(sid), Some(mut cx)) = (cx.sid, cx.as_account()) {
            cx.change_client::<OpenCommands>(sid, &OpenChange::Asked(command));
        }
        let actions = el("actions", ns::COMMANDS)
            .with("execute", "complete")
            .child(el("complete", ns::COMMANDS));
        self.answer("executing", [actions, form.to_element()], cx.step);
    }

    /// Confirms that the command is canceled.
    pub(super) fn cancel(&self, step: &mut Step<'_, impl Machine>) {
        self.answer("canceled", [], step);
    }

    /// Completes the command with a note for the user.
    pub(super) fn complete(&self, text: &str, step: &mut Step<'_, impl Machine>) {
        self.answer("completed", [note("info", text)], step);
    }

    /// Completes the command with a warning (§3.6).
    pub(super) fn warn(&self, text: &str, step: &mut Step<'_, impl Machine>) {
        self.answer("completed", [note("warn", text)], step);
    }

    /// Completes the command with a result.
    pub(super) fn report(&self, result: Element, step: &mut Step<'_, impl Machine>) {
        self.answer("completed", [result], step);
    }

    /// Completes the command with a result, and with a warning if the parts of some
    /// sites are missing.
    pub(super) fn report_of_sites(
        &self,
        result: Element,
        unanswered: &[String],
        step: &mut Step<'_, impl Machine>,
    ) {
        let warning = format!(
            "The result lacks the sites that did not answer: {}.",
            unanswered.join(", ")
        );
        let warning = (!unanswered.is_empty()).then(|| note("warn", &warning));
        self.answer("completed", warning.into_iter().chain([result]), step);
    }

    /// Completes the command with an error note (§3.6).
    pub(super) fn fail(&self, text: &str, step: &mut Step<'_, impl Machine>) {
        self.answer("completed", [note("error", text)], step);
    }

    /// Answers the request with an error.
    pub(super) fn refuse(&self, error: impl Into<StanzaError>, step: &mut Step<'_, impl Machine>) {
        step.refuse(&self.iq, error);
    }

    /// Refuses the request because a query of the store has failed.
    pub(super) fn store_failed(&self, error: &StoreError, step: &mut Step<'_, impl Machine>) {
        step.refuse(&self.iq, store_error(error));
    }

    /// The resource of the requester.
    pub(super) fn resource(&self) -> Option<&str> {
        Some(self.iq.from.as_ref()?.resource()?.as_str())
    }

    /// The requester with its credential.
    pub(super) fn requester(&self) -> Option<Requester> {
        self.iq.from.as_ref().map(Requester::of)
    }

    fn answer(
        &self,
        status: &str,
        payload: impl IntoIterator<Item = Element>,
        step: &mut Step<'_, impl Machine>,
    ) {
        let command = el("command", ns::COMMANDS)
            .with("node", self.node)
            .with("sessionid", &self.session)
            .with("status", status)
            .children_of(payload);
        step.route(self.iq.result(Some(&command)));
    }
}

fn note(kind: &str, text: &str) -> Element {
    el("note", ns::COMMANDS).with("type", kind).text_of(text)
}

/// An unpredictable session id for an execution.
fn session_id(env: &Env<'_>, iq: &Stanza) -> String {
    let from = iq.from.as_ref().map(Jid::as_str).unwrap_or_default();
    let input = format!(
        "ad-hoc session {} {} {from}",
        env.random,
        env.now.since_origin().as_millis()
    );
    let digest = Hash::Sha256.hmac(&env.options.sasl_secret.current(), input.as_bytes());
    HEXLOWER.encode(&digest[..16])
}

/// Ends the session of a command, so that its id cannot be used again.
pub(super) fn end(cx: &mut Cx<'_, '_, impl Responder>, session: &str) {
    if let (Some(sid), Some(mut cx)) = (cx.sid, cx.as_account()) {
        cx.change_client::<OpenCommands>(sid, &OpenChange::Ended(session.to_owned()));
    }
}
