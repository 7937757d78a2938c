//! Charges the connections of a container's HTTP client to the container. The pod's network opens and pools them.

use std::sync::Arc;

use naru_shares::Permit;

use super::network_error::NetworkError;
use crate::limits::{FileReservation, HeldMemory, MemoryAccount, OpenFiles, descriptors};

/// The limits that a container's HTTP connections count towards, whether they are in use or idle.
#[derive(Clone)]
pub struct ConnectionAccount {
    open_files: Arc<OpenFiles>,
    memory: Arc<MemoryAccount>,
}

/// Counts as a socket and its buffers until it is dropped.
pub struct CountedConnection {
    _socket: FileReservation,
    _buffers: HeldMemory,
}

impl ConnectionAccount {
    /// The bytes that are charged for the buffers of a connection.
    pub const BUFFER_BYTES: usize = 64 << 10;

    fn new(open_files: Arc<OpenFiles>, memory: Arc<MemoryAccount>) -> Self {
        Self { open_files, memory }
    }

    /// An account for a container in a worker process, whose memory is counted there. Only its sockets are limited.
    pub fn of_worker(namespace: &str) -> Self {
        Self::new(Arc::new(OpenFiles::new(namespace)), Arc::new(MemoryAccount::new(1 << 30)))
    }

    /// Counts a listener for the container's namespace. `None` if that has its share of the file descriptors.
    pub fn count_listener(&self) -> Option<Permit> {
        self.open_files.count_incoming()
    }

    /// Counts a connection that is about to be opened.
    ///
    /// # Errors
    /// [`NetworkError::LimitReached`].
    pub fn open(&self) -> Result<CountedConnection, NetworkError> {
        let socket =
            self.open_files.reserve().ok_or(NetworkError::LimitReached(descriptors::LIMIT_REACHED))?;
        let buffers = self.memory.hold(Self::BUFFER_BYTES as u64).ok_or(NetworkError::OUT_OF_MEMORY)?;
        Ok(CountedConnection { _socket: socket, _buffers: buffers })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_count_as_memory_until_they_are_closed() {
        let memory = Arc::new(MemoryAccount::new(1 << 20));
        let account = ConnectionAccount::new(Arc::new(OpenFiles::new("connections")), memory.clone());
        let open: Vec<_> = std::iter::from_fn(|| account.open().ok()).collect();
        assert_eq!(open.len(), 16);
        drop(open);
        assert_eq!(memory.used(), 0);
    }
}
