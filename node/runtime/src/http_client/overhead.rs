//! Limits the bytes of an answer that are not content: interim responses, chunk
//! headers and trailers.
//!
//! `ureq` skips these bytes without returning to its caller, so the transport counts them. One
//! thread reads a whole answer.

use std::cell::Cell;
use std::io::{self, Read};

use ureq::Error;
use ureq::unversioned::transport::{Buffers, ConnectionDetails, Connector, NextTimeout, Transport};

/// The number of bytes that may arrive without content. It is several times the input buffer.
const OVERHEAD_BYTES_MAX: usize = 1 << 20;
/// Each byte of content allows so many received bytes. A chunk of one byte needs six, and a proxy's
/// tunnel counts them twice.
const BYTES_PER_CONTENT_BYTE: usize = 16;

thread_local! {
    /// The received bytes of the present answer that exceed the allowance for its content.
    static OVERHEAD: Cell<usize> = const { Cell::new(0) };
}

/// Begins the count for a new request of this thread.
pub(super) fn reset() {
    OVERHEAD.set(0);
}

/// A connector, a transport or a body whose bytes are counted.
#[derive(Debug)]
pub(super) struct Counted<T>(pub(super) T);

impl<C: Connector> Connector for Counted<C> {
    type Out = Counted<C::Out>;

    fn connect(
        &self,
        details: &ConnectionDetails<'_>,
        chained: Option<()>,
    ) -> Result<Option<Self::Out>, Error> {
        Ok(self.0.connect(details, chained)?.map(Counted))
    }
}

impl<T: Transport> Transport for Counted<T> {
    fn buffers(&mut self) -> &mut dyn Buffers {
        self.0.buffers()
    }

    fn transmit_output(&mut self, amount: usize, timeout: NextTimeout) -> Result<(), Error> {
        self.0.transmit_output(amount, timeout)
    }

    fn await_input(&mut self, timeout: NextTimeout) -> Result<bool, Error> {
        if OVERHEAD.get() > OVERHEAD_BYTES_MAX {
            let why =
                format!("the answer has more than {OVERHEAD_BYTES_MAX} bytes without content");
            return Err(io::Error::other(why).into());
        }
        let before = self.buffers().input().len();
        let result = self.0.await_input(timeout);
        OVERHEAD.set(OVERHEAD.get() + self.buffers().input().len().saturating_sub(before));
        result
    }

    fn is_open(&mut self) -> bool {
        self.0.is_open()
    }

    fn is_tls(&self) -> bool {
        self.0.is_tls()
    }
}

impl<R: Read> Read for Counted<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.0.read(buffer)?;
        OVERHEAD.set(
            OVERHEAD
                .get()
                .saturating_sub(count * BYTES_PER_CONTENT_BYTE),
        );
        Ok(count)
    }
}
