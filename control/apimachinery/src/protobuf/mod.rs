//! Converts between protobuf and JSON at the edge of the API server: request bodies are decoded to JSON, and responses
//! are encoded from it. No other code knows protobuf.
//!
//! Go clients use it for built-in kinds. The numbers of the fields come from `types.txt`, made by
//! `tools/protobuf-types.py`. Protobuf bodies have zero values that JSON leaves out; they are dropped if the
//! field is no pointer in Go, also from JSON that has them ([`drop_redundant`]). Not here: custom resources
//! and tables, which have no messages.
//!
//! Specifications:
//! - <https://kubernetes.io/docs/reference/using-api/api-concepts/#protobuf-encoding>
//! - <https://protobuf.dev/programming-guides/encoding/>

mod decode;
mod encode;
mod types;
mod zeros;

pub use decode::to_json;
pub use encode::{List, has_message, object, watch_frame};
pub use types::{Kind, Shape, fields_of_type, go_field, is_base64, time_layout};
pub use zeros::{drop_redundant, drops_zero, is_droppable, is_zero};

const MAGIC: &[u8] = b"k8s\0";

/// The reason why a body cannot be decoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProtobufError {
    #[error("provided data does not appear to be a protobuf message, expected prefix [107 56 115 0]")]
    NoMagic,
    #[error("proto: unexpected end of the message, or a field of the wrong wire type")]
    Malformed,
    #[error("no kind \"{kind}\" is registered for version \"{api_version}\" in protobuf; send JSON")]
    UnknownType { api_version: String, kind: String },
    #[error(transparent)]
    TooManyValues(#[from] naru_model::json_memory::TooManyValues),
}
