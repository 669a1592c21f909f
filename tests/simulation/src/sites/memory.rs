//! Checks that memory does not grow with the length of a cut. The checker measures the whole
//! process, so its test must run alone.

use std::process::Command;
use std::time::Duration;

use tokio::time::sleep;

use super::{Layout, MANTUA, SITES, User, VERONA, World, simulate};

/// The size of the body of each message.
const BODY_BYTES: usize = 20_000;
/// The number of messages before the first measurement. They fill all buffers.
const FIRST_MESSAGES: usize = 200;
/// The number of messages between the two measurements.
const MESSAGES: usize = 600;
/// This variable is set in the process that runs a test alone.
const IS_ALONE: &str = "SIMULATION_IS_ALONE";
/// With these variables, glibc returns each freed body to the system. So gaps in the heap do
/// not count as growth.
const RETURN_MEMORY: [(&str, &str); 2] = [
    ("MALLOC_MMAP_THRESHOLD_", "16384"),
    ("MALLOC_TRIM_THRESHOLD_", "0"),
];

/// Runs the test with this full name in a process of its own. There, `test` is called.
///
/// # Panics
/// The test fails.
pub fn run_alone(name: &str, test: impl FnOnce()) {
    if std::env::var_os(IS_ALONE).is_some() {
        return test();
    }
    let mut command = Command::new(std::env::current_exe().expect("the test program exists"));
    let output = command
        .args(["--exact", name])
        .env(IS_ALONE, "1")
        .envs(RETURN_MEMORY)
        .output()
        .expect("the test program starts");
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(
        output.status.success() && text.contains(" 1 passed"),
        "{text}"
    );
}

/// The resident memory of the process without the records of the stores, in bytes.
fn memory_outside_stores(world: &World) -> f64 {
    let status =
        std::fs::read_to_string("/proc/self/status").expect("Linux shows the status of a process");
    let line = status
        .lines()
        .find_map(|line| line.strip_prefix("RssAnon:"))
        .expect("it has this line");
    let kilobytes: f64 = line
        .trim_end_matches("kB")
        .trim()
        .parse()
        .expect("a number");
    let mut stored = 0;
    for site in SITES {
        world
            .site(site)
            .store
            .scan(|record| stored += record.value.len())
    }
    kilobytes * 1_024.0 - stored as f64
}

async fn write(sender: &User, to: &str, numbers: std::ops::Range<usize>) {
    let padding = "x".repeat(BODY_BYTES);
    for number in numbers {
        sender.send(&format!(
            "<message to='{to}' type='chat' id='m{number}'><body>{padding}</body></message>"
        ));
        sleep(Duration::from_millis(30)).await;
    }
    sleep(Duration::from_secs(2)).await;
}

/// Writes to a site that is cut off for two days. Returns the growth of the memory, as a part of
/// the growth of the backlog.
///
/// # Panics
/// The backlog does not arrive completely and in order, or it ends the session of its receiver.
pub fn memory_growth_during_a_cut() -> f64 {
    // The sender writes the whole backlog within one minute of monotonic time.
    let layout = Layout {
        configure: |_, options| {
            options.limits.sent_bytes_per_minute_max = 2 * (FIRST_MESSAGES + MESSAGES) * BODY_BYTES
        },
        ..Layout::default()
    };
    simulate(layout, async |world| {
        let romeo = world.user(VERONA, "romeo").await;
        let juliet = world.user(MANTUA, "juliet").await;
        world.cut_off(MANTUA);
        sleep(Duration::from_secs(16)).await;
        write(&romeo, juliet.bare(), 0..FIRST_MESSAGES).await;
        // The start of the nodes leaves gaps in the heap. Bodies in these gaps would
        // not count as growth.
        let _filled_gaps = std::hint::black_box(vec![vec![1_u8; BODY_BYTES]; MESSAGES]);
        let before = memory_outside_stores(&world);
        let numbers = FIRST_MESSAGES..FIRST_MESSAGES + MESSAGES;
        tokio::join!(
            write(&romeo, juliet.bare(), numbers),
            world.pass_two_days(Duration::from_secs(18), || true)
        );
        let growth = memory_outside_stores(&world) - before;
        world.heal();
        for number in 0..FIRST_MESSAGES + MESSAGES {
            let message = juliet.expect_all(&["<message", "urn:xmpp:delay"]).await;
            assert_eq!(message.attr("id"), Some(&*format!("m{number}")));
        }
        assert_eq!((romeo.end(), juliet.end()), (None, None));
        growth / (MESSAGES * BODY_BYTES) as f64
    })
}
