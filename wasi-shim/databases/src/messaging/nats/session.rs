//! One authenticated connection to a NATS server.
//!
//! A server acknowledges no command, but handles them in order. So the response to a ping confirms all that was before it.

use std::sync::Arc;

use naru_wasm_engine::ContainerContext;
use tokio::{
    io::{AsyncBufReadExt as _, BufReader},
    time::{Instant, timeout_at},
};
use watermelon_proto::{
    Connect,
    proto::{ClientOp, FramedEncoder},
};

use super::{
    address::NatsAddress,
    wire::{self, Frame},
};
use crate::{
    DatabaseError,
    error::with_timeout,
    transport::{self, PING_AFTER, Transport},
};

pub struct NatsSession {
    pub context: Arc<ContainerContext>,
    /// The server's limit on a body, in bytes.
    pub max_payload: usize,
    /// The number of the last ping to which the server has responded.
    pub pongs: u64,
    pings: u64,
    last_received_at: Instant,
    transport: Transport,
}

impl NatsSession {
    pub async fn connect(
        context: &Arc<ContainerContext>,
        address: &NatsAddress,
    ) -> Result<Self, DatabaseError> {
        let mut plain = BufReader::new(context.egress.connect("nats", &address.host, address.port).await?);
        let Frame::Info(info) = wire::read(&mut plain, &context.memory).await? else {
            return Err(DatabaseError::protocol());
        };
        let has_tls = address.requires_tls || info["tls_required"] == true;
        let transport = if has_tls {
            transport::with_tls_if(has_tls, plain.into_inner(), &address.host).await?
        } else {
            transport::buffered(plain)
        };
        let mut session = Self {
            context: context.clone(),
            max_payload: info["max_payload"].as_u64().ok_or_else(DatabaseError::protocol)? as usize,
            pongs: 0,
            pings: 0,
            last_received_at: Instant::now(),
            transport,
        };
        let connect = Box::new(login(address, has_tls, info["headers"] == true));
        session.send(&ClientOp::Connect { connect }).await?;
        let ping = session.ping().await?;
        while session.pongs < ping {
            session.receive().await?;
        }
        Ok(session)
    }

    pub async fn send(&mut self, command: &ClientOp) -> Result<(), DatabaseError> {
        let bytes = FramedEncoder::new().encode(command);
        with_timeout(transport::send(&mut self.transport, &bytes)).await
    }

    /// Sends a ping, and returns its number.
    pub async fn ping(&mut self) -> Result<u64, DatabaseError> {
        self.send(&ClientOp::Ping).await?;
        self.pings += 1;
        Ok(self.pings)
    }

    /// Waits until [`Self::receive`] has something to do. Unlike that, this can be cancelled.
    pub async fn ready(&mut self) {
        let _ = timeout_at(self.last_received_at + PING_AFTER, self.transport.fill_buf()).await;
    }

    /// Reads a frame. A server that has been silent gets a ping first.
    pub async fn receive(&mut self) -> Result<Frame, DatabaseError> {
        if self.last_received_at.elapsed() >= PING_AFTER {
            self.ping().await?;
        }
        let frame = with_timeout(wire::read(&mut self.transport, &self.context.memory)).await?;
        self.last_received_at = Instant::now();
        match frame {
            Frame::Ping => self.send(&ClientOp::Pong).await?,
            Frame::Pong => self.pongs += 1,
            _ => {}
        }
        Ok(frame)
    }
}

/// A server needs headers to say that a request has no responders.
fn login(address: &NatsAddress, has_tls: bool, has_headers: bool) -> Connect {
    let (user, password) = (address.user.clone(), address.password.clone());
    let (username, auth_token) = if password.is_some() { (user, None) } else { (None, user) };
    Connect {
        verbose: false,
        pedantic: false,
        require_tls: has_tls,
        auth_token,
        username,
        password,
        client_name: Some("naru".into()),
        client_lang: "rust",
        client_version: env!("CARGO_PKG_VERSION"),
        protocol: 0,
        echo: true,
        signature: None,
        jwt: None,
        supports_no_responders: has_headers,
        supports_headers: has_headers,
        nkey: None,
        non_standard: Default::default(),
    }
}
