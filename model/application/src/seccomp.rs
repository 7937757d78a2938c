//! The seccomp profile of Linux applications. Kubernetes' default is none, whereas Docker has one.

use k8s_openapi::api::core::v1::{PodSpec, PodTemplateSpec, SeccompProfile};

fn default_profile() -> SeccompProfile {
    SeccompProfile { type_: "RuntimeDefault".into(), localhost_profile: None }
}

/// Whether the template's pods have the default profile, apart from containers that name another.
pub fn has_default(template: &PodTemplateSpec) -> bool {
    let context = template.spec.as_ref().and_then(|pod| pod.security_context.as_ref());
    context.is_some_and(|context| context.seccomp_profile == Some(default_profile()))
}

/// Gives the pod the default profile, unless a patch has chosen one.
pub(crate) fn add(pod: &mut PodSpec) {
    pod.security_context.get_or_insert_default().seccomp_profile.get_or_insert_with(default_profile);
}

/// Undoes [`add`].
pub(crate) fn remove(pod: &mut PodSpec) {
    if let Some(context) = &mut pod.security_context {
        context.seccomp_profile.take_if(|profile| *profile == default_profile());
    }
}
