//! Sessions with waiting messages: those whose clients are away or do not read.

use std::sync::Arc;
use std::time::{Duration, Instant};

use actix_web::HttpResponse;
use actix_web::web::{Data, ReqData};
use muster_actors::{Question, System, keep_longest};
use muster_proto::session;
use serde_json::json;
use tokio::sync::Mutex;

use super::Answer;
use super::caller::Caller;
use super::questions::{Topic, ask_all};
use super::refused::Refused;
use crate::shared::Shared;

/// The maximum number of sessions in an answer.
const SESSIONS_MAX: usize = 100;
/// A node asks its sessions at most once in this time, however many administrators look.
const INTERVAL_MIN: Duration = Duration::from_secs(2);

/// The last answer of this node.
#[derive(Default)]
pub(super) struct Waiting(Mutex<Option<(Instant, String)>>);

impl Waiting {
    /// Answers a question of a node.
    pub(super) async fn answer(self: Arc<Self>, system: System, question: Question) {
        let mut last = self.0.lock().await;
        let answer = match last.take().filter(|(at, _)| at.elapsed() < INTERVAL_MIN) {
            Some(answer) => answer,
            None => (Instant::now(), json!(system.waiting(SESSIONS_MAX).await).to_string()),
        };
        question.answer(last.insert(answer).1.as_str());
    }
}

/// The sessions with the most waiting messages.
pub(super) async fn list(caller: ReqData<Caller>, shared: Data<Shared>) -> Answer {
    let system = shared.system().ok_or_else(Refused::starting)?;
    let answers = ask_all(&system, Topic::Waiting).await.into_iter();
    let read = |answer| serde_json::from_value::<Vec<session::Waiting>>(answer).unwrap_or_default();
    let mut sessions: Vec<_> = answers.flat_map(|(_, answer)| read(answer)).collect();
    sessions.retain(|session| caller.may_list(&session.jid));
    keep_longest(&mut sessions, SESSIONS_MAX);
    Ok(HttpResponse::Ok().json(json!({ "sessions": sessions })))
}
