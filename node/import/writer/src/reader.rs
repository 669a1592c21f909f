//! The thread that reads the source.

use std::sync::mpsc;

use muster_import::{Options, Progress, Scope, Source};
use tokio::sync::mpsc::{Receiver, channel};

use super::parts::{self, Chunk};
use super::{ImportError, Result};

/// The number of chunks that wait between the thread and the import.
const CHUNKS_MAX: usize = 2;

/// An open source. Its thread keeps the rights that the process had at the start.
pub struct Reader {
    /// The format and the location, without a password.
    pub description: String,
    /// See [`Source::formats`].
    pub formats: Vec<String>,
    scopes: mpsc::Sender<Scope>,
    chunks: Receiver<Result<Chunk>>,
}

fn ended() -> ImportError {
    ImportError::File("the thread that reads the source has ended".into())
}

impl Reader {
    /// Opens a source on a new thread. `show` receives the progress of each read.
    ///
    /// # Errors
    /// The source cannot be opened, or the thread cannot start.
    pub fn open(location: String, options: Options, mut show: fn(Progress)) -> Result<Self> {
        let (scopes, wanted) = mpsc::channel::<Scope>();
        let (sender, chunks) = channel(CHUNKS_MAX);
        let (opened, names) = mpsc::channel();
        let read = move || {
            let open = || Source::open(&location, &options);
            let mut first = match open() {
                Ok(source) => {
                    drop(opened.send(Ok((source.to_string(), source.formats()))));
                    Some(source)
                }
                Err(error) => return drop(opened.send(Err(error))),
            };
            // Each read has its own snapshot, so that no transaction stays open while the import writes.
            for scope in wanted {
                let source = first.take().map_or_else(open, Ok);
                match source.and_then(|source| source.read_scope(&scope, &mut show)) {
                    Ok(records) => parts::send_all(records, &sender),
                    Err(error) => drop(sender.blocking_send(Err(error.into()))),
                }
            }
        };

        let thread = std::thread::Builder::new().name("import-read".into());
        thread
            .spawn(read)
            .map_err(|error| ImportError::File(error.to_string()))?;
        let (description, formats) = names.recv().map_err(|_| ended())??;
        Ok(Self {
            description,
            formats,
            scopes,
            chunks,
        })
    }

    /// Begins a read. The last chunk of the previous one must have been taken.
    pub(super) fn begin(&self, scope: Scope) -> Result {
        self.scopes.send(scope).map_err(|_| ended())
    }

    pub(super) async fn next(&mut self) -> Result<Chunk> {
        self.chunks.recv().await.ok_or_else(ended)?
    }
}
