//! Reports the logins of a connection and their failures to the login history.
//!
//! The login history lists the recent logins of each account, so that an operator can see why a
//! user cannot log in. It is part of the node's diagnostics.

use jid::{BareJid, FullJid};
use muster_proto::stream::{Framing, LoginMethod};

use crate::connection::Socket;
use crate::connection::listener::ListenerTls;
use crate::diagnostics::{LoginAttempt, LoginResult};

impl Socket {
    /// The client has authenticated. Guests have no history, because each of their logins
    /// has another address.
    pub(super) fn record_login(&mut self, account: &BareJid, method: LoginMethod) {
        if self.has_found(account) {
            self.record(account, &method, LoginResult::Succeeded);
            self.with_login(|login| login.method = Some(method));
        }
    }

    /// The client could not authenticate.
    pub(super) fn record_login_failure(
        &self,
        account: Option<&BareJid>,
        method: &LoginMethod,
        reason: &str,
    ) {
        if let Some(account) = account {
            self.record(
                account,
                method,
                LoginResult::Failed {
                    reason,
                    exists: self.has_found(account),
                },
            );
        }
    }

    /// The client that has authenticated has a session now.
    pub(in crate::connection) fn record_resource(&self, jid: &FullJid) {
        self.record_after_login(LoginResult::Bound(jid.resource().as_str()));
    }

    /// The client that has authenticated gets no session. `text` is the error that the client gets.
    pub(in crate::connection) fn record_no_session(&self, text: &str) {
        let reason = format!("the client got no session: {text}");
        self.record_after_login(LoginResult::Failed {
            reason: &reason,
            exists: true,
        });
    }

    /// The client that has authenticated cannot resume its session.
    pub(in crate::connection) fn record_no_resumption(&self, has_expired: bool) {
        let reason = if has_expired {
            "the resumption failed: the session has expired"
        } else {
            "the resumption failed: the session has ended or is unknown"
        };
        self.record_after_login(LoginResult::Failed {
            reason,
            exists: true,
        });
    }

    /// Records what has become of an authenticated login. It records nothing after the connection
    /// has got its session.
    fn record_after_login(&self, result: LoginResult<'_>) {
        let method = self.login.as_ref().and_then(|login| login.method.as_ref());
        if let Some((account, method)) = self.stream.account().zip(method) {
            self.record(account, method, result);
        }
    }

    /// Whether the last lookup of this login has found that account.
    pub(super) fn has_found(&self, account: &BareJid) -> bool {
        self.login
            .as_ref()
            .is_some_and(|login| login.credentials.has_found(account))
    }

    /// Adds an entry to the login history of the account.
    fn record(&self, account: &BareJid, method: &LoginMethod, result: LoginResult<'_>) {
        let transport = match (self.stream.framing(), self.listener.tls) {
            (Framing::Elements, _) => "BOSH",
            (Framing::WebSocket, _) => "WebSocket",
            _ if !self.stream.is_encrypted() => "TCP without TLS",
            (_, ListenerTls::StartTls) => "STARTTLS",
            _ => "direct TLS",
        };

        let mechanism = &*method.mechanism;
        let client = method.software.as_deref();
        let attempt = LoginAttempt {
            account,
            address: self.peer(),
            transport,
            mechanism,
            client,
        };

        self.context
            .diagnostics
            .record_login(&self.context.options, &attempt, result);
    }
}
