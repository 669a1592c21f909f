//! Keeps and finds the [verifiers](muster_proto::sasl::verifier) that let clients resume while the
//! source of their account is unavailable.

use std::sync::Arc;
use std::time::Duration;

use actix::{ActorFutureExt, AsyncContext, Context, WrapFuture};
use jid::BareJid;
use muster_proto::machine::SessionId;
use muster_proto::sasl::verifier::{VerifierAnswer, VerifierQuery};
use muster_proto::session::verifiers::{VerifierRequest, read_answer};
use muster_proto::stream::Input;
use tokio::time::{Instant, sleep};

use crate::connection::Socket;
use crate::context::NodeContext;

/// How long a login waits for a session to lose its connection. A client can notice the loss
/// before the owner does.
const DETACH_WAIT_MAX: Duration = Duration::from_secs(2);
/// The pause between two queries during that time.
const QUERY_PAUSE: Duration = Duration::from_millis(200);

impl Socket {
    /// Gives the verifier of the login to the session with this number, if the login has one.
    pub(in crate::connection) fn keep_verifier(&mut self, sid: SessionId) {
        if let Some((verifier, account)) = self.stream.take_verifier().zip(self.stream.account()) {
            // The request leaves at once, and its result is of no use.
            drop(
                self.context
                    .request_entity(VerifierRequest::Keep(sid, verifier).to_stanza(account)),
            );
        }
    }

    /// Asks the sessions of the account for a verifier. This wait does not count for the backlog of
    /// logins. The admission queue would otherwise admit fewer connections meanwhile. The stream
    /// gets the verifier, or `None` for any other answer.
    pub(in crate::connection) fn find_verifier(
        &self,
        account: BareJid,
        query: VerifierQuery,
        ctx: &mut Context<Self>,
    ) {
        let answer = find(self.context.clone(), account, VerifierRequest::Find(query));
        ctx.spawn(answer.into_actor(self).map(|answer, socket, ctx| {
            // A comparison with a verifier tests a password, so it counts for the
            // limits on failed logins.
            socket.with_login(|login| login.guesses.note_verifier(answer.tests_password()));
            let found = if let VerifierAnswer::Found(found) = answer {
                Some(Box::new(found))
            } else {
                None
            };
            socket.feed(Input::Verifier(found), ctx);
            socket.wake();
        }));
    }
}

/// Asks the session entity for a verifier. While the session still has a connection, it asks again
/// for up to [`DETACH_WAIT_MAX`].
async fn find(
    context: Arc<NodeContext>,
    account: BareJid,
    request: VerifierRequest,
) -> VerifierAnswer {
    let deadline = Instant::now() + DETACH_WAIT_MAX;
    loop {
        let answer = context.request_entity(request.to_stanza(&account)).await;
        match answer.ok().as_ref().and_then(read_answer) {
            // An owner can refuse requests while it takes over.
            Some(VerifierAnswer::Connected) | None if Instant::now() < deadline => {
                sleep(QUERY_PAUSE).await
            }
            answer => return answer.unwrap_or(VerifierAnswer::Absent),
        }
    }
}
