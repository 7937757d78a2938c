//! The data of one instance: its WASI context and its share of the container's limits.
//!
//! There may be tens of thousands of new instances per second, so creating a [`Guest`] must be cheap. Data common to
//! all instances (arguments, environment variables, network) is in the shared [`Environment`], and is copied only if
//! the guest requests it.

use std::{
    collections::HashMap,
    net::SocketAddr,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, AtomicU32, Ordering::Relaxed},
    },
};

use parking_lot::Mutex;
use wasmtime::{Store, StoreContextMut, UpdateDeadline, component::ResourceTable};
use wasmtime_wasi::{WasiCtx, WasiCtxBuilder, WasiCtxView, WasiView, p1::WasiP1Ctx, sockets::SocketAddrUse};
use wasmtime_wasi_http::{WasiHttpCtx, WasiHttpCtxView, WasiHttpView};

use crate::{
    LogStream, LogWriter, Mount, PodNetwork,
    cpu_scheduler::{CpuAccount, FREE_TICKS, GuestRun},
    descriptors::{FileReservation, OpenFiles},
    exec::Streams,
    failure::Killed,
    files::{self, OpenMount},
    host_memory,
    memory::{HeldMemory, MemoryAccount, MemoryMeter},
    outgoing::Outgoing,
    output::Output,
    sockets::Names,
};

/// The maximum number of handles per instance: files, sockets, streams, requests.
const MAX_HANDLES: usize = 16 << 10;

/// The maximum size of all header names and values in one request or response, in bytes.
const MAX_HEADER_BYTES: usize = 128 << 10;

/// The data that all instances of a container share.
pub struct Environment {
    pub args: Vec<String>,
    pub env: Vec<(String, String)>,
    pub working_dir: Option<String>,
    pub mounts: Vec<Mount>,
    /// The open mounts, while an instance uses them.
    pub opened: Mutex<Option<Weak<[OpenMount]>>>,
    pub network: Arc<dyn PodNetwork>,
    pub log: Arc<dyn LogWriter>,
    /// Whether several instances write to the log at the same time.
    pub is_log_shared: bool,
    pub streams: Streams,
    pub memory: Arc<MemoryAccount>,
    pub cpu: Arc<CpuAccount>,
    /// When set, all instances are terminated at the next epoch.
    pub killed: AtomicBool,
    pub open_files: Arc<OpenFiles>,
}

impl Environment {
    /// Opens all mounts, to find missing ones before the container starts.
    pub fn check_mounts(&self) -> Result<(), String> {
        self.open_mounts().map(drop)
    }

    /// The open mounts. Instances that exist at the same time share them.
    pub fn open_mounts(&self) -> Result<Arc<[OpenMount]>, String> {
        let mut shared = self.opened.lock();
        if let Some(opened) = shared.as_ref().and_then(Weak::upgrade) {
            return Ok(opened);
        }
        let opened = files::open_all(&self.mounts)?;
        *shared = Some(Arc::downgrade(&opened));
        Ok(opened)
    }

    /// Counts a socket for the container, and in `own` for the instance. Returns false if the container has too many.
    fn open_socket(&self, own: &AtomicU32) -> bool {
        let opened = self.open_files.open_socket();
        if opened {
            own.fetch_add(1, Relaxed);
        } else {
            self.tell_of_limit();
        }
        opened
    }

    /// Writes to the container's log, once, that it has too many files or sockets open. WASI has no error for that.
    fn tell_of_limit(&self) {
        if self.open_files.is_first_rejection() {
            let text = "naru: the container has as many files and sockets open as it may; more are refused\n";
            self.log.write(LogStream::Stderr, text.as_bytes());
        }
    }
}

/// The data of a wasmtime store.
pub struct Guest {
    wasi: Wasi,
    http: WasiHttpCtx,
    outgoing: Outgoing,
    memory: MemoryMeter,
    run: Arc<GuestRun>,
    environment: Arc<Environment>,
    /// The number of this instance's sockets.
    sockets: Arc<AtomicU32>,
    /// The guest-visible addresses of its sockets.
    pub names: Names,
    /// The open mounts, once a component has requested them.
    pub mounts: Option<Arc<[OpenMount]>>,
    /// Memory for directories that are being read, by the handle of the stream.
    pub listings: HashMap<u32, HeldMemory>,
}

#[allow(
    clippy::large_enum_variant,
    reason = "the large one is the usual one, and boxing it would cost each request"
)]
enum Wasi {
    Component { context: WasiCtx, table: ResourceTable },
    Preview1(Box<WasiP1Ctx>),
}

impl Guest {
    /// A store for a component. Its mounts are opened when it requests them (see `files`).
    pub fn store(
        engine: &wasmtime::Engine,
        environment: &Arc<Environment>,
        run: Arc<GuestRun>,
    ) -> Store<Self> {
        let sockets = Arc::default();
        let context = context(environment, &sockets).build();
        let mut table = ResourceTable::new();
        table.set_max_capacity(MAX_HANDLES);
        Self::in_store(engine, Wasi::Component { context, table }, environment, (run, sockets))
    }

    /// A store for a core module, which uses WASI 0.1.
    pub fn preview1_store(
        engine: &wasmtime::Engine,
        environment: &Arc<Environment>,
        run: Arc<GuestRun>,
    ) -> Result<Store<Self>, String> {
        let sockets = Arc::default();
        let mut builder = context(environment, &sockets);
        environment.mounts.iter().try_for_each(|mount| mount.preopen(&mut builder))?;
        builder.args(&environment.args).envs(&environment.env);
        let is_set = environment.env.iter().any(|(name, _)| name == "PWD");
        if let Some(directory) = environment.working_dir.as_ref().filter(|_| !is_set) {
            // WASI 0.1 has no function for the working directory. Go's runtime reads this variable.
            builder.env("PWD", directory);
        }
        Ok(Self::in_store(engine, Wasi::Preview1(Box::new(builder.build_p1())), environment, (run, sockets)))
    }

    fn in_store(
        engine: &wasmtime::Engine,
        wasi: Wasi,
        environment: &Arc<Environment>,
        (run, sockets): (Arc<GuestRun>, Arc<AtomicU32>),
    ) -> Store<Self> {
        let mut http = WasiHttpCtx::new();
        http.set_field_size_limit(MAX_HEADER_BYTES);
        let guest = Self {
            wasi,
            http,
            outgoing: Outgoing::new(environment.network.clone()),
            memory: MemoryMeter::new(environment.memory.clone()),
            run,
            environment: environment.clone(),
            sockets,
            names: Names::default(),
            mounts: None,
            listings: HashMap::new(),
        };
        let mut store = Store::new(engine, guest);
        store.limiter(|guest| &mut guest.memory);
        // The handles of tasks, streams and futures.
        if let Some(table) = store.concurrent_resource_table() {
            table.set_max_capacity(MAX_HANDLES);
        }
        store.set_epoch_deadline(FREE_TICKS);
        store.epoch_deadline_callback(|mut store: StoreContextMut<'_, Self>| store.data_mut().end_slice());
        store
    }

    /// Called at an epoch deadline. Terminates a killed guest, and makes one that has used up its slice wait for the
    /// next.
    fn end_slice(&mut self) -> wasmtime::Result<UpdateDeadline> {
        if self.environment.killed.load(Relaxed) {
            return Err(Killed.into());
        }
        if let Wasi::Component { table, .. } = &mut self.wasi {
            self.memory.set_in_host(host_memory::bytes(table))?;
        }
        if !self.run.is_slice_over() {
            return Ok(UpdateDeadline::Continue(1));
        }
        Ok(UpdateDeadline::YieldCustom(self.run.slice_ticks(), Box::pin(self.run.clone().next_slice())))
    }

    pub fn run(&self) -> &Arc<GuestRun> {
        &self.run
    }

    pub fn environment(&self) -> &Arc<Environment> {
        &self.environment
    }

    /// The resource table of a component.
    pub fn table(&mut self) -> &mut ResourceTable {
        match &mut self.wasi {
            Wasi::Component { table, .. } => table,
            Wasi::Preview1(_) => unreachable!("core modules are linked to WASI 0.1 only"),
        }
    }

    pub fn preview1(&mut self) -> &mut WasiP1Ctx {
        match &mut self.wasi {
            Wasi::Preview1(context) => context,
            Wasi::Component { .. } => unreachable!("only core modules are linked to WASI 0.1"),
        }
    }

    /// Counts a socket of this instance. Returns false if the container has too many.
    pub fn open_socket(&mut self) -> bool {
        self.environment.open_socket(&self.sockets)
    }

    /// Reserves a file or directory. `None` if the container has too many.
    pub fn reserve_file(&self) -> Option<FileReservation> {
        let slot = self.environment.open_files.reserve();
        if slot.is_none() {
            self.environment.tell_of_limit();
        }
        slot
    }

    /// Whether a core module with `open` files may open another one.
    pub fn has_capacity_for_file(&self, open: usize) -> bool {
        let has_capacity = self.environment.open_files.has_capacity_beside(open);
        if !has_capacity {
            self.environment.tell_of_limit();
        }
        has_capacity
    }

    pub fn close_socket(&mut self) {
        let one_less = |open: u32| open.checked_sub(1);
        if self.sockets.fetch_update(Relaxed, Relaxed, one_less).is_ok() {
            self.environment.open_files.close_sockets(1);
        }
    }
}

impl Drop for Guest {
    fn drop(&mut self) {
        self.environment.open_files.close_sockets(self.sockets.load(Relaxed));
    }
}

/// Builds an instance's WASI context. `sockets` counts its sockets.
fn context(environment: &Arc<Environment>, sockets: &Arc<AtomicU32>) -> WasiCtxBuilder {
    let mut builder = WasiCtxBuilder::new();
    let output = |stream| Output::new(environment.log.clone(), environment.is_log_shared, stream);
    match &environment.streams.output {
        None => builder.stdout(output(LogStream::Stdout)).stderr(output(LogStream::Stderr)),
        Some((stdout, stderr)) => builder.stdout(stdout.clone()).stderr(stderr.clone()),
    };
    if let Some(stdin) = &environment.streams.stdin {
        builder.stdin(stdin.clone());
    }
    builder
        .allow_tcp(true)
        .allow_udp(true)
        // Names are resolved by the pod's network, not by the host.
        .allow_ip_name_lookup(false);
    let (pod, sockets) = (environment.clone(), sockets.clone());
    builder.socket_addr_check(move |address, purpose| {
        let allowed = is_allowed(&pod, &sockets, address, purpose);
        Box::pin(async move { allowed })
    });
    builder
}

/// The last check of an address, after `sockets` has translated it. Guests may bind only to the pod's address, and the
/// pod's network has already checked remote addresses.
fn is_allowed(pod: &Environment, sockets: &AtomicU32, address: SocketAddr, purpose: SocketAddrUse) -> bool {
    // In a network namespace of its own, every local address is the pod's.
    let is_own = pod.network.namespace().is_some() || address.ip() == pod.network.address();
    match purpose {
        // wasmtime calls this with an empty address before it connects a socket that is not bound.
        SocketAddrUse::TcpBind | SocketAddrUse::UdpBind => {
            is_own || address.ip().is_unspecified() && address.port() == 0
        }
        SocketAddrUse::TcpListen => is_own,
        // An accepted connection is a socket, too, and is closed if the container has too many.
        SocketAddrUse::TcpAccept => pod.open_socket(sockets),
        SocketAddrUse::UdpReceive => {
            pod.network.record_sender(address);
            true
        }
        SocketAddrUse::TcpConnect | SocketAddrUse::UdpSend => true,
    }
}

impl WasiView for Guest {
    fn ctx(&mut self) -> WasiCtxView<'_> {
        match &mut self.wasi {
            Wasi::Component { context, table } => WasiCtxView { ctx: context, table },
            Wasi::Preview1(_) => unreachable!("core modules are linked to WASI 0.1 only"),
        }
    }
}

impl WasiHttpView for Guest {
    fn http(&mut self) -> WasiHttpCtxView<'_> {
        match &mut self.wasi {
            Wasi::Component { table, .. } => {
                WasiHttpCtxView { hooks: &mut self.outgoing, table, ctx: &mut self.http }
            }
            Wasi::Preview1(_) => unreachable!("core modules are linked to WASI 0.1 only"),
        }
    }
}
