//! An external merge sort. It is stable, and its temporary file is compressed and has no name.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, BufWriter, Read, Seek, Write};
use std::ops::Range;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The memory for entries that are not yet in a run, in bytes.
const BUFFER_BYTES_MAX: usize = 48 << 20;
/// The number of runs that are merged at once. Each needs about 500 KiB.
const RUNS_MAX: usize = 160;

/// A key and its value.
pub type Entry = (Vec<u8>, Vec<u8>);

/// The key, the run and the value of the next entry of a run.
type Head = Reverse<(Vec<u8>, usize, Vec<u8>)>;

/// Collects entries.
pub struct Sorter {
    directory: PathBuf,
    buffer_bytes_max: usize,
    buffer: Vec<u8>,
    /// The start of the key, the start of the value and the end of each entry in the buffer.
    entries: Vec<[u32; 3]>,
    runs: Vec<Run>,
}

impl Sorter {
    /// A sorter whose temporary file is in this directory.
    pub fn new(directory: &Path) -> Self {
        let (buffer, entries, runs) = Default::default();
        Self {
            directory: directory.to_owned(),
            buffer_bytes_max: BUFFER_BYTES_MAX,
            buffer,
            entries,
            runs,
        }
    }

    /// Adds an entry whose value is JSON.
    ///
    /// # Errors
    /// A temporary file cannot be written or read.
    pub fn push(&mut self, key: &[u8], value: &impl serde::Serialize) -> io::Result<()> {
        let start = self.buffer.len();
        self.buffer.extend_from_slice(key);
        serde_json::to_writer(&mut self.buffer, value)?;
        let end = u32::try_from(self.buffer.len()).map_err(io::Error::other)?;
        self.entries
            .push([start as u32, (start + key.len()) as u32, end]);
        if self.buffer.len() >= self.buffer_bytes_max {
            self.spill()
        } else {
            Ok(())
        }
    }

    /// Returns the entries by key. Entries with equal keys keep their order.
    ///
    /// # Errors
    /// A temporary file cannot be written or read.
    pub fn finish(mut self) -> io::Result<Sorted> {
        if self.runs.is_empty() {
            let mut run = Vec::with_capacity(self.buffer.len() + 8 * self.entries.len());
            self.write_buffer(&mut run)?;
            return Sorted::new(vec![Box::new(io::Cursor::new(run))]);
        }
        self.spill()?;
        Sorted::of(self.runs)
    }

    fn write_buffer(&mut self, out: &mut dyn Write) -> io::Result<()> {
        let part = |from: u32, to: u32| &self.buffer[from as usize..to as usize];
        self.entries
            .sort_by(|a, b| part(a[0], a[1]).cmp(part(b[0], b[1])));
        for [key, value, end] in self.entries.drain(..) {
            write_entry(part(key, value), part(value, end), out)?;
        }
        self.buffer.clear();
        Ok(())
    }

    fn spill(&mut self) -> io::Result<()> {
        if self.runs.len() >= RUNS_MAX {
            let mut merged = Sorted::of(std::mem::take(&mut self.runs))?;
            self.runs
                .push(Run::write(temporary_file(&self.directory)?, |out| {
                    while let Some((key, value)) = merged.pop()? {
                        write_entry(&key, &value, out)?;
                    }
                    Ok(())
                })?);
        }
        let file = match self.runs.last() {
            Some(run) => run.file.clone(),
            None => temporary_file(&self.directory)?,
        };
        let run = Run::write(file, |out| self.write_buffer(out))?;
        self.runs.push(run);
        Ok(())
    }
}

/// Only this user can open the file, and it disappears with the process.
fn temporary_file(directory: &Path) -> io::Result<Arc<File>> {
    let mut random = [0; 12];
    openssl::rand::rand_bytes(&mut random)?;
    let path = directory.join(format!(
        "muster-import-{}",
        data_encoding::HEXLOWER.encode(&random)
    ));
    let file = File::options()
        .read(true)
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(&path)?;
    fs::remove_file(path)?;
    Ok(Arc::new(file))
}

fn write_entry(key: &[u8], value: &[u8], out: &mut dyn Write) -> io::Result<()> {
    for part in [key, value] {
        out.write_all(&(part.len() as u32).to_le_bytes())?;
        out.write_all(part)?;
    }
    Ok(())
}

/// Sorted entries in a part of a file.
struct Run {
    file: Arc<File>,
    range: Range<u64>,
}

impl Run {
    fn write(
        file: Arc<File>,
        content: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> io::Result<Self> {
        let start = (&*file).stream_position()?;
        let mut encoder = zstd::Encoder::new(&*file, 1)?;
        encoder.window_log(17)?;
        encoder.include_checksum(true)?;
        let mut out = BufWriter::with_capacity(1 << 17, encoder);
        content(&mut out)?;
        let end = out
            .into_inner()
            .map_err(io::IntoInnerError::into_error)?
            .finish()?
            .stream_position()?;
        Ok(Self {
            file,
            range: start..end,
        })
    }
}

impl Read for Run {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let wanted = (self.range.end - self.range.start).min(buffer.len() as u64) as usize;
        let bytes = self.file.read_at(&mut buffer[..wanted], self.range.start)?;
        self.range.start += bytes as u64;
        Ok(bytes)
    }
}

/// The merged runs of a [`Sorter`].
pub struct Sorted {
    runs: Vec<Box<dyn BufRead + Send>>,
    heads: BinaryHeap<Head>,
}

impl Sorted {
    fn of(runs: Vec<Run>) -> io::Result<Self> {
        let open =
            |run| Ok(Box::new(BufReader::new(zstd::Decoder::new(run)?)) as Box<dyn BufRead + Send>);
        Self::new(runs.into_iter().map(open).collect::<io::Result<_>>()?)
    }

    fn new(runs: Vec<Box<dyn BufRead + Send>>) -> io::Result<Self> {
        let mut sorted = Self {
            runs,
            heads: BinaryHeap::new(),
        };
        (0..sorted.runs.len()).try_for_each(|run| sorted.refill(run))?;
        Ok(sorted)
    }

    fn refill(&mut self, index: usize) -> io::Result<()> {
        let run = &mut self.runs[index];
        if run.fill_buf()?.is_empty() {
            return Ok(());
        }
        let mut part = || {
            let mut length = [0; 4];
            run.read_exact(&mut length)?;
            let mut bytes = vec![0; u32::from_le_bytes(length) as usize];
            run.read_exact(&mut bytes).map(|()| bytes)
        };
        self.heads.push(Reverse((part()?, index, part()?)));
        Ok(())
    }

    /// The entry with the lowest key.
    ///
    /// # Errors
    /// A temporary file cannot be read.
    pub fn pop(&mut self) -> io::Result<Option<Entry>> {
        let Some(Reverse((key, run, value))) = self.heads.pop() else {
            return Ok(None);
        };
        self.refill(run)?;
        Ok(Some((key, value)))
    }

    /// The entry with the lowest key, if that key begins with `prefix`.
    ///
    /// # Errors
    /// A temporary file cannot be read.
    pub fn pop_within(&mut self, prefix: &[u8]) -> io::Result<Option<Entry>> {
        if self
            .heads
            .peek()
            .is_some_and(|head| head.0.0.starts_with(prefix))
        {
            self.pop()
        } else {
            Ok(None)
        }
    }
}

/// A sort key. Its last [`ORDER_BYTES`] order the entries that have the same `kind` and `names`.
pub fn key(kind: u8, names: &[&str], rank: u8, order: i64) -> Vec<u8> {
    let mut key = Vec::with_capacity(64);
    key.push(kind);
    for name in names {
        key.extend_from_slice(name.as_bytes());
        // UTF-8 has no byte 0xFF, so no name can imitate this end.
        key.extend_from_slice(&[0, 0xFF]);
    }
    key.push(rank);
    key.extend_from_slice(&(order ^ i64::MIN).to_be_bytes());
    key
}

/// The bytes of a [`key`] for rank and order.
const ORDER_BYTES: usize = 9;

/// The part of a [`key`] for kind and names.
pub fn prefix(key: &[u8]) -> &[u8] {
    &key[..key.len().saturating_sub(ORDER_BYTES)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_order_is_stable_in_memory_in_runs_and_after_runs_were_merged() {
        for buffer_bytes_max in [BUFFER_BYTES_MAX, 2000, 100] {
            let directory = tempfile::tempdir().unwrap();
            let mut sorter = Sorter {
                buffer_bytes_max,
                ..Sorter::new(directory.path())
            };
            let mut expected: Vec<_> = (0..2000)
                .map(|number| (number * 7919 % 101 - 50, number))
                .collect();
            for (order, number) in &expected {
                sorter.push(&key(0, &["a"], 0, *order), number).unwrap();
            }
            assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);
            expected.sort_unstable();
            let mut sorted = sorter.finish().unwrap();
            for (_, number) in expected {
                assert_eq!(
                    sorted.pop().unwrap().unwrap().1,
                    number.to_string().as_bytes()
                );
            }
            assert!(sorted.pop().unwrap().is_none());
        }
    }
}
