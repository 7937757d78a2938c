//! The certificates that the cluster has ordered. Every node needs all of them, so they have one watch.

use futures::{StreamExt as _, stream::BoxStream};
use k8s_openapi::api::core::v1::Secret;
use naru_protocol::dataplane as wire;
use naru_routing::{
    ObjectKey,
    entrance::{ACME_LABEL, ACME_NAMESPACE},
};

use super::single_objects::usable_event;
use crate::cluster::{KubeClient, Listed, WatchEvent};

#[derive(Default)]
pub struct AcmeCertificates {
    /// `None` until a route needs a certificate.
    watch: Option<BoxStream<'static, WatchEvent<Secret>>>,
    listed: Listed<ObjectKey, wire::Certificate>,
}

impl AcmeCertificates {
    /// Starts the watch, unless it runs already.
    pub fn follow(&mut self, client: &KubeClient) {
        self.watch.get_or_insert_with(|| client.watch_selected(ACME_NAMESPACE, ACME_LABEL));
    }

    /// Waits until certificates have changed, or the first list is complete. Returns their Secrets; `None` if nothing is watched.
    pub async fn changed(&mut self) -> Option<Vec<ObjectKey>> {
        loop {
            // 403: Kubernetes' API server lets no node list Secrets.
            let Some(event) = usable_event(self.watch.as_mut()?.next().await?, &[403]) else { continue };
            let was_complete = self.listed.is_complete();
            let changed = self.listed.apply(event, |secret: Secret| {
                let key = ObjectKey::new(ACME_NAMESPACE, secret.metadata.name.as_deref().unwrap_or_default());
                let certificate = certificate_of(&key, secret);
                (key, certificate)
            });
            if !changed.is_empty() || was_complete != self.listed.is_complete() {
                return Some(changed.into_iter().map(|(key, _)| key).collect());
            }
        }
    }

    pub fn get(&self, secret: &ObjectKey) -> Option<&wire::Certificate> {
        self.listed.objects().get(secret)
    }

    pub fn values(&self) -> impl Iterator<Item = &wire::Certificate> {
        self.listed.objects().values()
    }

    /// Whether no list is outstanding.
    pub fn is_complete(&self) -> bool {
        self.watch.is_none() || self.listed.is_complete()
    }
}

pub fn secret_key(key: &ObjectKey) -> wire::SecretKey {
    wire::SecretKey { namespace: key.namespace.clone(), name: key.name.clone() }
}

/// The certificate in a TLS Secret. `None` while it has none.
pub fn certificate_of(key: &ObjectKey, secret: Secret) -> Option<wire::Certificate> {
    let mut data = secret.data?;
    let (chain, private) = (data.remove("tls.crt")?.0, data.remove("tls.key")?.0);
    let is_filled = !chain.is_empty() && !private.is_empty();
    is_filled.then(|| wire::Certificate { secret: Some(secret_key(key)), chain, key: private })
}
