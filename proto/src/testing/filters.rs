//! Asks the [filter](super::World::filter) before a step, as an entity does.

use crate::machine::{Env, Input};
use crate::rules::ask::{FilterAnswer, Question};
use crate::session::SmEvent;
use crate::stanza::Stanza;

/// Writes the answers to all questions into an input, and returns the questions.
pub(super) fn ask<I>(
    filter: Option<fn(&Question) -> FilterAnswer>,
    input: &mut I,
    stanza_in: fn(&mut I) -> Option<&mut Stanza>,
    env: &Env<'_>,
    next: impl Fn(&I, &[String]) -> Option<Question>,
) -> Vec<Question> {
    let mut questions = vec![];
    let mut asked = vec![];
    while let Some(filter) = filter
        && let Some(question) = next(input, &asked)
        && let Some(stanza) = stanza_in(input)
    {
        question.apply(&filter(&question), stanza, &env.options.limits.xml());
        asked.push(question.key());
        questions.push(question);
    }
    questions
}

pub(super) fn stanza_of_account(input: &mut Input) -> Option<&mut Stanza> {
    match input {
        Input::Stanza(stanza)
        | Input::Client { stanza, .. }
        | Input::SmEvent {
            event: SmEvent::Stanza(_, stanza),
            ..
        } => Some(stanza),
        _ => None,
    }
}
