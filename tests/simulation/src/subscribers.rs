//! Clients that get the messages of the persistent room without entering it (MucSub). One resumes
//! its session, one ends each session after a second, and one logs in only at the end.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use muster_proto::archive::HISTORY;
use muster_proto::ns::{MUC_OWNER, MUCSUB};
use tokio::task::spawn_local;
use tokio::time::{Instant, sleep};

use crate::archives;
use crate::client::session::{Kind, Message};
use crate::client::{Client, PERSISTENT_ROOM, Role};
use crate::fault::FaultTargets;
use crate::invariant::Invariant;
use crate::oracle::{Oracle, Phase};
use crate::rng::Rng;
use crate::sites::{User, account, room};

/// The numbers of the accounts.
const NUMBERS: [usize; 3] = [300, 301, 302];
/// The time limit for the last messages. An account repeats a lost read after ten seconds.
const CATCH_UP_TIME_MAX: Duration = Duration::from_secs(45);

/// The names of the accounts.
pub(crate) fn users() -> [String; 3] {
    NUMBERS.map(|number| format!("u{number}"))
}

/// The address of the room.
pub(crate) fn address() -> String {
    room(&format!("r{PERSISTENT_ROOM}"))
}

/// The subscribers of a history.
pub(crate) struct Subscribers {
    /// Has only their sessions, so the checks of the other clients do not count them.
    oracle: Rc<Oracle>,
    /// The client that logs in at the end.
    sleeper: Client,
}

impl Subscribers {
    /// Subscribes the accounts, which must exist, and starts their clients. `owner` is a client of
    /// the room's owner. `locate` gives the present cluster of an address.
    pub(crate) async fn start(
        owner: &User,
        locate: impl Fn(&str) -> FaultTargets + Clone + 'static,
        rng: &mut Rng,
    ) -> Self {
        let field = "<field var='allow_subscription'><value>1</value></field>";
        let form = format!("<x xmlns='jabber:x:data' type='submit'>{field}</x>");
        let configuration = format!("<query xmlns='{MUC_OWNER}'>{form}</query>");
        let subscriptions = users().map(|user| {
            let event = "<event node='urn:xmpp:mucsub:nodes:messages'/>";
            let jid = account(&user);
            format!("<subscribe xmlns='{MUCSUB}' jid='{jid}' nick='{user}'>{event}</subscribe>")
        });
        for request in [configuration].into_iter().chain(subscriptions) {
            let answer = owner.ask("set", &address(), &request).await;
            assert_eq!(answer.attr("type"), Some("result"), "{}", answer.xml);
        }

        let oracle = Rc::new(Oracle::new(locate(&address()).history, vec![]));
        let [resuming, returning, sleeper] = NUMBERS.map(|number| {
            let role = Role {
                number,
                peers: vec![],
                rooms: vec![],
                pace: 500,
                asks_again: false,
                ends: false,
            };
            let jid = account(&format!("u{number}"));
            let first = locate(&jid);
            let locate = locate.clone();
            Client::new(role, rng.fork(), first.network, first.nodes, oracle.clone())
                .among_sites(move || locate(&jid))
        });

        spawn_local(resuming.run());
        spawn_local(returning.with_short_sessions(true).run());
        Self { oracle, sleeper }
    }

    /// Lets the clients keep their sessions.
    pub(crate) fn rest(&self) {
        self.oracle.set_phase(Phase::Rest);
    }

    /// Checks that each subscriber gets each acknowledged message of the room's archive, and that
    /// each session gets its messages once and in the order of that archive.
    pub(crate) async fn check(self, cluster_of_room: &FaultTargets, senders: &Oracle) {
        let Self { oracle, sleeper } = self;
        spawn_local(sleeper.run());
        let archive = archives::read(&cluster_of_room.store, HISTORY.key(address())).await;
        let accepted = BTreeSet::from_iter(senders.accepted());
        let due = archive.iter().map(|(message, _)| message);
        let due: BTreeSet<&Message> = due.filter(|it| accepted.contains(*it)).collect();

        let missing = || {
            let deliveries = oracle.deliveries();
            let mut missing = vec![];
            for message in &due {
                let received = deliveries.get(*message).map(|it| &it.received);
                let lacks = |number: &usize| received.is_none_or(|it| !it.contains_key(number));
                let numbers = NUMBERS.into_iter().filter(lacks);
                missing.extend(numbers.map(|it| format!("u{it} misses {}", message.id(0))));
            }
            missing
        };
        let began = Instant::now();
        while !missing().is_empty() && began.elapsed() < CATCH_UP_TIME_MAX {
            sleep(Duration::from_millis(500)).await;
        }

        for what in missing() {
            senders.fault(Invariant::SubscribersServed, &what);
        }
        for (invariant, what) in oracle.faults() {
            // A subscriber whose session has ended gets its messages in the next one.
            if invariant != Invariant::SessionSurvives {
                senders.fault(invariant, &what);
            }
        }
        for number in NUMBERS {
            let received = oracle.received_by(number, &Kind::Room);
            for (invariant, what) in archives::differences(&archive, &[], &received) {
                senders.fault(invariant, &format!("subscriber u{number}: {what}"));
            }
        }
    }
}
