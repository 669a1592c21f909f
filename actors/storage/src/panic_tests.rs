//! A panic in a worker of the store ends the process.

use std::os::unix::process::ExitStatusExt;
use std::process::Command;

use muster_kit::WAIT_TIME_MAX;
use rustix::process::{Resource, Rlimit, Signal, setrlimit};

use crate::Config;
use crate::remote::recent_writes::RecentWrites;
use crate::remote::worker_error::WorkerError;
use crate::remote::{Request, worker};

/// Runs the current test again in a child process. There, `start` must cause an abort.
pub(crate) fn assert_aborts<T>(start: impl FnOnce() -> T) {
    const CHILD: &str = "MUSTER_TEST_ABORTS";
    if std::env::var_os(CHILD).is_some() {
        setrlimit(
            Resource::Core,
            Rlimit {
                current: Some(0),
                maximum: Some(0),
            },
        )
        .unwrap();
        let _running = start();
        return std::thread::sleep(WAIT_TIME_MAX);
    }
    let mut child = Command::new(std::env::current_exe().unwrap());
    child
        .args(["--exact", std::thread::current().name().unwrap()])
        .env(CHILD, "1");
    let output = child.output().unwrap();
    assert_eq!(
        output.status.signal(),
        Some(Signal::ABORT.as_raw()),
        "{output:?}"
    );
}

struct FaultyWorker;

impl worker::Worker for FaultyWorker {
    type Outcome = ();
    const SERVER: &str = "test";

    async fn connect(&mut self) -> Result<(), WorkerError> {
        Ok(())
    }

    async fn execute(&mut self, _: &[Request]) -> Result<Vec<()>, WorkerError> {
        Ok(vec![])
    }

    fn recent_writes(&self) -> std::sync::Arc<RecentWrites> {
        RecentWrites::new(&Config::default(), 1)
    }

    fn answer(&mut self, _: Vec<Request>, _: Vec<()>) {}

    async fn probe(&mut self) -> Result<(), WorkerError> {
        panic!("a bug")
    }
}

#[test]
fn the_panic_of_a_remote_worker_ends_the_process() {
    let workers = worker::Workers {
        of_slots: vec![FaultyWorker],
        register: FaultyWorker,
        allows_multi_slot: true,
    };
    let connect = || async { Ok(workers) };
    assert_aborts(|| {
        crate::contract::run(worker::open(&Config::default(), "store", |_, _| 0, connect))
    });
}
