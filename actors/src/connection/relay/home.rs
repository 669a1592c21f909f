//! The home's side of a [relay](muster_proto::stream::relay). Its socket has a link to the visited
//! site in place of a connection to the client.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use actix::{AsyncContext, Context};
use jid::BareJid;
use muster_proto::sasl::Hash;
use muster_proto::site::SiteId;
use muster_proto::site::trust::Senders;
use muster_proto::stream::relay::RelayFrame;
use muster_proto::stream::{Input, Stream, StreamCondition, offered_hashes};
use serde::{Deserialize, Serialize};

use super::link::{HEARTBEAT_TIME, RelayLink};
use crate::account_providers::key_derivation;
use crate::connection::admission::admit;
use crate::connection::io::Io;
use crate::connection::listener::{ClientListener, ListenerTls};
use crate::connection::{AcceptedStream, Connection, Socket, State};
use crate::context::NodeContext;
use crate::other_sites::SiteConnection;
use crate::overload::failed_logins::LoginSource;
use crate::requests::{Request, SiteSenders};

/// The time in which the visited site must send its first frame.
const OPEN_TIME_MAX: Duration = Duration::from_secs(10);

/// Asks the home for the hashes of an account. The visited site then offers the same SCRAM
/// mechanisms as the home.
#[derive(Serialize, Deserialize)]
pub struct ScramHashes {
    pub(super) account: BareJid,
}

impl Request for ScramHashes {
    const NAME: &'static str = "scram-hashes";
    const SENDERS: SiteSenders<Self> = Some(|_| Senders::All);
    const IS_READ: bool = true;
    type State = NodeContext;
    type Response = Vec<Hash>;

    async fn answer(self, context: Arc<NodeContext>, _from: SiteId) -> Result<Vec<Hash>, String> {
        let found = context
            .providers
            .scram_keys(&self.account)
            .await
            .map_err(|error| error.to_string())?;
        Ok(offered_hashes(found.as_ref()))
    }
}

/// Starts the socket for a stream that another site relays. A refusal closes the connection.
pub fn accept_relay(context: &Arc<NodeContext>, connection: SiteConnection) {
    let context = context.clone();
    let visited = connection.peer;
    let mut link = RelayLink::new(connection);

    actix_rt::spawn(async move {
        let first = tokio::time::timeout(OPEN_TIME_MAX, poll_fn(|cx| link.poll_frame(cx))).await;
        let Ok(Some(RelayFrame::Open(client))) = first else {
            return;
        };

        // The visited site has applied the limits of the client's address. Here only the number of
        // that site's logins in progress is limited.
        let Some(admission) = context
            .overload
            .rate_limits
            .admit_relayed(client.address, visited)
        else {
            return crate::runtime::metrics::connection_refused();
        };

        let tls = if client.is_direct_tls {
            ListenerTls::Direct
        } else {
            ListenerTls::StartTls
        };
        // The visited site can turn the limits for failed logins on, but not off if this site
        // requires them. The listener needs no certificate, because TLS ends at the visited site.
        let is_limited = client.is_rate_limited_at_home(&context.options.load());
        let listener = Arc::new(ClientListener::new(tls, is_limited, None));

        // Continue the stream in the state that it has reached at the visited site. The login then
        // waits in the admission queue like that of a direct client.
        if let Some(stream) = Stream::relayed(
            client.stream,
            visited,
            key_derivation::seed(),
            &context.env(&context.options.load()),
        ) {
            let transport = AcceptedStream::Relay(Box::new(link), Box::new(stream.in_batches()));
            admit(
                &context,
                Connection {
                    transport,
                    listener,
                    admission,
                    attempt: None,
                },
            );
        }
    });
}

impl Socket {
    /// The origin for which the failed logins of this connection count.
    pub(in crate::connection) fn login_source(&self) -> LoginSource {
        let visited = if let Io::Relay(link) = &self.io {
            Some(link.peer)
        } else {
            None
        };
        LoginSource::new(self.peer(), visited)
    }

    /// Ends the connection when the visited site falls silent. A managed client can
    /// resume its session.
    pub(in crate::connection) fn watch_visited_site(ctx: &mut Context<Self>) {
        ctx.run_interval(HEARTBEAT_TIME, |socket, ctx| {
            if let Io::Relay(link) = &mut socket.io
                // `beat` sends a heartbeat, and returns whether the other side is alive.
                && !link.beat(&socket.context.options.sites)
            {
                socket.on_io_error(ctx);
            }
            socket.wake();
        });
    }

    /// Handles one frame of the visited site. Returns whether more input may follow at once.
    pub(in crate::connection) fn read_relayed(
        &mut self,
        cx: &mut std::task::Context<'_>,
        ctx: &mut Context<Self>,
    ) -> bool {
        let Io::Relay(link) = &mut self.io else {
            return false;
        };
        match link.poll_frame(cx) {
            Poll::Pending => return false,
            Poll::Ready(Some(RelayFrame::Data(bytes))) => self.on_bytes(&bytes, ctx),
            // The node at the visited site shuts down. A planned close lets the client and its
            // session exchange their last acknowledgements.
            Poll::Ready(Some(RelayFrame::End(error)))
                if self.attachment.has_session()
                    && error.condition == StreamCondition::SystemShutdown =>
            {
                self.close(error, ctx)
            }
            Poll::Ready(Some(RelayFrame::End(error))) => self.end(error, ctx),
            Poll::Ready(Some(RelayFrame::Disconnected) | None) => self.feed(Input::PeerClosed, ctx),
            Poll::Ready(Some(frame @ RelayFrame::Login(_))) => self.feed(Input::Relay(frame), ctx),
            // The remaining frames, such as heartbeats, need no action here.
            Poll::Ready(Some(_)) => {}
        }
        self.state != State::Closed
    }
}
