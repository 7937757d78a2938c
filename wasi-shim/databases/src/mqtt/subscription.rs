//! The messages of an MQTT topic filter.

use std::{
    collections::{BTreeSet, VecDeque},
    sync::Arc,
    time::Duration,
};

use futures::{StreamExt as _, stream};
use naru_wasm_engine::{ContainerContext, Message, Messages, SubscriptionError};
use naru_wasm_settings::MqttSubscription;
use rumqttc::mqttbytes::{
    self, QoS,
    v4::{Packet, PubAck, PubComp, PubRec, Publish, Subscribe, SubscribeReasonCode},
};
use tokio::{
    io::{ReadHalf, WriteHalf},
    sync::Mutex,
};
use tokio_util::task::AbortOnDropHandle;

use super::{
    address::MqttAddress,
    session::MqttSession,
    wire::{self, Incoming, MAX_TOPIC},
};
use crate::{
    DatabaseError, Reservation, broker,
    error::with_timeout,
    transport::{PING_AFTER, Transport},
};

struct Subscriber {
    context: Arc<ContainerContext>,
    address: MqttAddress,
    reader: ReadHalf<Transport>,
    writer: Arc<Mutex<WriteHalf<Transport>>>,
    is_confirmed: bool,
    /// More than one only if the broker sends retained messages before its confirmation.
    received: VecDeque<Message>,
    /// The ids of messages with QoS 2 that the broker may still repeat.
    unreleased: BTreeSet<u16>,
    /// A task of its own, because a handler may take longer than the keep-alive interval.
    _pings: AbortOnDropHandle<()>,
}

pub async fn subscribe(
    context: &Arc<ContainerContext>,
    settings: &MqttSubscription,
    filter: &str,
) -> Result<Messages, SubscriptionError> {
    let MqttSubscription { url, username, password, keep_alive_seconds, qos } = settings;
    let address = MqttAddress::parse(url.expose(), username.expose(), password.expose(), *keep_alive_seconds)
        .map_err(|error| SubscriptionError::Other(format!("MQTT: {error}")))?;
    if filter.len() > MAX_TOPIC || !mqttbytes::valid_filter(filter) {
        return Err(SubscriptionError::Other(
            "the topic is not a valid MQTT filter, such as a/+/c or a/#".into(),
        ));
    }
    let qos = mqttbytes::qos(*qos).map_err(|error| SubscriptionError::Other(error.to_string()))?;
    let request = Subscribe { pkid: 1, ..Subscribe::new(filter, qos) };
    let subscribed = with_timeout(Subscriber::connect(context, &address, request)).await;
    let subscriber = subscribed.map_err(|error| error.of_subscription(&address))?;
    let messages = stream::try_unfold(subscriber, |mut subscriber| async move {
        loop {
            if let Some(message) = subscriber.received.pop_front() {
                return Ok(Some((message, subscriber)));
            }
            // A broker that works responds to a ping within this time.
            if let Err(error) = with_timeout(subscriber.receive()).await {
                return Err(error.of_subscription(&subscriber.address));
            }
        }
    });
    Ok(messages.boxed())
}

impl Subscriber {
    async fn connect(
        context: &Arc<ContainerContext>,
        address: &MqttAddress,
        request: Subscribe,
    ) -> Result<Self, DatabaseError> {
        let session = MqttSession::connect(context, &context.egress, address).await?;
        let (reader, writer) = tokio::io::split(session.transport);
        let writer = Arc::new(Mutex::new(writer));
        let pings = tokio::spawn(ping(writer.clone(), address.keep_alive_seconds));
        let mut subscriber = Self {
            context: context.clone(),
            address: session.address,
            reader,
            writer,
            is_confirmed: false,
            received: VecDeque::new(),
            unreleased: BTreeSet::new(),
            _pings: AbortOnDropHandle::new(pings),
        };
        subscriber.send(Packet::Subscribe(request)).await?;
        while !subscriber.is_confirmed {
            subscriber.receive().await?;
        }
        Ok(subscriber)
    }

    /// Reads and handles one packet.
    async fn receive(&mut self) -> Result<(), DatabaseError> {
        match wire::read(&mut self.reader, &self.context.memory).await? {
            Incoming::Publish(publish, memory) => self.accept(publish, memory).await?,
            Incoming::Control(Packet::PubRel(release)) => {
                self.unreleased.remove(&release.pkid);
                self.send(Packet::PubComp(PubComp::new(release.pkid))).await?;
            }
            Incoming::Control(Packet::SubAck(response)) => {
                if !matches!(response.return_codes[..], [SubscribeReasonCode::Success(_)]) {
                    return Err(DatabaseError::Server("the broker refused the subscription".into()));
                }
                self.is_confirmed = true;
            }
            Incoming::Control(Packet::PingResp) => {}
            Incoming::Control(_) => return Err(DatabaseError::protocol()),
        }
        Ok(())
    }

    /// Acknowledges a message before its handler runs. With a clean session, the broker would not deliver it again anyway.
    async fn accept(
        &mut self,
        publish: Publish,
        memory: Result<Reservation, DatabaseError>,
    ) -> Result<(), DatabaseError> {
        let Publish { qos, pkid, topic, payload, .. } = publish;
        match qos {
            QoS::AtMostOnce => {}
            QoS::AtLeastOnce => self.send(Packet::PubAck(PubAck::new(pkid))).await?,
            QoS::ExactlyOnce => {
                self.send(Packet::PubRec(PubRec::new(pkid))).await?;
                if !self.unreleased.insert(pkid) {
                    return Ok(());
                }
            }
        }
        match memory {
            Ok(memory) => {
                self.received.push_back(Message {
                    topic,
                    body: payload.into(),
                    reply_to: None,
                    guard: Box::new(memory),
                });
            }
            Err(error) => broker::report_dropped(&self.context, &self.address, &topic, &error),
        }
        Ok(())
    }

    async fn send(&self, packet: Packet) -> Result<(), DatabaseError> {
        wire::write(&mut *self.writer.lock().await, &packet).await
    }
}

/// Sends pings until the connection fails, which its reader notices.
async fn ping(writer: Arc<Mutex<WriteHalf<Transport>>>, keep_alive_seconds: u16) {
    let interval = match keep_alive_seconds {
        0 => PING_AFTER,
        seconds => PING_AFTER.min(Duration::from_secs(seconds.into()) / 2),
    };
    loop {
        tokio::time::sleep(interval).await;
        if wire::write(&mut *writer.lock().await, &Packet::PingReq).await.is_err() {
            return;
        }
    }
}
