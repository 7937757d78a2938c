//! Checks labels, annotations and quota resources under `naru.dev`, also in pod templates.

use k8s_openapi::api::{
    batch::v1::CronJob,
    core::v1::{Pod, ResourceQuota},
};
use naru_annotations::{Findings, Subject};
use naru_apimachinery::AnyObject;
use naru_application::Application;
use naru_model::ApiError;

use super::{
    chain::{Plugin, Write},
    templates,
};

pub(super) struct OwnAnnotations;

impl Plugin for OwnAnnotations {
    fn validate(&self, write: &Write<'_>, object: &dyn AnyObject) -> Result<(), ApiError> {
        // Controllers copy what is stored, perhaps by a build that did not check it.
        if write.call.user.is_own {
            return Ok(());
        }
        let Findings { errors, warnings } = findings(write, object);
        write.call.warn(warnings);
        let mut owners = object.meta().owner_references.iter().flatten();
        if object.get::<Pod>().is_some() && owners.any(|owner| owner.controller == Some(true)) {
            // The same holds for an operator's pods. Their events show the error.
            write.call.warn(errors.0.iter().map(ToString::to_string));
            return Ok(());
        }
        write.call.check(object.name(), errors)
    }
}

fn findings(write: &Write<'_>, object: &dyn AnyObject) -> Findings {
    let (served, old) = (write.call.served, write.old);
    let mut findings = Findings::default();
    let subject = Subject {
        kind: served.info.kind,
        is_scalable: served.has_subresource("scale") && object.get::<Application>().is_none(),
        pod: object.get::<Pod>().and_then(|pod| pod.spec.as_ref()),
    };
    findings.check_metadata(subject, "metadata", object.meta(), old.map(|old| old.meta()));
    if let Some((path, template)) = templates::of(write.view, object)
        && let Some(metadata) = &template.metadata
    {
        let old = old.and_then(|old| templates::of(write.view, old));
        let old = old.as_ref().and_then(|(_, old)| old.metadata.as_ref());
        let subject = Subject { kind: "Pod", is_scalable: false, pod: template.spec.as_ref() };
        findings.check_metadata(subject, &format!("{path}.metadata"), metadata, old);
    }
    if let Some(metadata) = object.get::<CronJob>().and_then(|job| job.spec.job_template.metadata.as_ref()) {
        let subject = Subject { kind: "Job", is_scalable: false, pod: None };
        // No setting belongs on a Job, so there are only warnings.
        findings.check_metadata(subject, "spec.jobTemplate.metadata", metadata, None);
    }
    if let Some(quota) = object.get::<ResourceQuota>() {
        findings.check_quota(quota, old.and_then(|old| old.get()));
    }
    findings
}
