//! The record of a run with overload: the state of all clients in each second, and the
//! service that they got.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use serde::Serialize;

use super::{History, Kind, Message};

/// The facts that only a run with overload has.
#[derive(Debug, Default, Serialize)]
pub struct OverloadHistory {
    /// One entry for each second since the start of the run.
    pub seconds: Vec<ClientCounts>,
    /// The command of a fault that the clients have not executed yet.
    pub command: Option<ClientCommand>,
}

/// The clients at the start of a second.
#[derive(Clone, Debug, Default, Serialize)]
pub struct ClientCounts {
    /// The clients that are online, by node.
    pub online: Vec<usize>,
    /// The clients that want to be online, and are not.
    pub waiting: usize,
    /// The logins and resumptions that were completed during the second.
    pub logins: usize,
}

/// A command of a fault to many clients at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub enum ClientCommand {
    /// All clients lose their connections, and resume their sessions.
    Reconnect,
    /// A part of the idle clients end their sessions.
    LogOut,
    /// These clients log in again.
    LogIn,
}

/// The service in one second.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ServiceSecond {
    /// The clients that were online at its start.
    pub online: usize,
    /// The clients that were waiting at its start.
    pub waiting: usize,
    /// Completed logins and resumptions.
    pub logins: usize,
    /// Composed chat messages.
    pub offered: usize,
    /// Chat messages that became both acknowledged and delivered.
    pub goodput: usize,
    /// The 95th percentile of the latency of those messages whose sender and
    /// receiver stayed connected.
    pub p95: Option<Duration>,
}

impl OverloadHistory {
    /// Whether a fault has given this command. Only one call returns true.
    pub fn take_command(&mut self, command: ClientCommand) -> bool {
        self.command.take_if(|given| *given == command).is_some()
    }
}

impl Message {
    /// When the message was both acknowledged and delivered.
    fn completed_at(&self) -> Option<Duration> {
        Some(self.acked_at?.max(self.arrived_at?))
    }
}

impl History {
    /// The service in each second since the start of the run. It is empty in a
    /// run without overload.
    #[must_use]
    pub fn service(&self) -> Vec<ServiceSecond> {
        let of = |counts: &ClientCounts| ServiceSecond {
            online: counts.online.iter().sum(),
            waiting: counts.waiting,
            logins: counts.logins,
            ..ServiceSecond::default()
        };
        let mut seconds: Vec<_> = self
            .overload
            .iter()
            .flat_map(|it| &it.seconds)
            .map(of)
            .collect();
        let mut latencies = vec![Vec::new(); seconds.len()];
        let resumptions: BTreeSet<_> = self
            .disconnections
            .iter()
            .map(|it| (self.sessions[it.life].client, it.to))
            .collect();
        for message in self.chat_messages() {
            if let Some(second) = seconds.get_mut(second_of(message.composed_at)) {
                second.offered += 1;
            }
            let Some(at) = message
                .completed_at()
                .filter(|at| second_of(*at) < seconds.len())
            else {
                continue;
            };
            seconds[second_of(at)].goodput += 1;
            let has_resumed = |client| {
                resumptions
                    .range((client, message.composed_at)..)
                    .next()
                    .is_some_and(|next| *next <= (client, at))
            };
            if !has_resumed(message.from) && !has_resumed(message.to) {
                latencies[second_of(at)].push(at.saturating_sub(message.composed_at));
            }
        }
        for (second, latencies) in seconds.iter_mut().zip(latencies) {
            second.p95 = p95(latencies);
        }
        seconds
    }

    /// The 95th percentile of the latency of the chat messages that were composed in a period, if
    /// there were any. An incomplete message has the latency [`Duration::MAX`].
    #[must_use]
    pub fn latency_p95(&self, period: Range<Duration>) -> Option<Duration> {
        let latency = |message: &Message| {
            message
                .completed_at()
                .map_or(Duration::MAX, |at| at.saturating_sub(message.composed_at))
        };
        p95(self
            .chat_messages()
            .filter(|message| period.contains(&message.composed_at))
            .map(latency)
            .collect())
    }

    fn chat_messages(&self) -> impl Iterator<Item = &Message> {
        self.messages
            .iter()
            .filter(|message| message.kind == Kind::Pair)
    }
}

/// The index of the second that contains a time.
#[must_use]
pub fn second_of(time: Duration) -> usize {
    usize::try_from(time.as_secs()).unwrap_or(usize::MAX)
}

fn p95(mut latencies: Vec<Duration>) -> Option<Duration> {
    latencies.sort_unstable();
    latencies.get(latencies.len() * 95 / 100).copied()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::Disconnection;
    use crate::invariants::testing::{at, life, message};

    #[test]
    fn a_message_is_complete_when_it_is_both_acknowledged_and_delivered() {
        let sent = |acked: Option<u64>, arrived: Option<u64>| Message {
            acked_at: acked.map(at),
            arrived_at: arrived.map(at),
            ..message(Kind::Pair)
        };
        let mut history = History {
            messages: vec![sent(Some(1), Some(2)), sent(Some(2), Some(0))],
            overload: Some(OverloadHistory {
                seconds: vec![ClientCounts::default(); 3],
                command: None,
            }),
            ..History::default()
        };
        assert_eq!(history.latency_p95(at(0)..at(1)), Some(at(2)));
        history
            .messages
            .extend([sent(Some(1), None), sent(None, Some(1))]);
        assert_eq!(history.latency_p95(at(0)..at(1)), Some(Duration::MAX));
        let rows: Vec<_> = history
            .service()
            .iter()
            .map(|it| (it.offered, it.goodput, it.p95))
            .collect();
        assert_eq!(rows, [(4, 0, None), (0, 0, None), (0, 2, Some(at(2)))]);
        let why = String::new();
        let tried = Vec::new();
        history.sessions.push(life(1));
        history.disconnections.push(Disconnection {
            life: 0,
            from: at(0),
            to: at(1),
            left: 0,
            cause: muster_testbed::client::LossCause::Other,
            why,
            tried,
            found: 1,
            h: 0,
        });
        assert_eq!(
            (history.service()[2].goodput, history.service()[2].p95),
            (2, None)
        );
    }
}
