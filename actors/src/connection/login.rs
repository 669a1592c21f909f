//! The state of a connection before its session.
//!
//! A change of password ends the sessions of an account. A client that has authenticated and not yet bound a resource has no
//! session. Therefore its credentials are checked again when it asks for one.

use actix::{ActorFutureExt, AsyncContext, Context, SpawnHandle, WrapFuture};
use muster_proto::features::account;
use muster_proto::sasl::Credentials;
use muster_proto::session::SessionRequest;
use muster_proto::stream::{StreamCondition, StreamError};

use super::login_admission::Pass;
use super::{Socket, State};

/// A log-in that is under way.
#[derive(Default)]
pub(super) struct LogIn {
    /// Ends the connection if the log-in takes too long.
    pub(super) timer: SpawnHandle,
    /// Its place among the concurrent log-ins.
    pass: Option<Pass>,
    /// The revision of all credentials before the first look-up.
    revision: Option<u64>,
    /// The fingerprint of the password of the last account that was found.
    keys: Option<Vec<u8>>,
}

impl Socket {
    /// Holds or releases a place among the concurrent log-ins.
    pub(super) fn set_pass(&mut self, pass: Option<Pass>) {
        if let Some(log_in) = &mut self.log_in {
            log_in.pass = pass;
        }
    }

    /// Notes the result of a look-up that began at this revision.
    pub(super) fn note_credentials(&mut self, revision: u64, found: &Credentials) {
        if let Some(log_in) = &mut self.log_in {
            log_in.revision.get_or_insert(revision);
            log_in.keys = Some(found.fingerprint());
        }
    }

    /// Requests a session, unless the account was disabled or got another password since the look-up.
    pub(super) fn ask_if_still_valid(&mut self, request: SessionRequest, ctx: &mut Context<Self>) {
        let outdated =
            self.log_in.as_ref().filter(|log_in| log_in.revision != Some(self.context.known.revision()));
        let (Some(keys), Some(account)) =
            (outdated.and_then(|log_in| log_in.keys.clone()), self.stream.account())
        else {
            return self.ask(request);
        };
        let stored = self.context.storage.query(account::look_up(account));
        ctx.spawn(stored.into_actor(self).map(move |stored, socket, ctx| {
            let (condition, why) = match stored.and_then(account::credentials) {
                _ if socket.state != State::Open => return,
                Ok(Some(stored)) if !stored.disabled && stored.fingerprint() == keys => {
                    return socket.ask(request);
                }
                Ok(_) => (StreamCondition::NotAuthorized, "please log in again"),
                Err(_) => (
                    StreamCondition::ResourceConstraint,
                    "your account cannot be checked now; please try again",
                ),
            };
            socket.end(StreamError::because(condition, why), ctx);
            socket.wake();
        }));
    }
}
