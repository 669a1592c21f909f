//! The network between the sites of a development cluster (`muster up --sites`): its links, and
//! which of them are cut.
//!
//! Both are files in `DIR/network`. So every node can cut a link, and the process that carries
//! the links only reads.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

/// The directory of the network, in the directory of the cluster.
pub const DIRECTORY: &str = "network";
/// The beginning of the name of a site, which is also the name of its directory.
pub const SITE_PREFIX: &str = "site-";
const LAYOUT_FILE: &str = "links.json";
const CUT_PREFIX: &str = "cut ";

/// All sites and links.
#[derive(Debug, Serialize, Deserialize)]
pub struct Layout {
    /// The name of each site, and the HTTP port of its first node.
    pub sites: Vec<(String, u16)>,
    /// One link for each direction between two sites.
    pub links: Vec<Link>,
}

/// The connections that one site opens to another.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Link {
    /// The site that connects.
    pub from: String,
    /// The site that accepts.
    pub to: String,
    /// The address at which the nodes of `from` reach the other site.
    pub listen: SocketAddr,
    /// The nodes of `to`.
    pub targets: Vec<SocketAddr>,
    /// The added delay of both directions together.
    pub round_trip_ms: u64,
}

/// The files of a network.
#[derive(Clone)]
pub struct Network(pub PathBuf);

/// The directory that has the accounts and the certificate authority. The directory of a
/// site is inside it.
pub fn root(cluster_directory: &Path) -> PathBuf {
    let real = cluster_directory
        .canonicalize()
        .unwrap_or_else(|_| cluster_directory.to_path_buf());
    let parent = real
        .parent()
        .filter(|parent| is_site(&real) && parent.join(DIRECTORY).is_dir());
    parent.unwrap_or(&real).to_path_buf()
}

/// Whether the directory has the name of a site.
pub fn is_site(directory: &Path) -> bool {
    let number = directory
        .file_name()
        .and_then(|name| name.to_str()?.strip_prefix(SITE_PREFIX));
    number.is_some_and(|number| number.parse::<u16>().is_ok())
}

impl Network {
    /// The network of the site in this directory. `None`: the cluster has no sites.
    pub fn of_site(cluster_directory: &Path) -> Option<Self> {
        let root = root(cluster_directory);
        (cluster_directory.canonicalize().ok()? != root).then(|| Self(root.join(DIRECTORY)))
    }

    /// Writes the layout. No link is cut afterwards.
    ///
    /// # Errors
    /// The directory or one of its files cannot be written.
    pub fn create(&self, layout: &Layout) -> io::Result<()> {
        std::fs::create_dir_all(&self.0)?;
        self.cuts()
            .iter()
            .try_for_each(|[one, other]| self.set_cut(one, other, false))?;
        std::fs::write(self.0.join(LAYOUT_FILE), serde_json::to_vec_pretty(layout)?)
    }

    /// Reads the layout.
    ///
    /// # Errors
    /// The file of the layout is missing, unreadable or malformed.
    pub fn layout(&self) -> io::Result<Layout> {
        Ok(serde_json::from_slice(&std::fs::read(
            self.0.join(LAYOUT_FILE),
        )?)?)
    }

    /// The pairs of sites between which no bytes flow, in order.
    pub fn cuts(&self) -> Vec<[String; 2]> {
        let pair = |name: &str| {
            let (one, other) = name.strip_prefix(CUT_PREFIX)?.split_once(' ')?;
            Some([one.to_owned(), other.to_owned()])
        };
        let files = std::fs::read_dir(&self.0).into_iter().flatten().flatten();
        let mut cuts: Vec<_> = files
            .filter_map(|file| pair(file.file_name().to_str()?))
            .collect();
        cuts.sort();
        cuts
    }

    /// Cuts or heals both directions between two sites of the layout.
    ///
    /// # Errors
    /// The file that marks the cut cannot be created or removed.
    pub fn set_cut(&self, one: &str, other: &str, is_cut: bool) -> io::Result<()> {
        let file = self
            .0
            .join(format!("{CUT_PREFIX}{} {}", one.min(other), one.max(other)));
        match if is_cut {
            std::fs::write(file, "")
        } else {
            std::fs::remove_file(file)
        } {
            Err(error) if !is_cut && error.kind() == io::ErrorKind::NotFound => Ok(()),
            done => done,
        }
    }
}
