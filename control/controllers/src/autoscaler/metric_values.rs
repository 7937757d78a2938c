//! Metric values that are not in the cache: the pods' resource usage, and metrics from other API servers.
//!
//! They are fetched by an effect in the controller's plan, and used in the autoscaler's next reconcile.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::Arc,
};

use futures::{StreamExt as _, future::BoxFuture, stream::FuturesUnordered};
use naru_apimachinery::other_servers::{MetricQuery, MetricsApis};
use serde_json::Value;

use super::memory::{Memories, Memory};
use naru_apimachinery::resource_usage::Usages;

use crate::framework::Effect;

/// The metrics to fetch for one scaling decision.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MetricQueries {
    pub usages: bool,
    pub others: BTreeSet<MetricQuery>,
}

/// The fetched metric values.
#[derive(Clone, Default)]
pub struct MetricValues {
    usages: Option<Arc<Usages>>,
    others: BTreeMap<MetricQuery, Result<Option<Value>, String>>,
}

impl MetricValues {
    /// Whether all requested values are present.
    pub fn covers(&self, queries: &MetricQueries) -> bool {
        (self.usages.is_some() || !queries.usages)
            && queries.others.iter().all(|query| self.others.contains_key(query))
    }

    pub fn usages(&self) -> Option<&Usages> {
        self.usages.as_deref()
    }

    pub fn result(&self, query: &MetricQuery) -> Result<Option<&Value>, String> {
        self.others
            .get(query)
            .map_or(Ok(None), |result| result.as_ref().map(Option::as_ref).map_err(Clone::clone))
    }
}

/// The effect that fetches the values for an autoscaler.
pub struct FetchMetricValues {
    pub apis: Arc<dyn MetricsApis>,
    pub memories: Arc<Memories>,
    pub uid: String,
    pub memory: Memory,
    pub queries: MetricQueries,
}

impl fmt::Debug for FetchMetricValues {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("FetchMetricValues").field("queries", &self.queries).finish_non_exhaustive()
    }
}

impl Effect for FetchMetricValues {
    fn run(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let usages = async { if self.queries.usages { Some(self.apis.usages().await) } else { None } };
            let others: FuturesUnordered<_> = self
                .queries
                .others
                .iter()
                .map(|query| async move {
                    (query.clone(), self.apis.query(query).await.map_err(|error| error.to_string()))
                })
                .collect();
            let (usages, others) = futures::join!(usages, others.collect());
            self.memories.keep(&self.uid, self.memory.clone(), Some(MetricValues { usages, others }));
        })
    }
}
