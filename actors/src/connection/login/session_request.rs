//! Requests the session of a connection that has authenticated, and repeats that request.

use std::time::Duration;

use actix::{ActorFutureExt, AsyncContext, Context, WrapFuture};
use muster_proto::external::partition;
use muster_proto::machine::{Input, SessionRequest, SocketId};
use muster_proto::stream::{StreamCondition, StreamError};

use crate::connection::{Socket, State};
use crate::delivery::completion::DeliveryContext;

/// The pause between the requests for a session that another connection keeps.
const HOLDER_PAUSE: Duration = Duration::from_millis(200);

impl Socket {
    /// Requests a session, unless the password, the token, the account or the domain was
    /// revoked since the lookup.
    pub(in crate::connection) fn request_session_if_valid(
        &mut self,
        request: SessionRequest,
        ctx: &mut Context<Self>,
    ) {
        let domain = self
            .stream
            .account()
            .map(|account| account.domain().as_str());
        // The domain is suspended, or is being removed.
        if let Some(text) = domain.and_then(|domain| self.context.options.unavailability(domain)) {
            return self.end(
                StreamError::with_text(StreamCondition::PolicyViolation, text),
                ctx,
            );
        }

        let login = self.login.as_ref().zip(self.stream.account());
        let check = login.and_then(|(login, account)| {
            let device = self.stream.device_password();
            login
                .credentials
                .check_again(&self.context, account, device)
        });
        let Some(is_valid) = check else {
            return self.request_session(request);
        };

        ctx.spawn(is_valid.into_actor(self).map(move |is_valid, socket, ctx| {
            let (condition, why) = match is_valid {
                _ if socket.state != State::Open => return,
                Ok(true) => return socket.request_session(request),
                Ok(false) => (StreamCondition::NotAuthorized, "please log in again"),
                Err(_) => (
                    StreamCondition::ResourceConstraint,
                    "your account cannot be checked now; please try again",
                ),
            };

            socket.end(StreamError::with_text(condition, why), ctx);
            socket.wake();
        }));
    }

    /// Requests a session.
    fn request_session(&mut self, request: SessionRequest) {
        // A server or a component connects to one partition of its domain. An outgoing connection
        // belongs to the partition that has asked for it.
        if let Some(domain) = self.stream.account().filter(|_| !self.stream.is_client()) {
            let dialled = self
                .attempt
                .as_ref()
                .and_then(|attempt| attempt.partition());
            self.partition = dialled.unwrap_or_else(|| {
                partition::of_socket(domain, self.id, &self.context.options.load())
            });
        }

        // Register first, so that the request is repeated if the owner dies before it answers.
        self.follow_failovers();
        self.attachment.request();
        self.login.get_or_insert_default().session_request = Some(Box::new(request));
        self.send_session_request(None);
    }

    /// Another connection has the requested session. That connection may be newer than this one,
    /// because the client may have reconnected through another node. If this connection still
    /// exists, it asks again and replaces the other one. The owner names the same connection again
    /// while that one may repeat its events.
    /// Such a repeated request waits for `HOLDER_PAUSE` first.
    pub(in crate::connection) fn repeat_session_request(
        &mut self,
        holder: SocketId,
        ctx: &mut Context<Self>,
    ) {
        let ask = move |socket: &mut Self, ctx: &mut Context<Self>| {
            if socket.attachment.awaits_answer() && socket.check_connected(ctx) {
                socket.send_session_request(Some(holder));
            }
        };

        if self
            .login
            .as_mut()
            .is_some_and(|login| login.holder.replace(holder) == Some(holder))
        {
            ctx.run_later(HOLDER_PAUSE, ask);
        } else {
            ask(self, ctx)
        }
    }

    /// Sends the stored request for a session, if there is one. `instead_of` names the connection
    /// that this one replaces.
    pub(in crate::connection) fn send_session_request(&self, instead_of: Option<SocketId>) {
        let request = self
            .login
            .as_ref()
            .and_then(|login| login.session_request.as_ref());

        if let (Some(request), Some(account)) = (request, self.stream.account()) {
            let input = Input::Login {
                socket: self.id,
                request: SessionRequest::clone(request),
                instead_of,
            };

            // During a failover nothing is sent, because `owner_lost` sends the request afterwards.
            self.unless_failing_over(|| {
                self.call_entity(account, input, DeliveryContext::default())
            });
        }
    }
}
