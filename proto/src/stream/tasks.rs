//! Tasks between a successful login and `<success/>` (XEP-0388 §2.6.3). There is one: the client
//! derives the keys that its account lacks for a stronger SCRAM mechanism (XEP-0480 §3).

use base64::{Engine, engine::general_purpose::STANDARD};
use minidom::Element;

use super::framing::StreamStep;
use super::login::{LoginMethod, LoginState, decode};
use super::{Effect, State, Stream, StreamCondition, StreamError};
use crate::model::sasl::upgrade::{NewKeys, TASK, Upgrade};
use crate::model::sasl::{Failure, Step};
use crate::ns;
use crate::store::StoreError;
use crate::xml::{Build, el};

/// A task in progress.
#[derive(Debug)]
pub(super) struct Task {
    login: Box<LoginState>,
    upgrade: Upgrade,
    /// Whether the client knows the salt.
    is_started: bool,
}

/// Whether the client wants to do the task.
pub(super) fn is_wanted(authenticate: &Element) -> bool {
    authenticate
        .children()
        .any(|child| child.is("upgrade", ns::SASL_UPGRADE) && child.text().trim() == TASK)
}

/// The element that offers the task.
pub(super) fn offer() -> Element {
    el("upgrade", ns::SASL_UPGRADE).text_of(TASK)
}

impl Stream {
    /// Gives the client its task. `data` is the last message of the mechanism, as base64.
    pub(super) fn start_task(
        login: Box<LoginState>,
        upgrade: Upgrade,
        data: Option<String>,
        step: &mut StreamStep<'_>,
    ) -> State {
        let data = data.map(|data| el("additional-data", ns::SASL2).text_of(data));
        let tasks = el("tasks", ns::SASL2).child(el("task", ns::SASL2).text_of(TASK));
        let text = "Your account gets keys for a stronger login.";
        let text = el("text", ns::SASL2).text_of(text);

        step.element(
            &el("continue", ns::SASL2)
                .children_of(data)
                .child(tasks)
                .child(text),
        );

        State::RunningTask(Box::new(Task {
            login,
            upgrade,
            is_started: false,
        }))
    }

    /// The client continues its task.
    pub(super) fn handle_task_element(
        &mut self,
        mut task: Box<Task>,
        element: &Element,
        step: &mut StreamStep<'_>,
    ) -> Result<State, StreamError> {
        let failure = match (element.name(), task.is_started) {
            ("next", false) if element.attr("task") == Some(TASK) => {
                let Upgrade {
                    salt, iterations, ..
                } = &task.upgrade;
                let salt_element =
                    el("salt", ns::SCRAM_UPGRADE).with("iterations", iterations.to_string());
                let salt = salt_element.text_of(STANDARD.encode(salt));
                step.element(&el("task-data", ns::SASL2).child(salt));
                task.is_started = true;
                return Ok(State::RunningTask(task));
            }
            ("task-data", true) => match derived(element, task.upgrade) {
                Ok(keys) => {
                    let Some(account) = task.login.exchange.account().cloned() else {
                        return Ok(State::Closed);
                    };
                    step.push(Effect::SaveKeys { account, keys });
                    return Ok(State::SavingKeys(task.login));
                }
                Err(failure) => failure,
            },
            ("abort", _) => Failure::Aborted,
            ("next" | "task-data", _) => Failure::MalformedRequest,
            // XEP-0388 §6.2: no second login.
            _ => return Err(StreamCondition::PolicyViolation.into()),
        };

        let account = task.login.exchange.account().cloned();
        let method = LoginMethod {
            mechanism: TASK.to_owned(),
            ..task.login.method()
        };
        self.refuse_login(ns::SASL2, failure.into(), method, account, step)
    }

    /// Continues after the keys were written. `Ok(false)`: the password has changed during the
    /// login. If the store is unavailable, the login succeeds, and the next login repeats the task.
    pub(super) fn handle_keys_saved(
        &mut self,
        login: Box<LoginState>,
        saved: Result<bool, StoreError>,
        step: &mut StreamStep<'_>,
    ) -> Result<State, StreamError> {
        let Some(account) = login.exchange.account().cloned() else {
            return Ok(State::Closed);
        };

        let next = match saved {
            Ok(true) | Err(_) => Step::Success {
                account,
                anonymous: false,
                data: None,
            },
            Ok(false) => {
                let why = "the password has changed during the login";
                Step::Failure(Failure::NotAuthorized.because(why), Some(account))
            }
        };
        self.perform_sasl_step(login, next, step)
    }
}

/// The keys that the client has derived.
fn derived(element: &Element, upgrade: Upgrade) -> Result<NewKeys, Failure> {
    let hash = element
        .get_child("hash", ns::SCRAM_UPGRADE)
        .ok_or(Failure::MalformedRequest)?;
    upgrade.finish(&decode(hash)?.unwrap_or_default())
}
