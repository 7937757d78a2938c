//! For tests of the control plane's crates: a cluster's API in memory, and malformed input.

pub mod fuzz;

use std::sync::Arc;

use naru_access::auth::Authorizer;
use naru_apimachinery::ApiClient;
use naru_apiserver::registry::Registry;
use naru_store::Store;

/// An API server's registry over `store`, with every built-in kind and the default roles.
pub fn registry(store: Store) -> Registry {
    let mut kinds = naru_kinds::builtin();
    naru_apiserver::resource_metrics::add_kinds(&mut kinds);
    Registry::new(store, kinds, Default::default(), Arc::new(Authorizer::of_defaults()))
}

/// A client of an in-memory API with every built-in kind. It acts as `system:apiserver`.
pub fn client() -> ApiClient {
    registry(Store::in_memory()).client("system:apiserver")
}
