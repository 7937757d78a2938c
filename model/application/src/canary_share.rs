//! The canary's share of the calls to an application's Service. The controller writes it, and nodes act on it.

use k8s_openapi::api::core::v1::Service;

use crate::manifest::annotation;

/// The annotation of the stable version's Service.
const PERCENT: &str = "deploy.naru.dev/canary-percent";

/// The share, from 0 to 100. `None` without a canary.
pub fn percent(service: &Service) -> Option<i32> {
    annotation(&service.metadata, PERCENT)?.parse().ok().filter(|percent| (0..=100).contains(percent))
}

/// Sets the share. `None` removes it.
pub fn set_percent(service: &mut Service, percent: Option<i32>) {
    let annotations = &mut service.metadata.annotations;
    if let Some(percent) = percent {
        annotations.get_or_insert_default().insert(PERCENT.into(), percent.to_string());
    } else if let Some(annotations) = annotations {
        annotations.remove(PERCENT);
    }
}
