//! The cluster's replicated store as a backend.

use std::sync::Arc;

use naru_keyvalue_client::{Client, Error, Operation, Response, check_store_name};
use naru_wasm_engine::{PodHost, store_access};

use super::backend::Backend;

pub struct ClusterBackend {
    client: Client,
    name: String,
}

/// A client with the pod's identity, for all stores of a container.
pub fn client(host: Arc<dyn PodHost>) -> Client {
    Client::new(move || store_access(host.clone()))
}

impl ClusterBackend {
    pub fn new(client: &Client, name: &str) -> Result<Self, Error> {
        check_store_name(name)?;
        Ok(Self { client: client.clone(), name: name.to_owned() })
    }
}

#[async_trait::async_trait]
impl Backend for ClusterBackend {
    fn name(&self) -> String {
        self.name.clone()
    }

    async fn execute(&self, operation: Operation) -> Result<Response, Error> {
        self.client.call(&self.name, operation).await
    }
}
