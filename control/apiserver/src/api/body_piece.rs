//! Chunks of response bodies: one buffer, or several that are sent without concatenating them first.

use std::io::IoSlice;

use bytes::{Buf, Bytes};

/// A chunk of a body.
pub enum Piece {
    Whole(Bytes),
    Parts(Parts),
}

/// Buffers that are sent one after the other; none is empty.
#[derive(Default)]
pub struct Parts {
    texts: Vec<Bytes>,
    /// Number of buffers that have been sent.
    sent: usize,
    /// Number of bytes that remain.
    left: usize,
}

impl Parts {
    pub fn push(&mut self, text: Bytes) {
        if !text.is_empty() {
            self.left += text.len();
            self.texts.push(text);
        }
    }

    pub fn len(&self) -> usize {
        self.left
    }

    pub fn into_texts(self) -> Vec<Bytes> {
        self.texts
    }
}

impl Buf for Parts {
    fn remaining(&self) -> usize {
        self.left
    }

    fn chunk(&self) -> &[u8] {
        self.texts.get(self.sent).map_or(&[], |text| text)
    }

    fn chunks_vectored<'a>(&'a self, slices: &mut [IoSlice<'a>]) -> usize {
        let texts = &self.texts[self.sent..];
        slices.iter_mut().zip(texts).for_each(|(slice, text)| *slice = IoSlice::new(text));
        texts.len().min(slices.len())
    }

    fn advance(&mut self, mut count: usize) {
        assert!(count <= self.left, "nobody sends more than there is");
        self.left -= count;
        while count > 0 {
            let text = &mut self.texts[self.sent];
            let taken = count.min(text.len());
            text.advance(taken);
            self.sent += usize::from(text.is_empty());
            count -= taken;
        }
    }
}

impl Buf for Piece {
    fn remaining(&self) -> usize {
        match self {
            Self::Whole(text) => text.len(),
            Self::Parts(parts) => parts.remaining(),
        }
    }

    fn chunk(&self) -> &[u8] {
        match self {
            Self::Whole(text) => text,
            Self::Parts(parts) => parts.chunk(),
        }
    }

    fn chunks_vectored<'a>(&'a self, slices: &mut [IoSlice<'a>]) -> usize {
        match self {
            Self::Whole(text) => text.chunks_vectored(slices),
            Self::Parts(parts) => parts.chunks_vectored(slices),
        }
    }

    fn advance(&mut self, count: usize) {
        match self {
            Self::Whole(text) => text.advance(count),
            Self::Parts(parts) => parts.advance(count),
        }
    }

    fn copy_to_bytes(&mut self, len: usize) -> Bytes {
        match self {
            Self::Whole(text) => text.copy_to_bytes(len),
            Self::Parts(parts) => parts.copy_to_bytes(len),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_body_of_several_parts_is_sent_in_order() {
        let texts = ["ab", "", "cde", "f"];
        for step in 1..=6 {
            let mut parts = Parts::default();
            for text in texts {
                parts.push(Bytes::from_static(text.as_bytes()));
            }
            let mut sent = Vec::new();
            while parts.has_remaining() {
                let mut slices = [IoSlice::new(&[]); 2];
                let count = parts.chunks_vectored(&mut slices);
                let shown: Vec<u8> = slices[..count].iter().flat_map(|slice| slice.to_vec()).collect();
                assert!(shown.starts_with(parts.chunk()) && !parts.chunk().is_empty());
                let taken = step.min(shown.len());
                sent.extend_from_slice(&shown[..taken]);
                parts.advance(taken);
            }
            assert_eq!((&*sent, parts.chunk()), (&b"abcdef"[..], &b""[..]));
        }
    }
}
