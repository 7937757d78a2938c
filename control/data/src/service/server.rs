//! Serves the connections of pods, and those on which other members forward requests.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures::future::BoxFuture;
use naru_access::auth::{SignedToken, TokenIssuer};
use naru_data_client::{
    Error, Request, Response,
    wire::{DataProtocol, decode_request},
};
use naru_guest_store::{Budget, Permits, SMALL_BYTES, Service, pod_tenant, verify_token};

use super::{
    data::Data,
    forwarder::parse_namespace_token,
    received::{MAX_AGE, Received, response_bytes},
    router::Origin,
};
use crate::{rows::unavailable, tenant::Tenant};

/// The data store for [`naru_guest_store::serve`].
pub struct DataServer {
    data: Data,
    clients: Clients,
}

enum Clients {
    Pods(Arc<TokenIssuer>),
    Members,
}

pub enum Credential {
    Pod(SignedToken, Arc<TokenIssuer>),
    /// Names a namespace.
    Member(String),
}

impl DataServer {
    pub fn for_pods(data: Data, issuer: Arc<TokenIssuer>) -> Self {
        Self { data, clients: Clients::Pods(issuer) }
    }

    /// Its clients name any namespace, without a token. The caller must have checked that they are members.
    pub fn for_members(data: Data) -> Self {
        Self { data, clients: Clients::Members }
    }
}

impl Service for DataServer {
    type Protocol = DataProtocol;
    type Request = Received;
    type Response = Response;
    type Error = Error;
    type Credential = Credential;
    type Tenant = Tenant;

    const MAX_SILENCE: Option<Duration> = Some(MAX_AGE);

    fn decode(payload: Bytes) -> Option<Received> {
        decode_request(&payload).map(|request| Received::new(request, payload))
    }

    fn authenticate(&self, token: String) -> BoxFuture<'_, Result<Credential, Error>> {
        Box::pin(async move {
            let group = &*self.data.group;
            let Clients::Pods(issuer) = &self.clients else {
                let credential = Credential::Member(token);
                if self.tenant(&credential).is_err() {
                    // The namespace may be newer than this member's state.
                    group.objects.read_index().await.map_err(unavailable)?;
                }
                return Ok(credential);
            };
            let credential = Credential::Pod(verify_token(group, issuer, token).await?, issuer.clone());
            self.tenant(&credential)?;
            group.started().await?;
            Ok(credential)
        })
    }

    fn tenant(&self, credential: &Credential) -> Result<Tenant, Error> {
        match credential {
            Credential::Pod(token, issuer) => {
                let objects = self.data.group.objects.snapshot();
                pod_tenant(&objects, issuer, token, |namespace| self.data.tenant(namespace))
            }
            Credential::Member(token) => {
                let (name, uid) = parse_namespace_token(token);
                let tenant = self.data.tenant(name).filter(|tenant| &*tenant.uid == uid);
                tenant.ok_or_else(|| Error::Unauthorized("the namespace was deleted".into()))
            }
        }
    }

    fn budget(&self, tenant: &Tenant) -> Arc<Budget> {
        self.data.budgets.get(&tenant.uid)
    }

    async fn execute(
        &self,
        tenant: &Tenant,
        received: Received,
        budget: &Budget,
        permits: &mut Permits,
    ) -> Result<Response, Error> {
        if matches!(received.request, Request::Ping) {
            return Ok(Response::Done);
        }
        received.request.check()?;
        if received.request.waits_for_lock() {
            let permit = budget.waiters.clone().try_acquire_many_owned(SMALL_BYTES as u32);
            permits.request = permit
                .map_err(|_| Error::Conflict("too many writers of the namespace wait for locks".into()))?;
        }
        let bytes = response_bytes(&received.request);
        if bytes > SMALL_BYTES {
            permits.response = budget.responses.clone().acquire_many_owned(bytes as u32).await.ok();
        }
        let origin = if matches!(self.clients, Clients::Members) { Origin::Member } else { Origin::Client };
        self.data.router.execute(tenant, received, origin).await
    }
}
