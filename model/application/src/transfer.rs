//! The responses to requests about volumes: from node agents to the API server, and from that to the command line.
//!
//! A transfer can fail long after the head of its response, so the body is a sequence of frames, and the last one has the
//! outcome. A frame is one byte for its type, the payload's length (32 bits, big-endian), and the payload.

/// The largest payload, in bytes.
pub const MAX_PAYLOAD: usize = 256 << 10;
const HEADER: usize = 5;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TransferFrame {
    /// A part of an archive or a dump. An empty one only keeps the connection alive.
    Data(Vec<u8>),
    /// The transfer is complete. The text is its result.
    Done(String),
    /// The transfer has failed for this reason.
    Failed(String),
}

/// Splits a response into frames.
#[derive(Default)]
pub struct FrameDecoder(Vec<u8>);

impl TransferFrame {
    /// Long data becomes several frames, and a long text is cut.
    pub fn encode(&self) -> Vec<u8> {
        let frame = |kind: u8, payload: &[u8]| {
            let payload = &payload[..payload.len().min(MAX_PAYLOAD)];
            [&[kind][..], &(payload.len() as u32).to_be_bytes(), payload].concat()
        };
        match self {
            Self::Data(data) if data.len() <= MAX_PAYLOAD => frame(0, data),
            Self::Data(data) => data.chunks(MAX_PAYLOAD).flat_map(|part| frame(0, part)).collect(),
            Self::Done(result) => frame(1, result.as_bytes()),
            Self::Failed(reason) => frame(2, reason.as_bytes()),
        }
    }
}

impl FrameDecoder {
    pub fn push(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(bytes);
    }

    /// The next frame; `None` if it needs more bytes. Malformed input is a failure.
    pub fn pop(&mut self) -> Option<TransferFrame> {
        let [kind, length @ ..] = *self.0.first_chunk::<HEADER>()?;
        let length = u32::from_be_bytes(length) as usize;
        if kind > 2 || length > MAX_PAYLOAD {
            return Some(TransferFrame::Failed("the response is malformed".into()));
        }
        let payload = self.0.get(HEADER..HEADER + length)?;
        let frame = match kind {
            0 => TransferFrame::Data(payload.into()),
            1 => TransferFrame::Done(String::from_utf8_lossy(payload).into()),
            _ => TransferFrame::Failed(String::from_utf8_lossy(payload).into()),
        };
        self.0.drain(..HEADER + length);
        Some(frame)
    }
}

#[cfg(test)]
mod tests {
    use super::{TransferFrame::*, *};

    #[test]
    fn frames_are_bounded_and_survive_any_split() {
        let sent = [Data(vec![7; MAX_PAYLOAD + 1]), Data(Vec::new()), Done("amber".into())];
        let (mut decoder, mut received) = (FrameDecoder::default(), Vec::new());
        for byte in sent.iter().flat_map(TransferFrame::encode) {
            decoder.push(&[byte]);
            received.extend(decoder.pop());
        }
        assert_eq!(
            received,
            [Data(vec![7; MAX_PAYLOAD]), Data(vec![7]), Data(Vec::new()), Done("amber".into())]
        );
        decoder.push(&[0, 255, 0, 0, 0]);
        assert!(matches!(decoder.pop(), Some(Failed(_))));
    }
}
