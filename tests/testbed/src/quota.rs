//! CPU quotas: a control group that gives its processes a share of a core. Both
//! versions of cgroups work.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context, ensure};

use crate::measure::Processes;

/// The usual period. A process that has used its quota waits until the period ends, so a long
/// period acts as a pause.
const PERIOD_US: f64 = 10_000.0;
/// The kernel refuses a smaller quota. A small share therefore has a longer period.
const QUOTA_US_MIN: f64 = 1000.0;
/// The smallest share. The kernel refuses a period above one second.
const SHARE_MIN: f64 = 0.001;

/// A control group. Dropping it moves its processes to the root group and removes it.
#[derive(Debug)]
pub struct Quota {
    directory: PathBuf,
    is_version_2: bool,
}

impl Quota {
    /// Creates a group without processes and without a limit.
    ///
    /// # Errors
    /// No cgroup hierarchy has the CPU controller, or this user cannot write to it.
    pub fn new() -> anyhow::Result<Self> {
        static COUNT: AtomicUsize = AtomicUsize::new(0);
        let name = format!(
            "muster-{}-{}",
            std::process::id(),
            COUNT.fetch_add(1, Ordering::Relaxed)
        );
        let create = || {
            let (root, is_version_2) = cpu_hierarchy(&fs::read_to_string("/proc/self/mounts")?);
            if is_version_2 {
                write(&root.join("cgroup.subtree_control"), "+cpu")?;
            }
            let directory = root.join(name);
            fs::create_dir(&directory)
                .with_context(|| format!("{} cannot be created", directory.display()))?;
            anyhow::Ok(Self {
                directory,
                is_version_2,
            })
        };
        create().context(
            "CPU quotas need root and a writable cgroup file system with the CPU controller",
        )
    }

    /// Moves a process and its descendants into the group. Their later children start in it.
    ///
    /// # Errors
    /// The process does not exist.
    pub fn add(&self, pid: u32) -> anyhow::Result<()> {
        let members = self.directory.join("cgroup.procs");
        write(&members, &pid.to_string())?;
        for descendant in Processes::new(vec![pid]).family() {
            // A descendant may have ended meanwhile.
            let _ = write(&members, &descendant.to_string());
        }
        Ok(())
    }

    /// Limits all processes of the group together to a share of one core, such as 0.12.
    /// `None` lifts the limit.
    ///
    /// # Errors
    /// The share is below 0.001, or the kernel refuses it.
    pub fn set(&self, share: Option<f64>) -> anyhow::Result<()> {
        ensure!(
            share.is_none_or(|share| share >= SHARE_MIN),
            "a share of a core is at least {SHARE_MIN}"
        );
        let files = settings(share, self.is_version_2);
        files
            .iter()
            .try_for_each(|(name, value)| write(&self.directory.join(name), value))
    }

    /// The user and system time of the present members since their start, with that of
    /// their ended children.
    #[must_use]
    pub fn cpu(&self) -> Duration {
        Processes::new(self.members()).cpu()
    }

    /// Sets the share of a server, which may not run at present. The first call creates its group.
    pub(crate) fn limit(
        quota: &mut Option<Self>,
        pid: Option<u32>,
        share: Option<f64>,
    ) -> anyhow::Result<()> {
        let quota = match quota {
            Some(quota) => quota,
            None => quota.insert(Self::new()?),
        };
        pid.into_iter().try_for_each(|pid| quota.add(pid))?;
        quota.set(share)
    }

    fn members(&self) -> Vec<u32> {
        let text = fs::read_to_string(self.directory.join("cgroup.procs")).unwrap_or_default();
        text.lines().flat_map(str::parse).collect()
    }
}

impl Drop for Quota {
    fn drop(&mut self) {
        for pid in self.members() {
            // A member may have ended meanwhile.
            let _ = write(
                &self.directory.with_file_name("cgroup.procs"),
                &pid.to_string(),
            );
        }
        if let Err(error) = fs::remove_dir(&self.directory) {
            eprintln!("{} cannot be removed: {error}", self.directory.display());
        }
    }
}

fn write(file: &Path, value: &str) -> anyhow::Result<()> {
    fs::write(file, value)
        .with_context(|| format!("{value} cannot be written to {}", file.display()))
}

/// The root of the hierarchy with the CPU controller, and whether it has version 2. A controller is
/// in only one hierarchy.
fn cpu_hierarchy(mounts: &str) -> (PathBuf, bool) {
    let version_1 = mounts
        .lines()
        .find_map(|line| match line.split(' ').collect::<Vec<_>>()[..] {
            [_, path, "cgroup", options, ..]
                if options.split(',').any(|option| option == "cpu") =>
            {
                Some(path)
            }
            _ => None,
        });
    (
        version_1.unwrap_or("/sys/fs/cgroup").into(),
        version_1.is_none(),
    )
}

/// The files to write for a share, in order, with their values in microseconds.
fn settings(share: Option<f64>, is_version_2: bool) -> Vec<(&'static str, String)> {
    let Some(share) = share else {
        return vec![if is_version_2 {
            ("cpu.max", "max".into())
        } else {
            ("cpu.cfs_quota_us", "-1".into())
        }];
    };
    let quota = (PERIOD_US * share).max(QUOTA_US_MIN);
    let (quota, period) = (format!("{quota:.0}"), format!("{:.0}", quota / share));
    if is_version_2 {
        vec![("cpu.max", format!("{quota} {period}"))]
    } else {
        vec![("cpu.cfs_period_us", period), ("cpu.cfs_quota_us", quota)]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_small_share_has_a_longer_period() {
        assert_eq!(
            settings(Some(0.12), true),
            [("cpu.max", "1200 10000".into())]
        );
        assert_eq!(
            settings(Some(0.025), true),
            [("cpu.max", "1000 40000".into())]
        );
        assert_eq!(
            settings(Some(2.0), false),
            [
                ("cpu.cfs_period_us", "10000".into()),
                ("cpu.cfs_quota_us", "20000".into())
            ]
        );
    }

    #[test]
    fn the_cpu_controller_is_found_in_both_versions() {
        let unified = "cgroup2 /sys/fs/cgroup cgroup2 rw 0 0\n";
        assert_eq!(cpu_hierarchy(unified), ("/sys/fs/cgroup".into(), true));
        let mixed =
            "cgroup /c/cpuset cgroup rw,cpuset 0 0\ncgroup /c/cpu cgroup rw,cpu,cpuacct 0 0\n";
        assert_eq!(
            cpu_hierarchy(&format!("{unified}{mixed}")),
            ("/c/cpu".into(), false)
        );
    }
}
