//! The user that runs the service and owns its files, for commands that root runs.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Command;

use rustix::process::{Gid, Uid, geteuid};
use rustix::thread::{set_thread_gid, set_thread_groups, set_thread_uid};

use super::{Failure, to_failure};
use muster_config::Config;

/// The user that runs the service.
pub(crate) const SERVICE_USER: &str = "muster";

/// A user with its groups.
pub(crate) struct FileOwner {
    pub(crate) user: u32,
    /// The primary group is the first.
    pub(crate) groups: Vec<u32>,
}

impl FileOwner {
    /// [`SERVICE_USER`], if that user exists and this process runs as root.
    pub(crate) fn of_service() -> Option<Self> {
        geteuid().is_root().then(|| Self::named(SERVICE_USER))?
    }

    /// The user with this name or number.
    fn named(user: &str) -> Option<Self> {
        let ids = |option| {
            let output = Command::new("id").args([option, user]).output().ok()?;
            let text = String::from_utf8(output.stdout).ok()?;
            let ids: Vec<u32> = text
                .split_whitespace()
                .filter_map(|id| id.parse().ok())
                .collect();
            (!ids.is_empty()).then_some(ids)
        };
        Some(Self {
            user: ids("-u")?[0],
            groups: ids("-G")?,
        })
    }

    /// Whether the kernel refuses this user to read a file. A thread takes the ids of the user
    /// and opens the file.
    pub(crate) fn is_denied(&self, path: &Path) -> bool {
        let open = || self.take_ids().is_ok() && File::open(path).is_err();
        std::thread::scope(|scope| scope.spawn(open).join().unwrap_or(false))
    }

    /// Gives this thread, and the threads that it starts, the ids of the user.
    fn take_ids(&self) -> io::Result<()> {
        let groups: Vec<_> = self.groups.iter().copied().map(Gid::from_raw).collect();
        set_thread_groups(&groups)?;
        set_thread_gid(groups[0])?;
        Ok(set_thread_uid(Uid::from_raw(self.user))?)
    }
}

/// Continues a command of root as the owner of the data directory. Otherwise that user could place
/// symbolic links there, and root would read or write their targets. The command stays root if the
/// node itself runs as root.
pub(super) fn drop_privileges(config: &Config) -> Result<(), Failure> {
    let data = &config.node.data;
    let Some(directory) = data
        .metadata()
        .ok()
        .filter(|it| it.uid() != 0 && geteuid().is_root())
    else {
        return Ok(());
    };
    let owner = FileOwner::named(&directory.uid().to_string()).unwrap_or_else(|| FileOwner {
        user: directory.uid(),
        groups: vec![directory.gid()],
    });
    let token = config.admin_token_file().symlink_metadata();
    // The owner can always change the mode of the directory, so only its parent shows whether
    // the owner can use it.
    let is_unreachable = data.parent().is_some_and(|parent| owner.is_denied(parent));
    if token.is_ok_and(|token| token.uid() == 0) || is_unreachable {
        return Ok(());
    }
    owner.take_ids().map_err(|error| {
        to_failure(format!(
            "{error}. Run the command as the owner of {}.",
            data.display()
        ))
    })
}

/// Continues a command of root as the user that will run the node. Returns whether
/// the user has changed.
pub(super) fn become_service(config: &Config) -> Result<bool, Failure> {
    let was_root = geteuid().is_root();
    drop_privileges(config)?;
    // Before the first start, the data directory need not belong to the service.
    let is_new_service = config.file.starts_with(super::init::SYSTEM_DIRECTORY)
        && !config.admin_token_file().exists();
    if is_new_service && let Some(service) = FileOwner::of_service() {
        service.take_ids().map_err(to_failure)?;
    }
    Ok(was_root && !geteuid().is_root())
}

/// Runs a function on a thread that has dropped its privileges. The calling thread keeps its own,
/// for the output of the command.
pub(super) fn as_owner<T: Send>(
    config: &Config,
    work: impl FnOnce() -> Result<T, Failure> + Send,
) -> Result<T, Failure> {
    let done = std::thread::scope(|scope| {
        scope
            .spawn(|| drop_privileges(config).and_then(|()| work()))
            .join()
    });
    done.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}
