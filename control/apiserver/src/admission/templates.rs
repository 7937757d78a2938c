//! The pod templates of workloads.

use std::borrow::Cow;

use k8s_openapi::api::{
    apps::v1::{DaemonSet, Deployment, ReplicaSet, StatefulSet},
    batch::v1::{CronJob, Job},
    core::v1::{PodTemplate, PodTemplateSpec, ReplicationController},
};
use naru_apimachinery::AnyObject;
use naru_application::{
    Application, TemplateContext,
    names::{ApplicationName, Track},
};
use naru_model::tenant;
use naru_store::{Key, Snapshot};

/// The object's pod template, with the path at which users write it. That of an Application is rendered.
pub(super) fn of<'a>(
    view: &Snapshot,
    object: &'a dyn AnyObject,
) -> Option<(&'static str, Cow<'a, PodTemplateSpec>)> {
    if let Some(application) = object.get::<Application>() {
        let name = ApplicationName::new(object.namespace(), object.name()).ok()?;
        let (spec, context) = (&application.spec, context(view, object.namespace()));
        let template = naru_application::pod_template(&name, spec, &spec.version, Track::Stable, &context);
        return Some(("spec.podTemplatePatch", Cow::Owned(template.ok()?)));
    }
    if let Some(job) = object.get::<CronJob>() {
        let template = &job.spec.job_template.spec.as_ref()?.template;
        return Some(("spec.jobTemplate.spec.template", Cow::Borrowed(template)));
    }
    if let Some(holder) = object.get::<PodTemplate>() {
        return Some(("template", Cow::Borrowed(holder.template.as_ref()?)));
    }
    Some(("spec.template", Cow::Borrowed(in_spec(object)?)))
}

/// The controller gives the pods of a `restricted` namespace the security context that they need.
fn context(view: &Snapshot, namespace: &str) -> TemplateContext {
    let is_restricted = view
        .get(&Key::new("namespaces", "", namespace))
        .is_some_and(|namespace| tenant::is_restricted(&namespace.meta.labels));
    TemplateContext { is_restricted, ..TemplateContext::default() }
}

fn in_spec(object: &dyn AnyObject) -> Option<&PodTemplateSpec> {
    if let Some(deployment) = object.get::<Deployment>() {
        return Some(&deployment.spec.template);
    }
    if let Some(set) = object.get::<ReplicaSet>() {
        return set.spec.template.as_ref();
    }
    if let Some(set) = object.get::<StatefulSet>() {
        return Some(&set.spec.template);
    }
    if let Some(set) = object.get::<DaemonSet>() {
        return Some(&set.spec.template);
    }
    if let Some(job) = object.get::<Job>() {
        return Some(&job.spec.as_ref()?.template);
    }
    object.get::<ReplicationController>()?.spec.as_ref()?.template.as_ref()
}
