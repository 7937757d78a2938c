//! The text of a pod's log, also if the log is read over several connections.

use std::{
    cmp::Ordering,
    io::{self, ErrorKind, Stdout},
};

use anyhow::{Context as _, ensure};
use futures::AsyncBufReadExt as _;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use kube::{Api, api::LogParams};
use naru_streaming::command_log::{OUTPUT_LOST, RELIABLE_BYTES};

use crate::output::ProgramOutput;

/// Strips the timestamps from the lines of a log. After a reconnect, skips the text that was already received.
pub struct LogText {
    output: ProgramOutput<Stdout>,
    /// The timestamp of the current line, in the log's own format.
    time: Vec<u8>,
    is_at_time: bool,
    position: Position,
    /// The position that earlier connections reached, until the current one has caught up.
    known: Option<Position>,
    /// The approximate size of the printed lines, with their timestamps.
    received_bytes: usize,
    /// Begins each printed line.
    label: String,
    is_within_line: bool,
}

/// Why one connection to a log has ended.
pub enum StreamEnd {
    /// The server has ended its response.
    Complete,
    Broken,
    /// The pod does not exist.
    NotFound,
    /// Nobody reads standard output any more.
    OutputClosed,
}

/// A position in the log: a line's timestamp, and the number of bytes so far in lines with this timestamp.
type Position = (Option<Timestamp>, usize);

impl LogText {
    /// For the log of a command, which is its result: a file or a pipe gets it unchanged.
    pub fn new() -> Self {
        Self::with_output(ProgramOutput::data(io::stdout()))
    }

    /// For the log of a server, which quotes its visitors.
    pub fn escaped() -> Self {
        Self::with_output(ProgramOutput::text(io::stdout()))
    }

    fn with_output(output: ProgramOutput<Stdout>) -> Self {
        Self {
            output,
            time: Vec::new(),
            is_at_time: true,
            position: (None, 0),
            known: None,
            received_bytes: 0,
            label: String::new(),
            is_within_line: false,
        }
    }

    pub fn labelled(self, label: &str) -> Self {
        Self { label: label.into(), ..self }
    }

    fn add_labels(&mut self, text: Vec<u8>) -> Vec<u8> {
        if self.label.is_empty() {
            return text;
        }
        let lines = text.split_inclusive(|byte| *byte == b'\n').flat_map(|line| {
            let is_begun = std::mem::replace(&mut self.is_within_line, !line.ends_with(b"\n"));
            [if is_begun { &[] } else { self.label.as_bytes() }, line].concat()
        });
        lines.collect()
    }

    /// Follows the container's log over one connection, and copies its new text to standard output.
    pub async fn print(&mut self, pods: &Api<Pod>, pod: &str, container: &str) -> anyhow::Result<StreamEnd> {
        let params = LogParams {
            container: Some(container.into()),
            follow: true,
            timestamps: true,
            since_time: self.resume(),
            ..LogParams::default()
        };
        let mut log = match pods.log_stream(pod, &params).await {
            Err(kube::Error::Api(status)) if status.reason == "NotFound" => return Ok(StreamEnd::NotFound),
            log => Box::pin(log.with_context(|| format!("cannot read the log of the pod {pod}"))?),
        };
        while let Ok(bytes) = log.fill_buf().await {
            if bytes.is_empty() {
                return Ok(StreamEnd::Complete);
            }
            let (length, text) = (bytes.len(), self.take(bytes));
            self.received_bytes += if text.is_empty() { 0 } else { length };
            let text = self.add_labels(text);
            match self.output.print(&text) {
                Err(error) if error.kind() == ErrorKind::BrokenPipe => return Ok(StreamEnd::OutputClosed),
                written => written.context("cannot write to standard output")?,
            }
            log.consume_unpin(length);
        }
        Ok(StreamEnd::Broken)
    }

    /// Fails if the node has not written all the log of a command that has succeeded, or may have rotated a part away.
    /// `exit_reason` is that of its container.
    pub fn check_complete(&self, exit_reason: &str) -> anyhow::Result<()> {
        ensure!(
            exit_reason != OUTPUT_LOST,
            "the command has succeeded, but parts of its output are missing, since its node could not write its log: check \
             that node's disk for free space, and run the command again if that is safe"
        );
        ensure!(
            self.received_bytes as u64 <= RELIABLE_BYTES,
            "the command has succeeded, but parts of its output may be missing, since its log has more than {} MiB: let it \
             write to a volume or a server instead",
            RELIABLE_BYTES >> 20
        );
        Ok(())
    }

    /// Prepares for a reconnect. Returns the timestamp from which to request the log.
    pub fn resume(&mut self) -> Option<Timestamp> {
        let known = *self.known.get_or_insert(self.position);
        (self.time, self.is_at_time, self.position) = (Vec::new(), true, (None, 0));
        // In whole seconds, as the request has it; the client would round up.
        known.0.and_then(|time| Timestamp::from_second(time.as_second()).ok())
    }

    /// Returns the new text in the next chunk of a log with timestamps.
    pub fn take(&mut self, mut bytes: &[u8]) -> Vec<u8> {
        let mut text = Vec::with_capacity(bytes.len());
        while !bytes.is_empty() {
            if self.is_at_time {
                let end = bytes.iter().position(|byte| *byte == b' ');
                self.time.extend_from_slice(&bytes[..end.unwrap_or(bytes.len())]);
                let Some(end) = end else { break };
                bytes = &bytes[end + 1..];
                self.begin_line();
            }
            let end = bytes.iter().position(|byte| *byte == b'\n');
            let (line, rest) = bytes.split_at(end.map_or(bytes.len(), |end| end + 1));
            self.position.1 += line.len();
            text.extend_from_slice(&line[line.len() - self.new_bytes(line.len())..]);
            self.is_at_time = end.is_some();
            bytes = rest;
        }
        text
    }

    fn begin_line(&mut self) {
        let time = std::str::from_utf8(&self.time).ok().and_then(|time| time.parse().ok());
        self.time.clear();
        if time != self.position.0 {
            self.position = (time, 0);
        }
    }

    /// How many of the last `length` bytes were not already received before a reconnect.
    fn new_bytes(&mut self, length: usize) -> usize {
        let Some((time, count)) = self.known else { return length };
        let new = match self.position.0.cmp(&time) {
            Ordering::Equal => self.position.1.saturating_sub(count).min(length),
            Ordering::Greater => length,
            Ordering::Less => 0,
        };
        if new > 0 {
            self.known = None;
        }
        new
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOG: &str = "\
        2026-01-01T00:00:01.2Z one\n\
        2026-01-01T00:00:01.7Z two\n\
        2026-01-01T00:00:01.7Z \n\
        2026-01-01T00:00:01.7Z three \n\
        2026-01-01T00:00:02.1Z four";

    #[test]
    fn text_comes_once_wherever_the_connection_breaks() {
        for first in 0..=LOG.len() {
            for second in [0, 30, first, LOG.len()] {
                let mut log = LogText::new();
                assert_eq!(log.resume(), None);
                let mut text = log.take(&LOG.as_bytes()[..first]);
                for end in [second, LOG.len()] {
                    log.resume();
                    // In two chunks.
                    let (one, two) = LOG.as_bytes()[..end].split_at(end / 2);
                    text.extend(log.take(one));
                    text.extend(log.take(two));
                }
                assert_eq!(String::from_utf8_lossy(&text), "one\ntwo\n\nthree \nfour", "{first}, {second}");
            }
        }
    }

    #[test]
    fn a_log_that_the_node_could_not_write_is_incomplete() {
        assert!(LogText::new().check_complete("Completed").is_ok());
        assert!(LogText::new().check_complete(OUTPUT_LOST).is_err());
    }

    #[test]
    fn a_log_is_read_again_from_the_second_of_its_last_line() {
        let mut log = LogText::new();
        log.take(LOG.as_bytes());
        assert_eq!(log.resume(), Some("2026-01-01T00:00:02Z".parse().unwrap()));
        assert_eq!(log.resume(), Some("2026-01-01T00:00:02Z".parse().unwrap()));
    }
}
