//! `muster support-bundle`: writes the bundle that the node of this machine collects, or a smaller
//! one if that node does not answer.

use std::io::{self, IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use data_encoding::BASE64;
use muster_config::Config;
use muster_diagnosis::support_bundle::{self, SupportBundle};
use muster_proto::{datetime, uri};

use super::backup::write_atomically;
use super::owner::as_owner;
use super::remote::{Remote, invalid_response};
use super::results::SavedBundle;
use super::{ConfigFile, EXIT_USAGE, Failure, output, to_failure};

/// The timeout of the request to the node. The node itself waits up to ten seconds for other nodes.
const RESPONSE_TIME_MAX: Duration = Duration::from_secs(30);

/// The options of `muster support-bundle`.
#[derive(Args)]
pub(super) struct Collect {
    /// The new file, a tar archive with gzip. A directory gets a file with the date in its name; -
    /// writes to standard output
    #[arg(default_value = ".")]
    path: PathBuf,
    /// Collect the bundle of this other site
    #[arg(long, value_name = "NAME")]
    site: Option<String>,
    #[command(flatten)]
    file: ConfigFile,
}

impl Collect {
    /// The new file. `None`: standard output.
    fn destination(&self) -> Result<Option<PathBuf>, Failure> {
        if self.path == Path::new("-") {
            if io::stdout().is_terminal() || output::options().json {
                let why = "standard output takes the archive only as a pipe or a file, and without --json";
                return Err(Failure::Exit(EXIT_USAGE, why.to_owned()));
            }
            return Ok(None);
        }

        let time = datetime::stamp(muster_actors::now()).replace(':', "");
        let name = format!(
            "muster-support-{}Z.tar.gz",
            time.split('.').next().unwrap_or_default()
        );
        let path = if self.path.is_dir() {
            self.path.join(name)
        } else {
            self.path.clone()
        };
        if path.symlink_metadata().is_ok() {
            return Err(to_failure(format!(
                "{} exists. Choose another name",
                path.display()
            )));
        }

        Ok(Some(path))
    }
}

pub(super) fn run(options: &Collect) -> Result<(), Failure> {
    let (config, _) = Config::load_despite_certificates(&options.file.config)?;
    let destination = options.destination()?;

    let bundle = as_owner(&config, || collect(&config, options))?;
    let SupportBundle {
        nodes,
        missing,
        archive,
    } = bundle;
    let archive = BASE64
        .decode(archive.as_bytes())
        .map_err(invalid_response)?;

    if let Some(path) = destination {
        write_atomically(&path, |file| file.write_all(&archive).map_err(to_failure))?;
        let result = SavedBundle {
            file: path.to_string_lossy(),
            nodes: &nodes,
            missing: &missing,
        };
        output::print(&result, || {
            say!("{} has the files of {}.", path.display(), nodes.join(", "))
        });
    } else {
        let mut stdout = io::stdout();
        stdout
            .write_all(&archive)
            .and_then(|()| stdout.flush())
            .map_err(to_failure)?;
    }

    if missing.is_empty() {
        return Ok(());
    }
    let lines: Vec<_> = missing.iter().map(ToString::to_string).collect();
    Err(to_failure(format!(
        "the bundle is written, but these parts are missing:\n  {}",
        lines.join("\n  ")
    )))
}

fn collect(config: &Config, options: &Collect) -> Result<SupportBundle, Failure> {
    let query = options
        .site
        .as_ref()
        .map(|site| format!("?site={}", uri::encode(site)));
    let path = format!("/cluster/support-bundle{}", query.unwrap_or_default());
    let response =
        Remote::find(config)?.map(|node| node.with_timeout(RESPONSE_TIME_MAX).get(&path));

    let reason = match response {
        Some(Ok(response)) => return response.read(),
        // The files of this machine are no substitute for those of another site.
        Some(Err(failure)) if options.site.is_some() => return Err(failure),
        None if options.site.is_some() => return Err(Remote::absence(config, &options.file)),
        Some(Err(_)) => {
            "The node accepts connections, but does not answer. Its process may be frozen."
        }
        None => "The node does not run, or has no admin API.",
    };
    support_bundle::without_node(config, reason).map_err(to_failure)
}
