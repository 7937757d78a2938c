//! One authenticated connection to an MQTT broker.

use std::{sync::Arc, time::Instant};

use naru_wasm_engine::{ContainerContext, Egress};
use rumqttc::mqttbytes::{
    QoS,
    v4::{Connect, ConnectReturnCode, Packet, PubAck, PubComp, PubRec, PubRel, Publish},
};

use super::{
    address::MqttAddress,
    wire::{self, Incoming},
};
use crate::{
    DatabaseError,
    pool::Poolable,
    transport::{self, Transport},
};

pub struct MqttSession {
    context: Arc<ContainerContext>,
    pub address: MqttAddress,
    pub transport: Transport,
    last_packet_id: u16,
    last_sent_at: Instant,
    /// Whether an acknowledgement is outstanding. It stays set if a call fails or is cancelled.
    is_in_flight: bool,
}

impl MqttSession {
    pub async fn connect(
        context: &Arc<ContainerContext>,
        egress: &Egress,
        address: &MqttAddress,
    ) -> Result<Self, DatabaseError> {
        let connection = egress.connect(&address.scheme, &address.host, address.port).await?;
        let mut session = Self {
            context: context.clone(),
            address: address.clone(),
            transport: transport::with_tls_if(address.has_tls, connection, &address.host).await?,
            last_packet_id: 0,
            last_sent_at: Instant::now(),
            is_in_flight: false,
        };
        let mut connect = Connect::new(address.new_client_id());
        (connect.keep_alive, connect.clean_session) = (address.keep_alive_seconds, true);
        connect.set_login(&address.username, &address.password);
        let Packet::ConnAck(response) = session.exchange(Packet::Connect(connect)).await? else {
            return Err(DatabaseError::protocol());
        };
        let reason = match response.code {
            ConnectReturnCode::Success => return Ok(session),
            ConnectReturnCode::RefusedProtocolVersion => "the broker does not support MQTT 3.1.1",
            ConnectReturnCode::BadClientId => "the broker rejected the client id",
            ConnectReturnCode::ServiceUnavailable => "the broker is unavailable",
            ConnectReturnCode::BadUserNamePassword | ConnectReturnCode::NotAuthorized => {
                return Err(DatabaseError::LoginRejected("the broker rejected the user or password".into()));
            }
        };
        Err(DatabaseError::Connection(reason.into()))
    }

    /// Returns when the broker has the message.
    pub async fn publish(&mut self, mut message: Publish) -> Result<(), DatabaseError> {
        self.is_in_flight = true;
        self.last_packet_id = self.last_packet_id % u16::MAX + 1;
        let (id, qos) = (self.last_packet_id, message.qos);
        message.pkid = id;
        let message = Packet::Publish(message);
        match qos {
            // The guest's next message may take another connection, and must not overtake this one.
            QoS::AtMostOnce => {
                wire::write(&mut self.transport, &message).await?;
                self.confirm(Packet::PingReq, Packet::PingResp).await?;
            }
            QoS::AtLeastOnce => self.confirm(message, Packet::PubAck(PubAck::new(id))).await?,
            QoS::ExactlyOnce => {
                self.confirm(message, Packet::PubRec(PubRec::new(id))).await?;
                self.confirm(Packet::PubRel(PubRel::new(id)), Packet::PubComp(PubComp::new(id))).await?;
            }
        }
        self.is_in_flight = false;
        Ok(())
    }

    async fn confirm(&mut self, request: Packet, expected: Packet) -> Result<(), DatabaseError> {
        if self.exchange(request).await? == expected { Ok(()) } else { Err(DatabaseError::protocol()) }
    }

    async fn exchange(&mut self, request: Packet) -> Result<Packet, DatabaseError> {
        self.last_sent_at = Instant::now();
        wire::write(&mut self.transport, &request).await?;
        match wire::read(&mut self.transport, &self.context.memory).await? {
            Incoming::Control(response) => Ok(response),
            Incoming::Publish(..) => Err(DatabaseError::protocol()),
        }
    }
}

impl Poolable for MqttSession {
    const MAX_OPEN: usize = 16;

    /// An idle connection sends no pings, so it is replaced before the broker gives up on it.
    fn is_alive(&mut self) -> bool {
        let keep_alive = u64::from(self.address.keep_alive_seconds);
        (keep_alive == 0 || self.last_sent_at.elapsed().as_secs() < keep_alive)
            && transport::is_quiet(&mut self.transport)
    }

    fn is_clean(&self) -> bool {
        !self.is_in_flight
    }
}
