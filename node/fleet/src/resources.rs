//! Tests whether this process has file descriptors and disk space. A node without them hands its
//! slots to its peers.

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use muster_actors::System;
use muster_actors::tasks::Next;
use muster_base::listen;
use muster_cluster::Fitness;
use rustix::io::Errno;

/// The interval between two tests.
const INTERVAL: Duration = Duration::from_secs(1);
/// The size of the test file. A file system can keep a smaller file without a free block.
const FILE_BYTES: usize = 8 * 1024;

/// Repeats the test in the data directory while the node has peers.
pub fn watch(system: System, data: PathBuf) {
    system
        .tasks()
        .clone()
        .every("resources", INTERVAL, async move || {
            if system.members().len() > 1 {
                let data = data.clone();
                let written = tokio::task::spawn_blocking(move || write_file(&data)).await?;
                let error = written.err().and_then(|error| Errno::from_io_error(&error));
                system.report_resources(fitness(
                    error,
                    system.connections(),
                    listen::connections_max(),
                ));
            }
            Ok(Next::Interval)
        });
}

/// The file has no name, so a crash leaves nothing behind.
fn write_file(directory: &Path) -> io::Result<()> {
    tempfile::tempfile_in(directory)?.write_all(&[1; FILE_BYTES])
}

/// A node that has four fifths of its connections has no room for those of a peer.
fn fitness(error: Option<Errno>, connections: usize, connections_max: usize) -> Fitness {
    match error {
        Some(Errno::MFILE | Errno::NFILE) => Fitness::NoDescriptors,
        Some(Errno::NOSPC | Errno::DQUOT | Errno::FBIG | Errno::ROFS | Errno::IO) => {
            Fitness::NoDisk
        }
        _ if connections >= connections_max => Fitness::NoDescriptors,
        _ if connections >= connections_max / 5 * 4 => Fitness::Normal,
        _ => Fitness::Proven,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lack_of_descriptors_or_space_impairs_a_node() {
        let by_error =
            [Errno::MFILE, Errno::NOSPC, Errno::INTR].map(|error| fitness(Some(error), 0, 100));
        assert_eq!(
            by_error,
            [Fitness::NoDescriptors, Fitness::NoDisk, Fitness::Proven]
        );
        let by_connections = [79, 80, 100].map(|connections| fitness(None, connections, 100));
        assert_eq!(
            by_connections,
            [Fitness::Proven, Fitness::Normal, Fitness::NoDescriptors]
        );
    }
}
