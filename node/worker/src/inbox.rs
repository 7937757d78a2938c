//! Reads the runtime's messages, with their descriptors.

use std::{collections::VecDeque, io, os::fd::OwnedFd};

use naru_worker_protocol::{self as protocol, HEADER};
use serde::de::DeserializeOwned;

const READ_SIZE: usize = 16 << 10;

/// Passes each message to `handle`, until the socket is closed. Its descriptors are `None` if this process could not open
/// all of them.
pub fn read<T: DeserializeOwned>(
    socket: &OwnedFd,
    mut handle: impl FnMut(T, Option<Vec<OwnedFd>>),
) -> io::Result<()> {
    let (mut bytes, mut buffer) = (Vec::new(), vec![0; READ_SIZE]);
    // A read that brings descriptors ends within their message. Each is kept with that position in the stream.
    let (mut descriptors, mut received, mut handled) = (VecDeque::new(), 0_u64, 0_u64);
    loop {
        let mut new = Vec::new();
        let length = protocol::receive(socket, &mut buffer, &mut new)?;
        if length == 0 {
            return Ok(());
        }
        bytes.extend_from_slice(&buffer[..length]);
        received += length as u64;
        descriptors.extend(new.into_iter().map(|descriptor| (received, descriptor)));
        let mut rest = &bytes[..];
        while let Some((header, after)) = rest.split_first_chunk::<HEADER>() {
            let (length, count) = protocol::parse_header(*header);
            let Some((message, after)) = after.split_at_checked(length) else { break };
            handled += (HEADER + length) as u64;
            let found = descriptors.partition_point(|(position, _)| *position <= handled);
            let own: Vec<_> = descriptors.drain(..found).map(|(_, descriptor)| descriptor).collect();
            handle(protocol::decode(message)?, (found == count).then_some(own));
            rest = after;
        }
        let used = bytes.len() - rest.len();
        bytes.drain(..used);
        if bytes.is_empty() {
            bytes.shrink_to(READ_SIZE);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{fs::File, os::unix::net::UnixStream};

    use super::*;

    #[test]
    fn a_message_whose_descriptors_were_lost_takes_none_of_the_next() {
        let (runtime, worker) = UnixStream::pair().unwrap();
        for (size, declared, sent) in [(1, 0, 0), (READ_SIZE + 9, 2, 1), (1, 1, 1), (1, 1, 0), (1, 2, 2)] {
            let files: Vec<_> = (0..sent).map(|_| File::open("/dev/null").unwrap().into()).collect();
            protocol::send(&runtime, &protocol::frame(Vec::new(), &vec![0_u8; size], declared), &files)
                .unwrap();
        }
        drop(runtime);
        let mut counts = Vec::new();
        read(&worker.into(), |_: Vec<u8>, descriptors| counts.push(descriptors.map(|all| all.len())))
            .unwrap();
        assert_eq!(counts, [Some(0), None, Some(1), None, Some(2)]);
    }
}
