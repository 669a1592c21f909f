//! Streams of bits, and Huffman codes. A stream fills each byte from its lowest bit, and
//! ends with a set bit.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

#[derive(Default)]
pub(super) struct BitWriter {
    bytes: Vec<u8>,
    buffer: u64,
    buffered: usize,
}

impl BitWriter {
    /// Writes a value of at most 32 bits.
    pub(super) fn write(&mut self, value: usize, bits: usize) {
        self.buffer |= (value as u64) << self.buffered;
        self.buffered += bits;
        if self.buffered >= 32 {
            self.bytes
                .extend_from_slice(&self.buffer.to_le_bytes()[..4]);
            (self.buffer, self.buffered) = (self.buffer >> 32, self.buffered - 32);
        }
    }

    pub(super) fn finish(mut self) -> Vec<u8> {
        self.write(1, 1);
        self.bytes
            .extend_from_slice(&self.buffer.to_le_bytes()[..self.buffered.div_ceil(8)]);
        self.bytes
    }
}

pub(super) struct BitReader<'a> {
    bytes: &'a [u8],
    at: usize,
    end: usize,
}

impl<'a> BitReader<'a> {
    /// `None`: the stream has no final bit.
    pub(super) fn new(bytes: &'a [u8]) -> Option<Self> {
        let (last, full) = bytes.split_last()?;
        Some(Self {
            bytes,
            at: 0,
            end: 8 * full.len() + last.checked_ilog2()? as usize,
        })
    }

    pub(super) fn is_empty(&self) -> bool {
        self.at == self.end
    }

    /// At least the next 32 bits. The stream can end within them.
    fn peek(&self) -> usize {
        let rest = &self.bytes[self.at / 8..];
        let word = match rest.first_chunk() {
            Some(bytes) => u64::from_le_bytes(*bytes),
            None => rest
                .iter()
                .rfold(0, |word, byte| word << 8 | u64::from(*byte)),
        };
        (word >> (self.at % 8)) as usize
    }

    /// Reads a value of fewer than 32 bits. `None`: the stream ends too early.
    pub(super) fn read(&mut self, bits: usize) -> Option<usize> {
        let value = self.peek() & ((1 << bits) - 1);
        self.at = Some(self.at + bits).filter(|at| *at <= self.end)?;
        Some(value)
    }
}

/// The nodes of the tree have numbers: first the symbols, then the inner nodes, and last the root.
pub(super) struct HuffmanCode {
    /// The code word of each symbol, and its length in bits.
    pub(super) words: Vec<(usize, usize)>,
    /// The children of each inner node.
    children: Vec<[usize; 2]>,
    /// The node that each value of the first eight bits leads to.
    shortcuts: [u16; 256],
}

impl HuffmanCode {
    /// The code for symbols with these weights. Numbers break ties, so the result
    /// is always the same.
    pub(super) fn new(weights: impl Iterator<Item = u32>) -> Self {
        let mut roots: BinaryHeap<_> = weights.zip(0_usize..).map(Reverse).collect();
        let symbols = roots.len();
        let mut children = Vec::new();
        while let (Some(Reverse(zero)), Some(Reverse(one))) = (roots.pop(), roots.pop()) {
            roots.push(Reverse((zero.0 + one.0, symbols + children.len())));
            children.push([zero.1, one.1]);
        }
        let mut words = vec![(0, 0); symbols + children.len()];
        for (inner, &[zero, one]) in children.iter().enumerate().rev() {
            let (word, bits) = words[symbols + inner];
            (words[zero], words[one]) = ((word, bits + 1), (word | 1 << bits, bits + 1));
        }
        let mut shortcuts = [0; 256];
        for (node, &(word, bits)) in words
            .iter()
            .enumerate()
            .rev()
            .filter(|(_, (_, bits))| *bits <= 8)
        {
            for start in (word..256).step_by(1 << bits) {
                shortcuts[start] = node as u16;
            }
        }
        words.truncate(symbols);
        Self {
            words,
            children,
            shortcuts,
        }
    }

    /// Reads a symbol. `None`: the stream ends too early.
    pub(super) fn read(&self, stream: &mut BitReader<'_>) -> Option<usize> {
        let word = stream.peek();
        let mut node = usize::from(self.shortcuts[word & 0xff]);
        let mut word = word >> 8;
        while let Some(inner) = node.checked_sub(self.words.len()) {
            (node, word) = (self.children[inner][word & 1], word >> 1);
        }
        stream.read(self.words[node].1).map(|_| node)
    }
}
