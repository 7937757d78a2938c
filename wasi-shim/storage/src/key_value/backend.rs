//! The trait behind all key-value interfaces.

use naru_keyvalue_client::{Error, Operation, Response};

#[async_trait::async_trait]
pub trait Backend: Send + Sync {
    /// The store's name in the cluster, or its server's address without credentials.
    fn name(&self) -> String;

    /// Executes an operation that is within the limits. Has a timeout, and never applies a write twice.
    ///
    /// For [`Operation::List`], the order and the form of the cursor are the backend's own, and pages may repeat keys.
    async fn execute(&self, operation: Operation) -> Result<Response, Error>;
}
