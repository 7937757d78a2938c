//! The trait behind all key-value interfaces.

use naru_keyvalue_client::{Error, Operation, Response};

#[async_trait::async_trait]
pub trait Backend: Send + Sync {
    /// The store's name in the cluster, or its server's address without credentials.
    fn name(&self) -> String;

    /// Executes an operation that is within the limits. Has a timeout, and never applies a write twice.
    ///
    /// The order of a listing and the form of its cursor are the backend's own, and its pages may repeat keys.
    async fn execute(&self, operation: Operation) -> Result<Response, Error>;
}
