//! Fills a cluster with objects.

use std::{fmt::Debug, time::Duration};

use kube::{Api, ResourceExt, api::PostParams};
use serde::{Serialize, de::DeserializeOwned};

use crate::eventually_within;

const DEADLINE: Duration = Duration::from_mins(2);

/// Creates an object, and retries after errors: members that share two busy cores may elect another leader at any time.
pub async fn create_with_retries<K>(api: &Api<K>, object: &K)
where
    K: ResourceExt + Clone + Debug + Serialize + DeserializeOwned,
{
    let (what, params) = (format!("{} is accepted", object.name_any()), PostParams::default());
    eventually_within(DEADLINE, &what, async || match api.create(&params, object).await {
        // An earlier attempt without a response has created it.
        Err(kube::Error::Api(status)) if status.code == 409 && status.reason == "AlreadyExists" => Ok(()),
        result => result.map(drop),
    })
    .await;
}
