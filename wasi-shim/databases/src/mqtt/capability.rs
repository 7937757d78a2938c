//! `fermyon:spin/mqtt@2.0.0` and `spin:mqtt/mqtt@3.0.0`.
//!
//! Specification: <https://github.com/spinframework/spin/tree/main/wit>

use std::sync::Arc;

use naru_records::MessagingSystem;
use naru_wasm_engine::{Capability, ContainerContext, Egress, Environment, Guest, Linkers, SettingsError};
use rumqttc::mqttbytes::{self, QoS, v4::Publish};
use tokio::sync::Mutex;
use wasmtime::{
    Result,
    component::{ComponentType, Lift, Lower, Resource},
};

use super::{address::MqttAddress, session::MqttSession, wire::MAX_TOPIC};
use crate::{
    DatabaseError, Reservation, broker,
    error::with_timeout,
    interface::{
        Blocking, Call, Concurrent, FunctionKind, Interface, cases, completing, define_resource,
        into_resource, returning,
    },
    pool::{Pool, Pooled},
};

/// Connections to MQTT brokers that the guest chooses.
pub struct Mqtt;

cases! { variant Error: Lower {
    "invalid-address" InvalidAddress, "too-many-connections" TooManyConnections,
    "connection-failed" ConnectionFailed(String), "other" Other(String),
}}
cases! { enum Quality: Lift, Clone, Copy { "at-most-once" Zero, "at-least-once" One, "exactly-once" Two, }}

/// A guest's `connection`. It takes a real one only for each message, and so outlasts a restart of the broker.
struct MqttHandle {
    pool: Arc<Pool<MqttSession>>,
    egress: Arc<Egress>,
    address: MqttAddress,
    /// Keeps concurrent calls in order.
    turn: Mutex<()>,
    _memory: Reservation,
}

type Handle = Resource<Arc<MqttHandle>>;

impl Capability for Mqtt {
    type Container = Pool<MqttSession>;
    type Instance = Arc<Pool<MqttSession>>;

    const IMPORTS: &'static [&'static str] = &["fermyon:spin/mqtt", "spin:mqtt/"];

    fn link(linkers: &mut Linkers) -> Result<()> {
        define::<Blocking>(&mut linkers.components.instance("fermyon:spin/mqtt@2.0.0")?)?;
        if linkers.is_concurrent {
            define::<Concurrent>(&mut linkers.components.instance("spin:mqtt/mqtt@3.0.0")?)?;
        }
        Ok(())
    }

    fn configure(context: &Arc<ContainerContext>) -> Result<Self::Container, SettingsError> {
        Ok(Pool::new(context))
    }

    fn instantiate(pool: &Arc<Self::Container>, _: &Arc<Environment>) -> Self::Instance {
        pool.clone()
    }
}

fn define<K: FunctionKind>(interface: &mut Interface<'_>) -> Result<()> {
    define_resource::<Arc<MqttHandle>>(interface, "connection")?;
    K::define(interface, "[static]connection.open", open)?;
    K::define(interface, "[method]connection.publish", publish)
}

fn open(
    guest: &mut Guest,
    (url, username, password, keep_alive): (String, String, String, u64),
) -> Call<Result<Handle, Error>> {
    let (pool, egress) = (guest.state::<Mqtt>().clone(), guest.environment().egress.clone());
    let connected = async move {
        let failed = |error| Error::reported(&pool.context, &"MQTT", error);
        let keep_alive = u16::try_from(keep_alive).unwrap_or(u16::MAX);
        let address = MqttAddress::parse(&url, &username, &password, keep_alive).map_err(failed)?;
        // An idle connection may come from a component with other rights. Spin's conformance tests require this text.
        if egress.check(&address.scheme, &address.host, address.port).is_err() {
            return Err(Error::ConnectionFailed(format!("address {url} is not permitted")));
        }
        let memory = Reservation::new(&pool.context.memory, url.len() + username.len() + password.len())
            .map_err(failed)?;
        let handle =
            MqttHandle { pool: pool.clone(), egress, address, turn: Mutex::default(), _memory: memory };
        handle.session().await.map_err(|error| Error::reported(&pool.context, &handle.address, error))?;
        Ok(Arc::new(handle))
    };
    completing(connected, into_resource)
}

fn publish(
    guest: &mut Guest,
    (handle, topic, payload, quality): (Handle, String, Vec<u8>, Quality),
) -> Call<Result<(), Error>> {
    let handle = guest.table().get(&handle)?.clone();
    let qos = match quality {
        Quality::Zero => QoS::AtMostOnce,
        Quality::One => QoS::AtLeastOnce,
        Quality::Two => QoS::ExactlyOnce,
    };
    returning(async move {
        let (context, address) = (&handle.pool.context, &handle.address);
        let peer = format!("{}:{}", address.host, address.port);
        let call = broker::call(MessagingSystem::Mqtt, "publish", &peer);
        let published = context.trace(call, handle.publish(Publish::new(topic, qos, payload))).await;
        published.map_err(|error| Error::reported(context, address, error))
    })
}

impl MqttHandle {
    async fn session(&self) -> Result<Pooled<MqttSession>, DatabaseError> {
        let connect = || MqttSession::connect(&self.pool.context, &self.egress, &self.address);
        self.pool.acquire(|idle| idle.address == self.address, connect).await
    }

    async fn publish(&self, message: Publish) -> Result<(), DatabaseError> {
        let topic = &message.topic;
        if !(1..=MAX_TOPIC).contains(&topic.len()) || topic.contains('\0') || !mqttbytes::valid_topic(topic) {
            return Err(DatabaseError::Server(format!(
                "a topic must have 1 to {MAX_TOPIC} bytes, and no wildcard"
            )));
        }
        let _memory = broker::reserve(&self.pool.context.memory, message.payload.len(), topic.len())?;
        let _turn = self.turn.lock().await;
        let mut session = self.session().await?;
        with_timeout(session.publish(message)).await
    }
}

impl Error {
    fn reported(context: &ContainerContext, broker: &dyn std::fmt::Display, error: DatabaseError) -> Self {
        let text = broker::report(context, broker, &error);
        match error {
            DatabaseError::InvalidAddress(_) => Self::InvalidAddress,
            DatabaseError::TooManyConnections => Self::TooManyConnections,
            DatabaseError::Connection(_) | DatabaseError::LoginRejected(_) | DatabaseError::NotAllowed(_) => {
                Self::ConnectionFailed(text)
            }
            _ => Self::Other(text),
        }
    }
}
