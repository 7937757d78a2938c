//! `wasmcloud:messaging/consumer@0.2.0`.

use std::{sync::Arc, time::Duration};

use naru_records::MessagingSystem;
use naru_wasm_engine::{Capability, ContainerContext, Environment, Guest, Linkers, Message, SettingsError};
use naru_wasm_settings::{MessagingBackend, NATS_URL};
use wasmtime::{
    Result,
    component::{ComponentType, Lift, Lower},
};

use super::{
    nats::{NatsAddress, NatsClient},
    pod::PodBroker,
    subject,
};
use crate::{
    DatabaseError, broker,
    interface::{Blocking, Call, FunctionKind as _, completing, returning},
};

/// Messages and requests to the container's [`MessagingBackend`].
pub struct Messaging;

pub struct Publisher {
    context: Arc<ContainerContext>,
    route: Route,
}

enum Route {
    Pod(Arc<PodBroker>),
    Nats(NatsClient),
}

#[derive(ComponentType, Lift, Lower)]
#[component(record)]
struct BrokerMessage {
    subject: String,
    body: Vec<u8>,
    #[component(name = "reply-to")]
    reply_to: Option<String>,
}

impl Capability for Messaging {
    type Container = Publisher;
    type Instance = Arc<Publisher>;

    const IMPORTS: &'static [&'static str] = &["wasmcloud:messaging/consumer@0.2."];

    fn link(linkers: &mut Linkers) -> Result<()> {
        let mut interface = linkers.components.instance("wasmcloud:messaging/consumer@0.2.0")?;
        Blocking::define(&mut interface, "publish", publish)?;
        Blocking::define(&mut interface, "request", request)
    }

    fn configure(context: &Arc<ContainerContext>) -> Result<Publisher, SettingsError> {
        let route = match &context.settings.messaging {
            MessagingBackend::Pod { uid } => Route::Pod(PodBroker::of(context, uid)),
            MessagingBackend::Nats { url, .. } => {
                let address = NatsAddress::parse(url.expose())
                    .map_err(|error| SettingsError(format!("{NATS_URL}: {error}")))?;
                Route::Nats(NatsClient::new(context, address))
            }
        };
        Ok(Publisher { context: context.clone(), route })
    }

    fn instantiate(publisher: &Arc<Publisher>, _: &Arc<Environment>) -> Self::Instance {
        publisher.clone()
    }
}

fn publish(guest: &mut Guest, (message,): (BrokerMessage,)) -> Call<Result<(), String>> {
    let publisher = guest.state::<Messaging>().clone();
    returning(async move { publisher.observe("publish", publisher.send(message, false)).await })
}

fn request(
    guest: &mut Guest,
    (subject, body, timeout_ms): (String, Vec<u8>, u32),
) -> Call<Result<BrokerMessage, String>> {
    let (publisher, timeout) = (guest.state::<Messaging>().clone(), Duration::from_millis(timeout_ms.into()));
    let response =
        async move { publisher.observe("request", publisher.request(subject, body, timeout)).await };
    completing(response, |_, response: Message| {
        Ok(BrokerMessage { subject: response.topic, body: response.body, reply_to: response.reply_to })
    })
}

impl Publisher {
    async fn send(&self, message: BrokerMessage, is_request: bool) -> Result<(), DatabaseError> {
        subject::literal(&message.subject)?;
        message.reply_to.as_deref().map(subject::literal).transpose()?;
        let message = broker::counted(&self.context, message.subject, message.body, message.reply_to)?;
        match &self.route {
            Route::Pod(broker) => broker.publish(&self.context, message, is_request).await,
            Route::Nats(client) => client.publish(message, is_request).await,
        }
    }

    async fn request(
        &self,
        subject: String,
        body: Vec<u8>,
        timeout: Duration,
    ) -> Result<Message, DatabaseError> {
        let name = format!("a request to {subject:.200}");
        let pending = match &self.route {
            Route::Pod(broker) => broker.inbox.add_request(),
            Route::Nats(client) => client.inbox.add_request(),
        };
        let exchange = async {
            self.send(BrokerMessage { subject, body, reply_to: Some(pending.reply_to.clone()) }, true)
                .await?;
            pending.response().await
        };
        match tokio::time::timeout(timeout, exchange).await {
            Err(_) => Err(DatabaseError::Server(format!("{name} timed out after {timeout:?}"))),
            Ok(Err(DatabaseError::Server(reason))) => {
                Err(DatabaseError::Server(format!("{name} failed: {reason}")))
            }
            Ok(response) => response,
        }
    }

    /// Makes a span of `work`, and an event of its error.
    async fn observe<T>(
        &self,
        operation: &'static str,
        work: impl Future<Output = Result<T, DatabaseError>>,
    ) -> Result<T, String> {
        let (system, peer) = match &self.route {
            Route::Pod(_) => (MessagingSystem::Pod, "pod".to_owned()),
            Route::Nats(client) => {
                (MessagingSystem::Nats, format!("{}:{}", client.address.host, client.address.port))
            }
        };
        let result = self.context.trace(broker::call(system, operation, &peer), work).await;
        result.map_err(|error| match &self.route {
            Route::Pod(_) => broker::report(&self.context, &"messaging within the pod", &error),
            Route::Nats(client) => broker::report(&self.context, &client.address, &error),
        })
    }
}
