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
    Message,
    /// A component that exports `spin:redis/inbound-redis` 3.
    AsyncMessage,
    /// A component of the world `fermyon:spin-cron/spin-cron` 2, which exports a function without an interface.
    Cron,
}

/// Each kind with the start of its export's name. Handlers take precedence over commands, and newer versions over older ones.
const EXPORTS: [(&str, ModuleKind); 8] = [
    ("wasi:http/handler@0.3.", ModuleKind::Http03),
    ("wasi:http/incoming-handler@0.2.", ModuleKind::Http02),
    ("fermyon:spin/inbound-http", ModuleKind::SpinHttp),
    ("spin:redis/inbound-redis@3.", ModuleKind::AsyncMessage),
    ("fermyon:spin/inbound-redis", ModuleKind::Message),
    ("handle-cron-event", ModuleKind::Cron),
    ("wasi:cli/run@0.3.", ModuleKind::Command03),
    ("wasi:cli/run@0.2.", ModuleKind::Command02),
];

impl ModuleKind {
    /// The entry points among a component's exports, in the order of precedence, each with its export's name.
    pub(crate) fn among(exports: &[String]) -> impl Iterator<Item = (Self, &str)> {
        let find = |start: &str| exports.iter().find(|name| name.starts_with(start));
        EXPORTS.into_iter().filter_map(move |(start, kind)| Some((kind, find(start)?.as_str())))
    }

    /// The name of the function to call.
    pub(crate) fn function(self) -> &'static str {
        match self {
            Self::Preview1Command => "_start",
            Self::Command02 | Self::Command03 => "run",
            Self::Http02 | Self::Http03 => "handle",
            Self::SpinHttp => "handle-request",
            Self::Message | Self::AsyncMessage => "handle-message",
            Self::Cron => "handle-cron-event",
        }
    }

    pub(crate) fn is_async(self) -> bool {
        matches!(self, Self::Command03 | Self::Http03 | Self::AsyncMessage)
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

    pub fn is_message(self) -> bool {
        matches!(self, Self::Message | Self::AsyncMessage)
    }
}
