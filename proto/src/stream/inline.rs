//! Requests that a client sends together with its login (XEP-0388, XEP-0386, XEP-0198 §9). The
//! client resumes a session or binds a resource, and gets all answers at once in `<success/>`.

use jid::{BareJid, FullJid};
use minidom::Element;

use super::framing::StreamStep;
use super::management::SmCounters;
use super::{Effect, Input, Peer, State, Stream, StreamCondition, StreamError};
use crate::base::datetime;
use crate::entities::machine::{Env, Order, Resumption, SessionRequest};
use crate::entities::session::stream_management::failed;
use crate::model::sasl::tokens::{TokenRequest, client_name, device_id};
use crate::model::sasl::{Exchange, Mechanism, device_passwords};
use crate::ns;
use crate::stanza::Condition;
use crate::store::StoreError;
use crate::xml::{self, Build, el, writer};

/// The requests that came with a login, and their results so far.
#[derive(Debug)]
pub(super) struct InlineRequests {
    /// The client's own stable id (XEP-0388 §2.3).
    agent: Option<String>,
    /// The client offers to derive the keys that its account lacks (XEP-0480).
    pub(super) upgrade: bool,
    /// The request to issue or invalidate a token (XEP-0484).
    token: TokenRequest,
    /// The new token. The client gets it after it is stored.
    new_token: Option<Element>,
    /// The client invalidates its token.
    invalidates: bool,
    /// The request to resume a session.
    pub(super) resume: Option<super::management::ResumeRequest>,
    /// The request to bind a resource.
    pub(super) bind: Option<Element>,
    /// The answers for `<success/>`.
    answers: Vec<Element>,
}

impl InlineRequests {
    /// Reads `<authenticate/>`.
    pub(super) fn read(element: &Element) -> Self {
        let agent = element.get_child("user-agent", ns::SASL2);
        let resume = element.get_child("resume", ns::SM);
        let session = resume.and_then(super::management::parse_resume);
        let is_bad = resume.is_some() && session.is_none();

        let fast = element.get_child("fast", ns::FAST);
        let request = element.get_child("request-token", ns::FAST);
        let about = |name| {
            let text = agent
                .and_then(|agent| agent.get_child(name, ns::SASL2))
                .map(Element::text);
            text.filter(|text| !text.is_empty())
        };
        let token = TokenRequest {
            request: request.and_then(|request| Mechanism::token(request.attr("mechanism")?)),
            invalidate: fast
                .is_some_and(|fast| matches!(fast.attr("invalidate"), Some("true" | "1"))),
            software: about("software"),
            device: about("device"),
        };

        Self {
            upgrade: super::tasks::is_wanted(element),
            token,
            new_token: None,
            invalidates: false,
            agent: agent
                .and_then(|agent| agent.attr("id"))
                .filter(|id| !id.is_empty())
                .map(ToOwned::to_owned),
            resume: session,
            bind: element.get_child("bind", ns::BIND2).cloned(),
            answers: is_bad
                .then(|| failed(None, Condition::BadRequest))
                .into_iter()
                .collect(),
        }
    }

    /// The program and the device that the client has named (XEP-0388 §2.3).
    pub(super) fn software(&self) -> Option<String> {
        match (&self.token.software, &self.token.device) {
            (Some(software), Some(device)) => Some(format!("{software} on {device}")),
            (software, device) => software.as_ref().or(device.as_ref()).cloned(),
        }
    }

    /// The name under which the client's tokens are stored.
    pub(super) fn client(&self) -> Option<String> {
        self.agent.as_deref().map(client_name)
    }
}

impl Stream {
    /// Handles the inline requests after a successful authentication. SASL2 does not
    /// restart the stream.
    pub(super) fn start_inline_requests(
        &mut self,
        mut requests: Box<InlineRequests>,
        exchange: Exchange,
        data: Option<String>,
        step: &mut StreamStep<'_>,
    ) -> State {
        self.raise_size_limit(step);
        let data = data.map(|data| el("additional-data", ns::SASL2).text_of(data));
        requests.answers.splice(0..0, data);

        let mut request = std::mem::take(&mut requests.token);
        let nonce = self.nonces.generate(step);
        requests.invalidates = request.invalidate;
        let has_token =
            request.request.is_some() || matches!(exchange.mechanism(), Mechanism::Token(_));
        if let (Peer::LoggedIn(user), Some(client), true) =
            (&self.peer, requests.client(), has_token)
        {
            self.presented_tokens.get_or_insert_default().device = Some(device_id(
                user.account.as_str(),
                &client,
                &step.options.sasl_secret.current(),
            ));
        }

        // A branch could use a new token at the home, with all roles.
        if self.restriction() == Some(device_passwords::VISITING) {
            request.request = None;
            if !request.invalidate {
                return self.next_inline_request(requests, step);
            }
        }

        let (stored, given) =
            exchange.renew_tokens(request, nonce, step.date, step.options.token_days_max);
        if let (Some(tokens), Some(client), Some(account)) =
            (stored, requests.client(), self.account())
        {
            requests.new_token = given.map(|(token, expires)| {
                el("token", ns::FAST)
                    .with("expiry", datetime::stamp(expires))
                    .with("token", token)
            });
            step.push(Effect::SaveTokens {
                account: account.clone(),
                client,
                tokens,
                gives_up: requests.invalidates,
            });
            return State::SavingTokens(requests);
        }

        self.next_inline_request(requests, step)
    }

    /// Continues after the tokens were written. If the write has failed, the client
    /// gets no new token.
    pub(super) fn handle_tokens_saved(
        &mut self,
        mut requests: Box<InlineRequests>,
        saved: Result<(), StoreError>,
        step: &mut StreamStep<'_>,
    ) -> Result<State, StreamError> {
        let given = requests.new_token.take();
        match saved {
            Ok(()) if requests.invalidates && given.is_none() => {
                let device = self
                    .presented_tokens
                    .as_ref()
                    .and_then(|shown| shown.device.clone());
                if let Some((account, device)) = self.account().zip(device) {
                    step.push(Effect::Order(account.clone(), Order::LogOut(device)));
                }
            }
            Ok(()) => requests.answers.extend(given),
            Err(_) if requests.invalidates => {
                let why = "your token could not be ended; please try again";
                return Err(StreamError::with_text(
                    StreamCondition::InternalServerError,
                    why,
                ));
            }
            Err(_) => {}
        }
        Ok(self.next_inline_request(requests, step))
    }

    /// Handles the next request. A resumed session has a resource already (XEP-0386 §3.2).
    fn next_inline_request(
        &mut self,
        requests: Box<InlineRequests>,
        step: &mut StreamStep<'_>,
    ) -> State {
        let Peer::LoggedIn(user) = self.peer.clone() else {
            return State::Closed;
        };

        if let Some(resume) = &requests.resume {
            let request = self.resumption_request(&resume.previd, resume.h, step);
            step.push(request);
            return State::AwaitingSession(requests);
        }

        let (Some(bind), false) = (&requests.bind, self.is_resumption_only()) else {
            write_success(user.account.as_str(), requests.answers, step);
            return self.send_features(State::Unbound, step);
        };

        let resource = self.resource(&user.account, bind, requests.agent.as_deref(), step);
        let mut request = Vec::new();
        writer::element(bind, ns::CLIENT, &mut request);
        let inline = String::from_utf8(request).ok().map(Into::into);

        step.push(Effect::RequestSession(SessionRequest::Bind {
            resource: Some(resource),
            anonymous: user.anonymous,
            inline,
        }));
        State::AwaitingSession(requests)
    }

    /// Handles the session's answer to an inline bind or resumption.
    pub(super) fn handle_session_answer(
        &mut self,
        mut requests: Box<InlineRequests>,
        input: Input<'_>,
        step: &mut StreamStep<'_>,
    ) -> State {
        match input {
            Input::Resumed(resumption) => self.finish_inline_resume(requests, resumption, step),
            Input::NotResumed(h) => {
                self.abandon_resumption();
                requests.resume = None;
                requests.answers.push(failed(h, Condition::ItemNotFound));
                self.next_inline_request(requests, step)
            }
            Input::Bound(jid, answer) => {
                let answer = answer.and_then(|answer| xml::parse(answer.as_bytes()));
                self.finish_inline_bind(requests, jid, answer, step)
            }
            // The client may still ask for another resource.
            Input::Refused(_) => {
                self.abandon_resumption();
                let account = self.account().map(ToString::to_string).unwrap_or_default();
                write_success(&account, requests.answers, step);
                self.send_features(State::Unbound, step)
            }
            _ => State::AwaitingSession(requests),
        }
    }

    /// Completes a login that resumed a session. No stream features follow (XEP-0198 §9.2).
    fn finish_inline_resume(
        &mut self,
        mut requests: Box<InlineRequests>,
        resumption: Resumption,
        step: &mut StreamStep<'_>,
    ) -> State {
        self.presented_tokens = None;
        let previd = requests
            .resume
            .take()
            .map(|resume| resume.previd)
            .unwrap_or_default();
        let (jid, resumed) = self.restore_counters(previd, resumption);

        requests.answers.push(resumed);
        write_success(jid.as_str(), requests.answers, step);
        State::Open(jid)
    }

    /// Completes a login that bound a resource. `answer` is the session's `<bound/>`, which shows
    /// whether it has enabled stream management.
    fn finish_inline_bind(
        &mut self,
        mut requests: Box<InlineRequests>,
        jid: FullJid,
        answer: Option<Element>,
        step: &mut StreamStep<'_>,
    ) -> State {
        self.presented_tokens = None;

        let answer = answer.unwrap_or_else(|| el("bound", ns::BIND2));
        if answer.has_child("enabled", ns::SM) {
            self.sm_counters = Some(Box::new(SmCounters::default()));
        }

        requests.answers.push(answer);
        write_success(jid.as_str(), requests.answers, step);
        self.send_features(State::Open(jid), step)
    }

    /// The name of a resource (XEP-0386 §3.2.1). A client with a stable id always
    /// gets the same name.
    fn resource(
        &mut self,
        account: &BareJid,
        bind: &Element,
        agent: Option<&str>,
        env: &Env<'_>,
    ) -> String {
        let client = agent.map_or_else(|| self.nonces.generate(env), client_name);
        let id = device_id(
            account.as_str(),
            &client,
            &env.options.sasl_secret.current(),
        );

        let tag = bind
            .get_child("tag", ns::BIND2)
            .map(Element::text)
            .unwrap_or_default();
        let with_tag = |tag| device_passwords::resource(tag, self.restriction(), Some(&id));
        let named = with_tag(tag.trim());
        if account.with_resource_str(&named).is_ok() {
            named
        } else {
            with_tag("")
        }
    }
}

/// Writes `<success/>` with this address and the answers to the inline requests.
fn write_success(address: &str, answers: Vec<Element>, step: &mut StreamStep<'_>) {
    let mut before = vec![];
    let mut after = vec![];
    for answer in answers {
        if answer.ns() == ns::SASL2 {
            before.push(answer)
        } else {
            after.push(answer)
        }
    }

    let identifier = el("authorization-identifier", ns::SASL2).text_of(address);
    let success = el("success", ns::SASL2)
        .children_of(before)
        .child(identifier)
        .children_of(after);
    step.element(&success);
}
