//! The settings of the load `platform`, and the receiver of its journal.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use muster_kit::platform::GROUPS;
use muster_testbed::client::Accounts;
use muster_testbed::{DOMAIN, Testbed, interrupt};
use serde_json::Value;

use super::{Plan, traffic_of};
use crate::history::{History, MessageId};
use crate::invariants::required_records;
use crate::traffic::PLATFORM;

const JOURNAL: &str = "vault";
/// The time limit for the wall to reach all sites, and for the last records to arrive.
const WAIT_TIME_MAX: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The receiver of the journal. Its threads end with the process.
pub(super) struct JournalReceiver {
    path: PathBuf,
    /// A deliberate defect: the receiver accepts each tenth record without keeping it.
    loses_records: bool,
    records: Mutex<Records>,
}

struct Records {
    /// All records, for `muster journal verify`.
    file: File,
    /// The ids of the records of each message and event. A repeated request has the same ids.
    ids: BTreeMap<(MessageId, String), BTreeSet<String>>,
    /// The numbers of the received records, by address and chain. The defect omits none.
    numbers: BTreeMap<(String, u64), BTreeSet<u64>>,
}

/// If the plan has the load, switches on the lists of conversations, the wall, and a
/// journal of all addresses.
pub(super) fn start(
    plan: &Plan,
    testbeds: &[Testbed],
    accounts: &Accounts,
    out: &Path,
) -> anyhow::Result<Option<Arc<JournalReceiver>>> {
    let Some(position) = plan.loads.iter().position(|load| load == PLATFORM) else {
        return Ok(None);
    };
    let first: usize = traffic_of(plan, DOMAIN)?[..position]
        .iter()
        .map(|traffic| traffic.clients())
        .sum();
    let run =
        |testbed: &Testbed, line: &str| testbed.nodes[0].run(&Vec::from_iter(line.split(' ')));
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let path = out.join("journal.json");
    let url = format!("http://{}", listener.local_addr()?);
    let records = Mutex::new(Records {
        file: File::create(&path)?,
        ids: BTreeMap::new(),
        numbers: BTreeMap::new(),
    });
    let receiver = Arc::new(JournalReceiver {
        path,
        loses_records: plan.has_defects(),
        records,
    });
    let shared = receiver.clone();
    std::thread::spawn(move || {
        for (stream, receiver) in listener.incoming().flatten().zip(std::iter::repeat(shared)) {
            std::thread::spawn(move || receiver.serve(&stream));
        }
    });
    for testbed in testbeds {
        run(testbed, "config set archive.inbox=true")?;
        run(
            testbed,
            &format!("webhook add {JOURNAL} {url} --journal --batch-max 100 --addresses *"),
        )?;
    }
    let primary = &testbeds[0];
    let [east, west] = GROUPS;
    for (index, group) in GROUPS.iter().enumerate() {
        let members = [0, 1]
            .map(|it| accounts.bare(first + 2 * index + it))
            .join(" ");
        run(
            primary,
            &format!("group add {group} --name {group} --rooms {group}@conference.{DOMAIN}"),
        )?;
        run(primary, &format!("group add-member {group} {members}"))?;
    }
    run(primary, &format!("group set {east} --sees {west}"))?;
    let file = out.join("wall.toml");
    let count_only = plan.has_defects();
    let wall = format!(
        "[[rules]]\nname = 'wall'\nfrom = ['group:{DOMAIN}/{east}']\nto = ['group:{DOMAIN}/{west}']\n\
         both_ways = true\naction = 'refuse'\ncount_only = {count_only}\n"
    );
    std::fs::write(&file, wall)?;
    primary.nodes[0].run(&["rules", "set", &file.to_string_lossy()])?;
    let from = accounts.bare(first + 1);
    let to = accounts.bare(first + 3);
    for node in testbeds[1..plan.sites]
        .iter()
        .flat_map(|site| &site.nodes[..site.config.nodes])
    {
        let has_wall = || {
            node.run(&["rules", "explain", &from, &to])
                .is_ok_and(|text| text.contains("wall"))
        };
        anyhow::ensure!(wait_until(has_wall)?, "the wall does not reach all sites");
    }
    Ok(Some(receiver))
}

/// Returns whether the condition holds in time.
fn wait_until(holds: impl Fn() -> bool) -> anyhow::Result<bool> {
    let since = Instant::now();
    while !holds() && since.elapsed() < WAIT_TIME_MAX {
        interrupt::sleep(POLL_INTERVAL)?;
    }
    Ok(holds())
}

impl JournalReceiver {
    fn records(&self) -> MutexGuard<'_, Records> {
        self.records
            .lock()
            .expect("no thread panics while it holds the lock")
    }

    /// Answers the requests of one connection, until it ends.
    fn serve(&self, mut stream: &TcpStream) -> io::Result<()> {
        let mut reader = BufReader::new(stream);
        loop {
            let headers = reader
                .by_ref()
                .lines()
                .map_while(Result::ok)
                .take_while(|line| !line.is_empty());
            let length = |line: String| {
                line.to_lowercase()
                    .strip_prefix("content-length: ")?
                    .parse::<usize>()
                    .ok()
            };
            let mut body = vec![0; headers.filter_map(length).sum()];
            reader.read_exact(&mut body)?;
            serde_json::from_slice::<Vec<Value>>(&body)?
                .iter()
                .try_for_each(|record| self.keep(record))?;
            stream.write_all(b"HTTP/1.1 204 No Content\r\n\r\n")?;
        }
    }

    fn keep(&self, record: &Value) -> io::Result<()> {
        let is_lost = self.loses_records
            && record["number"]
                .as_u64()
                .is_some_and(|number| number % 10 == 5);
        let [id, event, event_id] =
            ["id", "event", "event_id"].map(|name| record[name].as_str().unwrap_or_default());
        let message = id.strip_prefix('m').and_then(|number| number.parse().ok());
        let (chain, number) = position(record["address"].as_str().unwrap_or_default(), record);
        let mut records = self.records();
        records.numbers.entry(chain).or_default().insert(number);
        if let Some(message) = message.filter(|_| record["content"] == "text") {
            records
                .ids
                .entry((message, event.to_owned()))
                .or_default()
                .extend((!is_lost).then(|| event_id.to_owned()));
        }
        if is_lost {
            Ok(())
        } else {
            records.file.write_all(format!("{record}\n").as_bytes())
        }
    }

    /// Waits for the required records, counts them, and verifies the chains.
    pub(super) fn conclude(
        &self,
        testbeds: &[Testbed],
        history: &mut History,
    ) -> anyhow::Result<()> {
        let required = required_records(history);
        wait_until(|| {
            required
                .iter()
                .all(|key| self.records().ids.contains_key(key))
        })?;
        // A recovered site continues its chains from an older store (docs/journal.md).
        let is_recovered = history
            .sites
            .as_ref()
            .is_some_and(|sites| sites.rollback.is_some());
        let state = history.final_state.platform.get_or_insert_default();
        for key in required {
            let count = self.records().ids.get(&key).map_or(0, BTreeSet::len);
            state.records.push((key.0, key.1, count));
        }
        if !is_recovered {
            state.chain_violations.extend(self.verify(testbeds)?);
        }
        Ok(())
    }

    /// Waits for the records up to the present heads of all clusters. Returns the output of a
    /// failed verification.
    fn verify(&self, testbeds: &[Testbed]) -> anyhow::Result<Option<String>> {
        let mut verify = testbeds[0].nodes[0].command(&["journal", "verify", JOURNAL]);
        verify.arg(&self.path);
        for (site, testbed) in testbeds.iter().enumerate() {
            let file = self.path.with_file_name(format!("heads-{site}.json"));
            let heads = testbed.nodes[0]
                .command(&["journal", "heads", JOURNAL])
                .output()?
                .stdout;
            std::fs::write(&file, &heads)?;
            verify.arg("--heads").arg(file);
            let snapshot: Value = serde_json::from_slice(&heads)?;
            let heads = || snapshot["heads"].as_object().into_iter().flatten();
            // After a timeout, the verification names the missing records.
            wait_until(|| heads().all(|(address, head)| self.has_received(address, head)))?;
        }
        // The lock keeps the file unchanged.
        let done = (self.records(), verify.output()?).1;
        let output =
            String::from_utf8_lossy(&[done.stderr, done.stdout].concat()).replace('\n', "; ");
        Ok((!done.status.success()).then_some(output))
    }

    /// Whether all records of a chain up to this head have arrived.
    fn has_received(&self, address: &str, head: &Value) -> bool {
        let records = self.records();
        let (chain, last) = position(address, head);
        records
            .numbers
            .get(&chain)
            .is_some_and(|numbers| numbers.range(..=last).count() as u64 == last)
    }
}

/// The chain and the number of a record or a head.
fn position(address: &str, value: &Value) -> ((String, u64), u64) {
    let [chain, number] = ["chain", "number"].map(|name| value[name].as_u64().unwrap_or_default());
    ((address.to_owned(), chain), number)
}
