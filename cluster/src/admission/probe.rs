//! Finds out which members of the view are alive, without a link to them.
//!
//! The asking process raises a request number beside the stored view, and keeps the epoch. Every
//! node polls the [register](crate::ViewRegister), and stores the number as its answer. Both sides
//! repeat a write that was overwritten. An idle node writes nothing. The next view has no probe.
//!
//! The *probe* is the request number with its answers. Starting nodes and the recovery of a cluster
//! ask; running nodes answer in `driver/register_calls.rs`.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::{Identity, Incarnation, Member, RegisterError, State, View, ViewRegister};

/// The pause between two reads of the answers.
const READ_EVERY: Duration = Duration::from_millis(100);
/// A member counts as dead after so many reads of one view without its answer: at least 5 s. A
/// store that hangs delays the reads, and therefore does not shorten the time for answers.
const READS_PER_VIEW: usize = 50;
/// The limit of reads while the view keeps changing.
const READS_MAX: usize = 600;
/// The timeout for a connection to a link listener.
const CONNECT_TIME_MAX: Duration = Duration::from_secs(2);

/// Requests and answers in one view. A request removes no answer, so several
/// processes can ask at once.
#[derive(Default, Serialize, Deserialize)]
struct Probe {
    /// The number of the last request. Zero: none.
    request: u64,
    /// The last request that each member has answered.
    answers: BTreeMap<Incarnation, u64>,
}

impl Probe {
    fn has_answered(&self, member: Incarnation, request: u64) -> bool {
        self.answers.get(&member).copied().unwrap_or(0) >= request
    }
}

/// The content of the register.
pub(crate) struct Record {
    pub(crate) view: View,
    /// The identity that replaces the stored one with the next write.
    pub(crate) new_identity: Option<Identity>,
    probe: Probe,
    bytes: Vec<u8>,
}

fn malformed(error: serde_json::Error) -> RegisterError {
    RegisterError(format!("it holds no view: {error}"))
}

impl Record {
    /// Reads the register. None if there has never been a view.
    pub(crate) async fn load(register: &dyn ViewRegister) -> Result<Option<Record>, RegisterError> {
        #[derive(Deserialize)]
        struct Stored {
            #[serde(default)]
            probe: Probe,
        }

        let Some(bytes) = register.load().await? else {
            return Ok(None);
        };

        let Stored { probe } = serde_json::from_slice(&bytes).map_err(malformed)?;
        Ok(Some(Record {
            view: View::from_bytes(&bytes).map_err(malformed)?,
            new_identity: None,
            probe,
            bytes,
        }))
    }

    /// Adds the answer of this member if the answer is missing. Returns whether the
    /// record must be written.
    pub(crate) fn answer(&mut self, me: Incarnation) -> bool {
        let is_missing =
            !self.probe.has_answered(me, self.probe.request) && self.view.member_of(me).is_some();
        if is_missing {
            self.probe.answers.insert(me, self.probe.request);
        }
        is_missing
    }

    /// Writes the probe and a new identity, and keeps all other fields, also those of newer
    /// versions. False if the view has changed.
    pub(crate) async fn write(&self, register: &dyn ViewRegister) -> Result<bool, RegisterError> {
        let mut fields: Map<String, Value> =
            serde_json::from_slice(&self.bytes).map_err(malformed)?;
        fields.insert(
            "probe".to_owned(),
            serde_json::to_value(&self.probe).map_err(malformed)?,
        );
        if let Some(identity) = &self.new_identity {
            fields.insert(
                "identity".to_owned(),
                serde_json::to_value(identity).map_err(malformed)?,
            );
        }

        let epoch = self.view.epoch;
        register
            .compare_and_set(epoch, epoch, Value::Object(fields).to_string().into_bytes())
            .await
    }
}

/// A view, and the members of this view that have answered.
#[derive(Default)]
pub(super) struct ProbeResult {
    pub(super) view: View,
    pub(super) alive: Vec<Member>,
}

/// Asks all members that are not down whether they are alive. Returns early when all have answered,
/// or when a member for which `is_enough` holds has answered.
pub(super) async fn ask(
    register: &dyn ViewRegister,
    is_enough: impl Fn(&Member) -> bool,
) -> Result<ProbeResult, RegisterError> {
    let mut epoch = None;
    let mut request = 0;
    let mut reads = 0;

    for _ in 0..READS_MAX {
        let Some(mut record) = Record::load(register).await? else {
            return Ok(ProbeResult::default());
        };

        // The request is written at first, and again after a new view or another
        // write has removed it.
        if epoch != Some(record.view.epoch) || record.probe.request < request {
            record.probe.request += 1;
            request = record.probe.request;
            reads = 0;
            epoch = record.write(register).await?.then_some(record.view.epoch);
        }

        reads += 1;
        let members = record
            .view
            .members
            .iter()
            .filter(|member| member.state != State::Down)
            .cloned();
        let (alive, silent): (Vec<_>, Vec<_>) =
            members.partition(|member| record.probe.has_answered(member.incarnation, request));
        if silent.is_empty() || alive.iter().any(&is_enough) || reads > READS_PER_VIEW {
            return Ok(ProbeResult {
                view: record.view,
                alive,
            });
        }

        sleep(READ_EVERY).await;
    }
    Err(RegisterError("running nodes keep changing the view".into()))
}

/// The members whose link address accepts connections. This finds members that are paused or
/// cannot reach the store.
pub(super) async fn listening(members: Vec<Member>) -> Vec<Member> {
    let connect = |member: Member| async move {
        timeout(CONNECT_TIME_MAX, TcpStream::connect(member.link?))
            .await
            .ok()?
            .ok()?;
        Some(member)
    };

    let attempts: JoinSet<_> = members.into_iter().map(connect).collect();
    let mut members: Vec<_> = attempts.join_all().await.into_iter().flatten().collect();
    members.sort_by(|a, b| a.node.cmp(&b.node));
    members
}
