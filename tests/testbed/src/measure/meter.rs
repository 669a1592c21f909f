//! The CPU time and the memory of all programs that this process starts.
//!
//! A control group counts microseconds, and includes daemons and processes that have ended.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;

use anyhow::Context;
use rustix::time::{ClockId, clock_gettime};

const MEMORY_SAMPLE_INTERVAL: Duration = Duration::from_millis(20);
/// The time that a stopped daemon may need to leave the group.
const EXIT_TIME_MAX: Duration = Duration::from_secs(5);

/// A control group below that of this process, without limits. Dropping it removes the group.
#[derive(Debug)]
pub struct Meter {
    directory: PathBuf,
}

impl Meter {
    /// Moves this process into a new group. The programs that it starts later inherit the group.
    ///
    /// # Errors
    /// The system has no cgroups of version 2, or this user cannot create one.
    pub fn enter() -> anyhow::Result<Self> {
        let create = || {
            let mounts = fs::read_to_string("/proc/self/mounts")?;
            let groups = fs::read_to_string("/proc/self/cgroup")?;
            let parent = own_group(&mounts, &groups).context("no cgroup2 is mounted")?;

            let name = format!("muster-meter-{:08x}", rand::random::<u32>());
            let directory = parent.join(name);
            fs::create_dir(&directory)?;
            let meter = Self { directory };
            move_to(&meter.directory)?;
            anyhow::Ok(meter)
        };
        create().context("measuring needs root and a writable cgroup file system of version 2")
    }

    /// The CPU time of the programs so far. Only the difference of two results has a meaning.
    ///
    /// # Errors
    /// The group cannot be read.
    pub fn cpu_seconds(&self) -> anyhow::Result<f64> {
        // Reading the own clock first also charges the own time to the group.
        let own = Duration::try_from(clock_gettime(ClockId::ProcessCPUTime))?;
        let text = fs::read_to_string(self.directory.join("cpu.stat"))?;
        let micros = text
            .lines()
            .find_map(|line| line.strip_prefix("usage_usec "))
            .context("cpu.stat has no usage")?;
        Ok(micros.parse::<f64>()? / 1e6 - own.as_secs_f64())
    }

    /// Runs `work`. Also returns the largest growth of the programs' memory meanwhile, in bytes.
    pub fn memory_growth<T>(&self, work: impl FnOnce() -> T) -> (T, u64) {
        let before = self.memory_bytes();
        let (running, ended) = channel::<()>();

        std::thread::scope(|scope| {
            let sampler = scope.spawn(move || {
                let mut peak = 0;
                while ended.recv_timeout(MEMORY_SAMPLE_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                    peak = peak.max(self.memory_bytes());
                }
                peak.max(self.memory_bytes())
            });
            let result = work();
            drop(running);
            let peak = sampler.join().unwrap_or_default();
            (result, peak.saturating_sub(before))
        })
    }

    /// The anonymous resident memory. It omits cached files and the shared buffers of a database.
    fn memory_bytes(&self) -> u64 {
        let pages = |pid: &str| {
            let text = fs::read_to_string(format!("/proc/{pid}/statm")).ok()?;
            let mut fields = text.split(' ').skip(1).flat_map(str::parse::<u64>);
            fields.next()?.checked_sub(fields.next()?)
        };
        let own = std::process::id().to_string();
        let members = fs::read_to_string(self.directory.join("cgroup.procs")).unwrap_or_default();
        let others = members.lines().filter(|pid| *pid != own);
        others.filter_map(pages).sum::<u64>() * rustix::param::page_size() as u64
    }
}

impl Drop for Meter {
    fn drop(&mut self) {
        // The kernel keeps the group if a program still runs in it.
        let _ = self.directory.parent().map(move_to);
        let _ = muster_dev::retry(EXIT_TIME_MAX, || fs::remove_dir(&self.directory));
    }
}

fn move_to(group: &Path) -> std::io::Result<()> {
    fs::write(group.join("cgroup.procs"), std::process::id().to_string())
}

/// The directory of this process's group, from /proc/self/mounts and /proc/self/cgroup.
fn own_group(mounts: &str, groups: &str) -> Option<PathBuf> {
    let root = mounts.lines().find_map(|line| {
        let mut fields = line.split(' ').skip(1);
        fields.next().filter(|_| fields.next() == Some("cgroup2"))
    })?;
    let group = groups.lines().find_map(|line| line.strip_prefix("0::/"))?;
    Some(Path::new(root).join(group))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_own_group_is_in_the_hierarchy_of_version_2() {
        let version_1 = "cgroup /sys/fs/cgroup/cpu cgroup rw,cpu 0 0\n";
        let both = format!("{version_1}none /sys/fs/cgroup/unified cgroup2 rw 0 0\n");
        let groups = "1:cpu:/other\n0::/user.slice/a\n";

        assert_eq!(
            own_group(&both, groups),
            Some("/sys/fs/cgroup/unified/user.slice/a".into())
        );
        assert_eq!(own_group(version_1, groups), None);
    }
}
