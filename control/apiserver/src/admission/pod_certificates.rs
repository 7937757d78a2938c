//! Admission of PodCertificateRequests: an agent may only request certificates for pods of its own node, and only
//! authorized signers may respond.
//!
//! Pod, service account and node in a request are checked here, so that signers can rely on them without
//! looking them up.

use std::sync::Arc;

use k8s_openapi::api::{
    certificates::v1::{PodCertificateRequest, PodCertificateRequestSpec},
    core::v1::{Node, Pod, PodSpec, ServiceAccount},
};
use naru_access::auth::{Attributes, Authorizer};
use naru_apimachinery::{AnyObject, Subresource};
use naru_model::{
    ApiError, Object,
    validation::{FieldErrors, Path},
};
use naru_store::{Key, Snapshot, Store};

use super::{certificates::may, nodes::MIRROR, refused};
use crate::registry::ApiCall;

pub(super) fn admit_create(
    store: &Store,
    authorizer: &Authorizer,
    call: &ApiCall<'_>,
    object: &dyn AnyObject,
) -> Result<(), ApiError> {
    let (Some(node), Some(request)) = (call.user.node(), object.get::<PodCertificateRequest>()) else {
        return Ok(());
    };
    let spec = &request.spec;
    let refuse = |message| refused(call, object.name(), message);
    let pod = check(&store.snapshot(), node, call.namespace, spec).map_err(refuse)?;
    // Signers' names have a slash, which names of resources cannot have.
    let attributes = Attributes {
        verb: "request-serviceaccounts-podcertificate-signer",
        group: "certificates.k8s.io",
        resource: &spec.signer_name.replace('/', ":"),
        namespace: call.namespace,
        name: &spec.service_account_name,
        ..Attributes::default()
    };
    if pod.spec.as_ref().is_some_and(|pod_spec| wants(pod_spec, &spec.signer_name))
        || authorizer.is_allowed(call.user, &attributes)
    {
        return Ok(());
    }
    let (pod, signer) = (&spec.pod_name, &spec.signer_name);
    Err(refuse(format!(
        "pod \"{}/{pod}\" does not mount a podCertificate projected volume for signer {signer:?}",
        call.namespace
    )))
}

/// Checks that the user who responds to a request may `sign` for its signer.
pub(super) fn admit_update(
    authorizer: &Authorizer,
    call: &ApiCall<'_>,
    subresource: Subresource,
    new: &dyn AnyObject,
    old: &dyn AnyObject,
) -> Result<(), ApiError> {
    let (Some(new), Some(old)) = (new.get::<PodCertificateRequest>(), old.get::<PodCertificateRequest>())
    else {
        return Ok(());
    };
    let signer = &old.spec.signer_name;
    if subresource != Subresource::Status || new.status == old.status || may(authorizer, call, "sign", signer)
    {
        return Ok(());
    }
    let mut errors = FieldErrors::default();
    let message = format!("User {:?} is not permitted to \"sign\" for signer {signer:?}", call.user.name);
    errors.forbidden(&Path::new("spec").child("signerName"), &message);
    Err(call.invalid(call.name, errors))
}

/// Checks that the request describes the pod, its account and its node correctly, and returns the pod.
fn check(
    view: &Snapshot,
    node: &str,
    namespace: &str,
    spec: &PodCertificateRequestSpec,
) -> Result<Arc<Pod>, String> {
    let named = format!("{namespace}/{}", spec.pod_name);
    if spec.node_name != node {
        return Err(format!(
            "PodCertificateRequest.Spec.NodeName={:?}, which is not the requesting node {node:?}",
            spec.node_name
        ));
    }
    let uid = find::<Node>(view, "nodes", "", node)?.uid().to_owned();
    if uid != spec.node_uid {
        return Err(format!(
            "PodCertificateRequest for pod {named:?} names node UID {:?}, inconsistent with the running node ({uid:?})",
            spec.node_uid
        ));
    }
    let pod = find::<Pod>(view, "pods", namespace, &spec.pod_name)?;
    if pod.uid() != spec.pod_uid {
        return Err(format!(
            "PodCertificateRequest for pod {named:?} contains pod UID ({:?}) which differs from running pod {:?}",
            spec.pod_uid,
            pod.uid()
        ));
    }
    let (pod_spec, requested) = (pod.spec.clone().unwrap_or_default(), &spec.service_account_name);
    if pod_spec.node_name.as_deref() != Some(node) {
        return Err(format!(
            "pod {named:?} is not running on node {node:?} named in the PodCertificateRequest"
        ));
    }
    if pod.metadata.annotations.as_ref().is_some_and(|annotations| annotations.contains_key(MIRROR)) {
        return Err(format!("pod {named:?} is a mirror pod"));
    }
    let account = pod_spec.service_account_name.unwrap_or_default();
    if account != *requested {
        return Err(format!(
            "PodCertificateRequest for pod {named:?} contains serviceAccountName ({requested:?}) that differs from running \
             pod ({account:?})"
        ));
    }
    let account = find::<ServiceAccount>(view, "serviceaccounts", namespace, &account)?;
    if account.uid() != spec.service_account_uid {
        return Err(format!(
            "PodCertificateRequest for pod {named:?} names service account UID {:?}, which differs from the running \
             service account ({:?})",
            spec.service_account_uid,
            account.uid()
        ));
    }
    Ok(pod)
}

fn find<T: Object>(view: &Snapshot, resource: &str, namespace: &str, name: &str) -> Result<Arc<T>, String> {
    let entry = view.get(&Key::new(resource, namespace, name));
    let found = entry.and_then(|entry| entry.typed::<T>().ok());
    found.ok_or_else(|| format!("{resource} {name:?} named in the PodCertificateRequest not found"))
}

/// Whether the pod has a projected volume with a certificate of this signer.
fn wants(spec: &PodSpec, signer: &str) -> bool {
    let projected = spec.volumes.iter().flatten().filter_map(|volume| volume.projected.as_ref());
    let mut sources = projected.flat_map(|projected| projected.sources.iter().flatten());
    sources.any(|source| {
        source.pod_certificate.as_ref().is_some_and(|projection| projection.signer_name == signer)
    })
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::Namespace;
    use serde_json::{Value, json};

    use super::*;
    use crate::testing::TestClient;
    use naru_access::auth::User;

    async fn create<T: Object>(client: &TestClient, object: Value) -> String {
        let object: T = serde_json::from_value(object).expect("an object");
        client.create(&object).await.expect("created").meta.uid.clone()
    }

    #[tokio::test]
    async fn a_node_requests_certificates_only_for_its_own_pods_with_correct_uids() {
        type Change = fn(&mut PodCertificateRequestSpec);
        let client = crate::testing::client();
        create::<Namespace>(&client, json!({ "metadata": { "name": "shop" } })).await;
        let node_uid = create::<Node>(&client, json!({ "metadata": { "name": "amber" } })).await;
        let account = json!({ "metadata": { "name": "default", "namespace": "shop" } });
        let service_account_uid = create::<ServiceAccount>(&client, account).await;
        let source = json!({ "podCertificate": {
            "signerName": "example.com/pods", "keyType": "ED25519", "credentialBundlePath": "all.pem",
        } });
        let pod = json!({
            "metadata": { "name": "web", "namespace": "shop" },
            "spec": {
                "nodeName": "amber",
                "containers": [{ "name": "web", "image": "web" }],
                "volumes": [{ "name": "identity", "projected": { "sources": [source] } }],
            },
        });
        let pod_uid = create::<Pod>(&client, pod).await;
        let spec = PodCertificateRequestSpec {
            signer_name: "example.com/pods".into(),
            pod_name: "web".into(),
            service_account_name: "default".into(),
            node_name: "amber".into(),
            pod_uid,
            service_account_uid,
            node_uid,
            ..PodCertificateRequestSpec::default()
        };
        let served = client.registry().kinds().of::<PodCertificateRequest>().cloned().expect("it is served");
        let error_of = |node: &str, change: Change| {
            let mut request = PodCertificateRequest { spec: spec.clone(), ..Default::default() };
            change(&mut request.spec);
            let user = User::new(&format!("system:node:{node}"), vec!["system:nodes".into()]);
            let call = ApiCall::of(&user, &served, "shop", "");
            let admitted = admit_create(client.store(), client.registry().authorizer(), &call, &request);
            admitted.err().map(|error| error.to_string()).unwrap_or_default()
        };
        assert_eq!(error_of("amber", |_| ()), "");
        let cases: [(&str, Change, &str); 7] = [
            ("birch", |_| (), "which is not the requesting node \"birch\""),
            ("amber", |spec| spec.node_uid = "x".into(), "inconsistent with the running node"),
            ("amber", |spec| spec.pod_name = "other".into(), "pods \"other\" named in the"),
            ("amber", |spec| spec.pod_uid = "x".into(), "which differs from running pod"),
            (
                "amber",
                |spec| spec.service_account_name = "x".into(),
                "differs from running pod (\"default\")",
            ),
            (
                "amber",
                |spec| spec.service_account_uid = "x".into(),
                "differs from the running service account",
            ),
            ("amber", |spec| spec.signer_name = "example.com/x".into(), "does not mount a podCertificate"),
        ];
        for (node, change, expected) in cases {
            let error = error_of(node, change);
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn the_status_of_a_certificate_request_needs_the_sign_right_for_its_signer() {
        let client = crate::testing::client();
        let served = client.registry().kinds().of::<PodCertificateRequest>().cloned().expect("it is served");
        let mut old = PodCertificateRequest::default();
        old.spec.signer_name = "example.com/pods".into();
        let new = PodCertificateRequest { status: Some(Default::default()), ..old.clone() };
        let error_of = |user: &User| {
            let call = ApiCall::of(user, &served, "shop", "req");
            let admitted =
                admit_update(client.registry().authorizer(), &call, Subresource::Status, &new, &old);
            admitted.err().map(|error| error.to_string()).unwrap_or_default()
        };
        assert_eq!(error_of(&User::internal("system:apiserver")), "");
        let rejection = "spec.signerName: Forbidden: User \"jane\" is not permitted to \"sign\" for signer \"example.com/pods\"";
        let error = error_of(&User::new("jane", Vec::new()));
        assert!(error.ends_with(rejection), "{error}");
    }
}
