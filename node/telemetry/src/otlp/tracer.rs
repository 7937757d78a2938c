//! The source of exported spans: a container, or the node's gateways.

use std::{collections::BTreeMap, sync::Arc};

use naru_records::{RequestRecord, Sampler, Span, TraceId};

use super::{
    exporter::Exporter,
    messages::{ResourceAttributes, TraceSpans},
    settings::TraceSettings,
};

/// OpenTelemetry's default, `parentbased_always_on`.
const DEFAULT_SAMPLER: Sampler = Sampler { ratio: 1.0, is_parent_based: true };
/// The kinds of workload for which OpenTelemetry has an attribute.
const KINDS: [&str; 5] = ["deployment", "statefulset", "daemonset", "replicaset", "job"];

pub struct Tracer {
    exporter: Arc<Exporter>,
    /// Whether the exporter is the node's.
    is_shared: bool,
    sampler: Sampler,
    resource: Arc<ResourceAttributes>,
}

pub struct ContainerIdentity<'a> {
    pub namespace: &'a str,
    pub workload: &'a str,
    pub pod: &'a str,
    pub container: &'a str,
}

impl Tracer {
    pub(crate) fn of_gateway(exporter: Arc<Exporter>, settings: &TraceSettings) -> Self {
        let mut resource: BTreeMap<_, _> = settings.attributes.iter().cloned().collect();
        resource
            .insert("service.name".into(), settings.service_name.as_deref().unwrap_or("naru-gateway").into());
        Self {
            exporter,
            is_shared: true,
            sampler: settings.sampler.unwrap_or(DEFAULT_SAMPLER),
            resource: resource.into(),
        }
    }

    /// `node_settings` is given if the exporter is the node's. A container cannot change the attributes that identify it.
    pub(crate) fn of_container(
        exporter: Arc<Exporter>,
        settings: &TraceSettings,
        node_settings: Option<&TraceSettings>,
        identity: &ContainerIdentity<'_>,
    ) -> Self {
        let (kind, name) = identity.workload.split_once('.').unwrap_or(("", identity.workload));
        let attributes =
            settings.attributes.iter().chain(node_settings.into_iter().flat_map(|node| &node.attributes));
        let mut resource: BTreeMap<_, _> = attributes.cloned().collect();
        resource.extend([
            ("service.name".into(), settings.service_name.as_deref().unwrap_or(name).into()),
            ("k8s.namespace.name".into(), identity.namespace.into()),
            ("k8s.pod.name".into(), identity.pod.into()),
            ("k8s.container.name".into(), identity.container.into()),
        ]);
        resource.extend(KINDS.contains(&kind).then(|| (format!("k8s.{kind}.name"), name.into())));
        let sampler = settings.sampler.or_else(|| node_settings?.sampler).unwrap_or(DEFAULT_SAMPLER);
        Self { exporter, is_shared: node_settings.is_some(), sampler, resource: resource.into() }
    }

    pub fn sampler(&self) -> Sampler {
        self.sampler
    }

    /// Queues spans for the collector, or drops them. Never waits.
    pub fn export(&self, trace_id: TraceId, spans: Vec<Span>) {
        self.exporter.push(TraceSpans { resource: self.resource.clone(), trace_id, spans });
    }

    pub(crate) fn export_request(&self, record: &RequestRecord) {
        if record.context.is_sampled != Some(true) {
            return;
        }
        let mut spans = record.inner_spans();
        if !(self.is_shared && record.gateway.as_ref().is_some_and(|hop| hop.is_exported)) {
            spans.extend(record.outer_spans());
        }
        self.export(record.context.trace_id, spans);
    }

    /// Ends an exporter that is the container's own. It must not use the pod's address once that is another pod's.
    pub(crate) async fn shut_down(&self) {
        if !self.is_shared {
            self.exporter.shut_down().await;
        }
    }
}
