//! `naru:net/tcp`: connections that never block, and one call that waits for all of an instance's.

use std::{
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Wake, Waker},
};

use futures::FutureExt as _;
use naru_wasm_engine::{
    Capability, Connection, ConnectionAccount, ContainerContext, Environment, Guest, HeldMemory, Linkers,
    NetworkError, SettingsError,
};
use tokio::{
    io::{AsyncRead as _, AsyncWrite as _, ReadBuf},
    sync::Notify,
};
use tokio_util::task::AbortOnDropHandle;
use wasmtime::{Result, StoreContextMut, component::Resource};

use super::{MAX_CHUNK, error::NetError};
use crate::interface::define_resource;

/// The maximum length of a host name, in bytes.
const MAX_HOST: usize = 254;

/// TCP connections to servers that the guest chooses.
pub struct Tcp;

/// Notified when any connection of an instance can make progress.
#[derive(Default)]
pub struct Readiness(Notify);

/// A guest's `connection`.
struct TcpHandle {
    state: State,
    _buffers: HeldMemory,
}

enum State {
    Connecting(AbortOnDropHandle<Result<Connection, NetworkError>>),
    Connected(Connection),
    Failed,
}

type Store<'a> = StoreContextMut<'a, Guest>;
type Handle = Resource<TcpHandle>;

impl Capability for Tcp {
    type Container = ();
    type Instance = Arc<Readiness>;

    const IMPORTS: &'static [&'static str] = &["naru:net/tcp"];

    fn link(linkers: &mut Linkers) -> Result<()> {
        if !linkers.is_concurrent {
            return Ok(());
        }
        let interface = &mut linkers.components.instance("naru:net/tcp@0.1.0")?;
        define_resource::<TcpHandle>(interface, "connection")?;
        interface.func_wrap(
            "[static]connection.open",
            |mut store: Store<'_>, (host, port): (String, u16)| {
                let guest = store.data_mut();
                Ok((match TcpHandle::open(guest.environment(), host, port) {
                    Ok(connection) => Ok(guest.table().push(connection)?),
                    Err(error) => Err(error),
                },))
            },
        )?;
        interface
            .func_wrap("[method]connection.is-connected", |store: Store<'_>, (handle,): (Handle,)| {
                poll(store, &handle, TcpHandle::is_connected)
            })?;
        interface.func_wrap("[method]connection.read", |store: Store<'_>, (handle,): (Handle,)| {
            poll(store, &handle, TcpHandle::read)
        })?;
        interface.func_wrap(
            "[method]connection.write",
            |store: Store<'_>, (handle, bytes): (Handle, Vec<u8>)| {
                poll(store, &handle, |connection, context| connection.write(context, &bytes))
            },
        )?;
        interface.func_wrap("[method]connection.shutdown", |store: Store<'_>, (handle,): (Handle,)| {
            poll(store, &handle, |connection, context| {
                if_ready(connection.stream()?.poll_shutdown(context)).map(drop)
            })
        })?;
        interface.func_wrap("wake", |mut store: Store<'_>, (): ()| {
            store.data_mut().state::<Self>().0.notify_one();
            Ok(())
        })?;
        interface.func_wrap_concurrent("wait", |accessor, (): ()| {
            Box::pin(async move {
                let readiness = accessor.with(|mut store| store.data_mut().state::<Self>().clone());
                // If this returned at once, a busy connection would keep the guest's other events from arriving.
                tokio::task::yield_now().await;
                readiness.0.notified().await;
                accessor.with(|mut store| store.get().record_input());
                Ok(())
            })
        })
    }

    fn configure(_: &Arc<ContainerContext>) -> Result<(), SettingsError> {
        Ok(())
    }

    fn instantiate(_: &Arc<()>, _: &Arc<Environment>) -> Self::Instance {
        Arc::default()
    }
}

impl Wake for Readiness {
    fn wake(self: Arc<Self>) {
        self.0.notify_one();
    }
}

impl TcpHandle {
    fn open(environment: &Environment, host: String, port: u16) -> Result<Self, NetError> {
        // The name may appear in an event, so it must not be a URL with a password.
        let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.:".contains(&byte);
        if port == 0 || !(1..=MAX_HOST).contains(&host.len()) || !host.bytes().all(is_valid) {
            return Err(NetError::invalid("the address must be a host name or an IP address, with a port"));
        }
        let buffers = environment.memory.hold(ConnectionAccount::BUFFER_BYTES as u64);
        let buffers = buffers.ok_or_else(NetError::out_of_memory)?;
        let egress = environment.egress.clone();
        let task = tokio::spawn(async move { egress.connect("tcp", &host, port).await });
        Ok(Self { state: State::Connecting(AbortOnDropHandle::new(task)), _buffers: buffers })
    }

    fn is_connected(&mut self, context: &mut Context<'_>) -> Result<bool, NetError> {
        if let State::Connecting(task) = &mut self.state {
            let Poll::Ready(result) = task.poll_unpin(context) else { return Ok(false) };
            self.state = State::Failed;
            let connection = result.map_err(io::Error::other)??;
            self.state = State::Connected(connection);
        }
        self.stream().map(|_| true)
    }

    fn read(&mut self, context: &mut Context<'_>) -> Result<Option<Vec<u8>>, NetError> {
        let mut space = Box::<[u8]>::new_uninit_slice(MAX_CHUNK);
        let mut buffer = ReadBuf::uninit(&mut space);
        let read = if_ready(self.stream()?.poll_read(context, &mut buffer))?;
        Ok(read.map(|()| buffer.filled().to_vec()))
    }

    fn write(&mut self, context: &mut Context<'_>, bytes: &[u8]) -> Result<u32, NetError> {
        let written = if_ready(self.stream()?.poll_write(context, &bytes[..bytes.len().min(MAX_CHUNK)]))?;
        Ok(u32::try_from(written.unwrap_or(0)).expect("it is at most a chunk"))
    }

    fn stream(&mut self) -> Result<Pin<&mut Connection>, NetError> {
        match &mut self.state {
            State::Connected(stream) => Ok(Pin::new(stream)),
            State::Connecting(_) | State::Failed => Err(io::Error::from(io::ErrorKind::NotConnected).into()),
        }
    }
}

/// Calls `operation` with a context that wakes the instance's `wait`.
fn poll<T>(
    mut store: Store<'_>,
    handle: &Handle,
    operation: impl FnOnce(&mut TcpHandle, &mut Context<'_>) -> Result<T, NetError>,
) -> Result<(Result<T, NetError>,)> {
    let (readiness, table) = store.data_mut().state_and_table::<Tcp>();
    let waker = Waker::from(Arc::<Readiness>::clone(readiness));
    Ok((operation(table.get_mut(handle)?, &mut Context::from_waker(&waker)),))
}

fn if_ready<T>(poll: Poll<io::Result<T>>) -> Result<Option<T>, NetError> {
    match poll {
        Poll::Ready(result) => Ok(Some(result?)),
        Poll::Pending => Ok(None),
    }
}
