//! The processor time that this process has used, and its limit: the cores, or the CPU quota
//! of a control group.
//!
//! A simulated node gets the values of its simulated processor.

use std::fs::read_to_string;
use std::path::Path;
use std::time::Duration;

use muster_cluster::simulation;
use rustix::time::{ClockId, clock_gettime};

/// The processor time of all threads.
pub(super) fn process_time() -> Duration {
    cpu_time(ClockId::ProcessCPUTime)
}

/// The processor time of this thread.
///
/// Frequent readings are costly under a CPU quota. Linux enforces the quota at each one, and so
/// cuts the work into shorter slices.
pub(super) fn thread_time() -> Duration {
    cpu_time(ClockId::ThreadCPUTime)
}

/// Runs long work, and also returns its processor time.
pub(crate) fn timed<T>(work: impl FnOnce() -> T) -> (T, Duration) {
    let before = thread_time();
    let result = work();
    (result, thread_time().saturating_sub(before))
}

fn cpu_time(clock: ClockId) -> Duration {
    match simulation::cpu_usage() {
        Some(usage) => usage.running,
        None => clock_gettime(clock).try_into().unwrap_or_default(),
    }
}

/// The cores that the process may use now. Infinite if the system tells no limit.
pub(super) fn cores() -> f64 {
    if let Some(usage) = simulation::cpu_usage() {
        return usage.cores;
    }

    let groups = read_to_string("/proc/self/cgroup").unwrap_or_default();
    affinity().min(quota(&groups, Path::new("/sys/fs/cgroup")))
}

#[cfg(target_os = "linux")]
fn affinity() -> f64 {
    rustix::thread::sched_getaffinity(None).map_or(f64::INFINITY, |cores| cores.count().into())
}

#[cfg(not(target_os = "linux"))]
fn affinity() -> f64 {
    f64::INFINITY
}

/// The smallest quota of these groups and their ancestors, in cores. `groups` has the
/// format of cgroups(7).
fn quota(groups: &str, mount: &Path) -> f64 {
    let of_group = |line: &str| {
        let (controllers, path) = line.split_once(':')?.1.split_once(":/")?;
        let is_v2 = controllers.is_empty();
        if !is_v2 && controllers.split(',').all(|name| name != "cpu") {
            return None;
        }

        // In a container, only the root of the path may exist.
        let quotas = Path::new(path).ancestors().filter_map(|group| {
            let read = |name| read_to_string(mount.join(controllers).join(group).join(name)).ok();
            let number = |text: &str| {
                text.trim()
                    .parse::<u32>()
                    .ok()
                    .filter(|it| *it > 0)
                    .map(f64::from)
            };

            if is_v2 {
                read("cpu.max")?
                    .split_once(' ')
                    .and_then(|(max, of)| Some(number(max)? / number(of)?))
            } else {
                Some(number(&read("cpu.cfs_quota_us")?)? / number(&read("cpu.cfs_period_us")?)?)
            }
        });
        quotas.reduce(f64::min)
    };

    groups
        .lines()
        .filter_map(of_group)
        .fold(f64::INFINITY, f64::min)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_quota_is_the_smallest_one_of_the_group_and_its_ancestors() {
        let mount = tempfile::tempdir().unwrap();
        for (file, text) in [
            ("pod/cpu.max", "150000 100000\n"),
            ("pod/free/cpu.max", "max 100000\n"),
            ("pod/small/cpu.max", "25000 100000\n"),
            ("cpu,cpuacct/cpu.cfs_quota_us", "200000\n"),
            ("cpu,cpuacct/cpu.cfs_period_us", "100000\n"),
            ("cpu/cpu.cfs_quota_us", "-1\n"),
            ("cpu/cpu.cfs_period_us", "100000\n"),
        ] {
            let path = mount.path().join(file);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }
        for (groups, cores) in [
            ("0::/pod/free\n", 1.5),
            ("0::/pod/small\n", 0.25),
            (
                "3:memory:/pod\n2:cpu,cpuacct:/docker/unmounted\n0::/\n",
                2.0,
            ),
            ("1:cpu:/\n", f64::INFINITY),
            ("", f64::INFINITY),
        ] {
            assert_eq!(quota(groups, mount.path()), cores, "{groups}");
        }
    }
}
