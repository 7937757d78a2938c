//! Adds programs that controllers need to the cluster's image store.

use std::{convert::Infallible, sync::Arc};

use futures::{FutureExt as _, future::BoxFuture, stream};
use k8s_openapi::jiff::Timestamp;
use naru_apiserver::images::ImageLibrary;
use naru_controllers::ImportImageError;

pub(super) struct ImageStore(pub Arc<ImageLibrary>);

impl naru_controllers::ImageStore for ImageStore {
    fn import(
        &self,
        name: &'static str,
        module: &'static [u8],
    ) -> BoxFuture<'_, Result<(), ImportImageError>> {
        async move {
            let body = stream::iter([Ok::<_, Infallible>(module.into())]);
            let imported = self.0.import(name, None, body, Timestamp::now()).await;
            imported.map(drop).map_err(|error| ImportImageError(error.to_string()))
        }
        .boxed()
    }
}
