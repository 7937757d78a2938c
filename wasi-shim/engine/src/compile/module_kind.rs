//! The entry points that triggers can call.

/// How a module is run. Determined by its exports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ModuleKind {
    /// A core module for WASI 0.1 that exports `_start`.
    Preview1Command,
    /// A component that exports `wasi:cli/run` 0.2.
    Command02,
    /// A component that exports `wasi:cli/run` 0.3.
    Command03,
    /// A component that exports `wasi:http/incoming-handler` 0.2, or a release candidate of it.
    Http02,
    /// A component that exports `wasi:http/handler` 0.3.
    Http03,
    /// A component that exports `fermyon:spin/inbound-http`, which is Spin's first ABI.
    SpinHttp,
    /// A component that exports `fermyon:spin/inbound-redis`.
    Redis,
    /// A component that exports `spin:redis/inbound-redis` 3.
    AsyncRedis,
    /// A component of the world `spin:mqtt-trigger/spin-mqtt`, which exports a function without an interface.
    Mqtt,
    /// A component that exports `wasmcloud:messaging/handler` 0.2.
    Messaging,
    /// A component of the world `fermyon:spin-cron/spin-cron` 2, which exports a function without an interface.
    Cron,
}

/// Each kind with the start of its export's name. Handlers take precedence over commands, and newer versions over older ones.
const EXPORTS: [(&str, ModuleKind); 10] = [
    ("wasi:http/handler@0.3.", ModuleKind::Http03),
    ("wasi:http/incoming-handler@0.2.", ModuleKind::Http02),
    ("fermyon:spin/inbound-http", ModuleKind::SpinHttp),
    ("spin:redis/inbound-redis@3.", ModuleKind::AsyncRedis),
    ("fermyon:spin/inbound-redis", ModuleKind::Redis),
    ("handle-message", ModuleKind::Mqtt),
    ("wasmcloud:messaging/handler@0.2.", ModuleKind::Messaging),
    ("handle-cron-event", ModuleKind::Cron),
    ("wasi:cli/run@0.3.", ModuleKind::Command03),
    ("wasi:cli/run@0.2.", ModuleKind::Command02),
];

impl ModuleKind {
    /// The entry points among a component's exports, in the order of precedence, each with its export's name.
    pub(crate) fn among(exports: &[String]) -> impl Iterator<Item = (Self, &str)> {
        EXPORTS.into_iter().filter_map(move |(start, kind)| {
            let is_match =
                |name: &&str| if kind.is_bare_function() { *name == start } else { name.starts_with(start) };
            Some((kind, exports.iter().map(String::as_str).find(is_match)?))
        })
    }

    /// Whether the export is the function itself, and not an interface that has it.
    pub(crate) fn is_bare_function(self) -> bool {
        matches!(self, Self::Mqtt | Self::Cron)
    }

    /// The name of the function to call.
    pub(crate) fn function(self) -> &'static str {
        match self {
            Self::Preview1Command => "_start",
            Self::Command02 | Self::Command03 => "run",
            Self::Http02 | Self::Http03 => "handle",
            Self::SpinHttp => "handle-request",
            Self::Redis | Self::AsyncRedis | Self::Mqtt | Self::Messaging => "handle-message",
            Self::Cron => "handle-cron-event",
        }
    }

    pub(crate) fn is_async(self) -> bool {
        matches!(self, Self::Command03 | Self::Http03 | Self::AsyncRedis)
    }

    pub fn is_http(self) -> bool {
        matches!(self, Self::Http02 | Self::Http03 | Self::SpinHttp)
    }

    pub fn is_command(self) -> bool {
        matches!(self, Self::Preview1Command | Self::Command02 | Self::Command03)
    }

    pub fn is_cron(self) -> bool {
        self == Self::Cron
    }

    /// Whether it handles the messages of any broker.
    pub fn is_message(self) -> bool {
        self.is_redis() || self.is_mqtt() || self.is_messaging()
    }

    pub fn is_mqtt(self) -> bool {
        self == Self::Mqtt
    }

    /// Whether it is a handler of `wasmcloud:messaging`.
    pub fn is_messaging(self) -> bool {
        self == Self::Messaging
    }

    pub fn is_redis(self) -> bool {
        matches!(self, Self::Redis | Self::AsyncRedis)
    }
}
