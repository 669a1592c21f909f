//! The relay of a client's stream to the home of its account. [`muster_proto::stream::relay`]
//! has the decisions.
//!
//! The socket at the visited site reads from one side only while it has nothing to
//! write to the other.
//!
//! The two sockets exchange *frames* over a connection of their own, the *link*.

mod home;
mod link;

use std::task::Poll;
use std::time::Duration;

use actix::{ActorFutureExt, AsyncContext, Context, SpawnHandle, WrapFuture};
use jid::BareJid;
use muster_proto::site::SiteId;
use muster_proto::stream::Input;
use muster_proto::stream::relay::{
    DATA_BYTES_MAX, RelayEffect, RelayFrame, RelayedClient, RelayedStream,
};

pub use self::home::ScramHashes;
use self::link::HEARTBEAT_TIME;
pub use self::link::RelayLink;
use super::io::Io;
use super::listener::ListenerTls;
use super::{CLOSE_TIME_MAX, Socket, State};
pub use home::accept_relay;

/// How long a node that ends a relayed stream waits for the home to write the error.
const END_TIME_MAX: Duration = Duration::from_secs(2);
/// The same for a planned close, in which the home waits for the client's last stanzas.
const PLANNED_END_TIME_MAX: Duration = Duration::from_secs(10);
/// The number of frames that the socket takes before it writes to its client.
const FRAMES_MAX: usize = 64;
/// For the log.
const LOST: &str = "the connection to the home site of the account was lost";

/// The connection of a visited site to the home.
pub(super) struct HomeConnection {
    link: RelayLink,
    heartbeats: SpawnHandle,
}

impl Socket {
    /// Performs an effect of a stream that is relayed, or is about to be.
    pub(super) fn perform_relay(&mut self, effect: RelayEffect, ctx: &mut Context<Self>) {
        match effect {
            RelayEffect::FindHashes(home, account) => self.find_hashes(home, account, ctx),
            RelayEffect::Connect(home, stream, login) => {
                self.connect_to_home(home, *stream, login, ctx)
            }
            RelayEffect::Send(frame) => self.send_frame(&frame, ctx),
            RelayEffect::TakenOver => {
                crate::runtime::metrics::muster_site_relayed_streams_total().increment(1);
                // The login is over, so the connection leaves the limits and the queue for logins.
                self.admission.release_permit();

                // The home has accepted the login, and paces the further input.
                if let Some(mut turn) = self.admission.login.take() {
                    turn.note_login(self.stream.account());
                    turn.complete();
                }

                if let Some(login) = &self.login {
                    login.stop_timer(ctx);
                }
            }
            RelayEffect::Disconnect => self.disconnect_from_home(ctx),
        }
    }

    /// Asks the home which SCRAM hashes the account has, and gives the answer to the stream.
    fn find_hashes(&self, home: SiteId, account: BareJid, ctx: &mut Context<Self>) {
        let context = self.context.clone();
        let hashes = async move { context.sites.ask(home, ScramHashes { account }).await.ok() };
        ctx.spawn(hashes.into_actor(self).map(|hashes, socket, ctx| {
            socket.feed(Input::Hashes(hashes), ctx);
            socket.wake();
        }));
    }

    /// Opens a link to the home. Its first frames describe the client and carry the client's login.
    fn connect_to_home(
        &self,
        home: SiteId,
        stream: RelayedStream,
        login: RelayFrame,
        ctx: &mut Context<Self>,
    ) {
        let client = RelayedClient {
            address: self.peer(),
            is_rate_limited: self.listener.rate_limited,
            is_direct_tls: self.listener.tls == ListenerTls::Direct,
            stream,
        };

        let context = self.context.clone();
        let dialled = async move { context.sites.required()?.open_relay(home).await };
        // The empty closure is the action for a client that leaves during the wait.
        self.await_for_client(
            dialled,
            |_| (),
            ctx,
            move |dialled, socket, ctx| match dialled {
                _ if socket.state != State::Open => {}
                Ok(connection) => {
                    let mut link = RelayLink::new(connection);
                    link.send(&RelayFrame::Open(Box::new(client)));
                    link.send(&login);
                    let heartbeats = ctx.run_interval(HEARTBEAT_TIME, Self::watch_home);
                    socket.login.get_or_insert_default().home =
                        Some(Box::new(HomeConnection { link, heartbeats }));
                }
                Err(error) => socket.feed(Input::RelayLost(error.to_string()), ctx),
            },
        );
    }

    fn home_link(&mut self) -> Option<&mut RelayLink> {
        Some(&mut self.login.as_mut()?.home.as_mut()?.link)
    }

    /// Sends a heartbeat to the home, and gives the link up if the home has fallen silent.
    fn watch_home(&mut self, ctx: &mut Context<Self>) {
        let context = self.context.clone();
        if self
            .home_link()
            .is_some_and(|link| !link.beat(&context.options.sites))
        {
            self.on_home_lost(ctx);
        }
        self.wake();
    }

    /// Sends a frame to the other end of the relay. After a frame that ends the stream, the visited
    /// site waits only briefly for the home.
    fn send_frame(&mut self, frame: &RelayFrame, ctx: &mut Context<Self>) {
        if let Io::Relay(link) = &mut self.io {
            // This socket is at the home. The output that waits for the client must
            // leave before the frame.
            link.send(&RelayFrame::Data(self.unsent.take()));
            return link.send(frame);
        }

        let Some(link) = self.home_link() else {
            return self.feed(Input::RelayLost(LOST.into()), ctx);
        };
        link.send(frame);

        // `End` asks the home to end the stream with an error. `Disconnected` reports that the
        // client's connection is gone.
        let time_max = match frame {
            RelayFrame::End(_) if self.stream.wants_bytes() => PLANNED_END_TIME_MAX,
            RelayFrame::End(_) => END_TIME_MAX,
            RelayFrame::Disconnected => CLOSE_TIME_MAX,
            _ => return,
        };

        ctx.run_later(time_max, |socket, ctx| {
            socket.on_home_lost(ctx);
            socket.wake();
        });
    }

    fn disconnect_from_home(&mut self, ctx: &mut Context<Self>) {
        if let Some(home) = self.login.as_mut().and_then(|login| login.home.take()) {
            ctx.cancel_future(home.heartbeats);
        }
    }

    fn on_home_lost(&mut self, ctx: &mut Context<Self>) {
        self.disconnect_from_home(ctx);
        self.feed(Input::RelayLost(LOST.into()), ctx);
    }

    /// Whether bytes of the client wait for the home. The socket reads no further ones meanwhile.
    pub(super) fn is_home_busy(&self) -> bool {
        self.login
            .as_ref()
            .and_then(|login| login.home.as_ref())
            .is_some_and(|home| home.link.is_busy())
    }

    /// Writes to the home, and takes its frames once the client has read the earlier ones. Returns
    /// whether any has arrived.
    pub(super) fn exchange_with_home(
        &mut self,
        cx: &mut std::task::Context<'_>,
        ctx: &mut Context<Self>,
    ) -> bool {
        let Some(link) = self.home_link() else {
            return false;
        };

        // After an error the last frames of the home can still be read. The end of the
        // connection follows them.
        let _ = link.poll_flush(cx);
        if self.unsent.len() > 0 || self.state != State::Open {
            return false;
        }

        let mut frames = 0;
        while frames < FRAMES_MAX
            && self.unsent.len() < DATA_BYTES_MAX
            && self.state == State::Open
            && let Some(Poll::Ready(frame)) = self.home_link().map(|link| link.poll_frame(cx))
        {
            frames += 1;
            match frame {
                Some(RelayFrame::Data(bytes)) if self.stream.is_relayed() => {
                    self.unsent.buffer().extend_from_slice(&bytes)
                }
                Some(RelayFrame::Heartbeat) => {}
                // The client has enabled stream management. If this process is killed, a TCP reset
                // lets it notice that at once.
                Some(RelayFrame::Managed) => self.io.reset_unless_shut_down(),
                Some(frame) => self.feed(Input::Relay(frame), ctx),
                None => self.on_home_lost(ctx),
            }
        }

        frames > 0
    }
}
