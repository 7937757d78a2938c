//! A request to a driver: its path, its deadline, and what can go wrong.

use std::{path::Path, time::Duration};

use bytes::{Buf, BufMut, Bytes};
use http::uri::PathAndQuery;
use naru_error_chain::with_sources;
use prost::Message;
use tonic::{
    Code, Request, Status,
    codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder},
    transport::{Channel, Endpoint},
};

use crate::{plugin, v1};

/// The greatest length of a driver's error message, in characters.
const MAX_MESSAGE: usize = 1024;
const CONTROLLER: &str = "/csi.v1.Controller/";

/// A request with its response type.
pub trait Call: Message {
    /// The gRPC method path, such as `/csi.v1.Node/NodeStageVolume`.
    const PATH: &'static str;
    type Response: Message + Default;
}

macro_rules! calls {
    ($($package:ident $service:literal: $($method:literal $request:ident $response:ident),*;)*) => {
        $($(impl Call for $package::$request {
            const PATH: &'static str = concat!("/", $service, "/", $method);
            type Response = $package::$response;
        })*)*

        /// The path of a method of the controller service, such as `CreateVolume`. `None` for any other text.
        pub fn controller_method(name: &str) -> Option<&'static str> {
            let paths = [$($(concat!("/", $service, "/", $method)),*),*];
            paths.into_iter().find(|path| path.strip_prefix(CONTROLLER) == Some(name))
        }
    };
}

calls! {
    v1 "csi.v1.Identity":
        "GetPluginInfo" GetPluginInfoRequest GetPluginInfoResponse,
        "GetPluginCapabilities" GetPluginCapabilitiesRequest GetPluginCapabilitiesResponse,
        "Probe" ProbeRequest ProbeResponse;
    v1 "csi.v1.Controller":
        "CreateVolume" CreateVolumeRequest CreateVolumeResponse,
        "DeleteVolume" DeleteVolumeRequest DeleteVolumeResponse,
        "ControllerPublishVolume" ControllerPublishVolumeRequest ControllerPublishVolumeResponse,
        "ControllerUnpublishVolume" ControllerUnpublishVolumeRequest ControllerUnpublishVolumeResponse,
        "GetCapacity" GetCapacityRequest GetCapacityResponse,
        "ControllerGetCapabilities" ControllerGetCapabilitiesRequest ControllerGetCapabilitiesResponse,
        "CreateSnapshot" CreateSnapshotRequest CreateSnapshotResponse,
        "DeleteSnapshot" DeleteSnapshotRequest DeleteSnapshotResponse,
        "ControllerExpandVolume" ControllerExpandVolumeRequest ControllerExpandVolumeResponse;
    v1 "csi.v1.Node":
        "NodeStageVolume" NodeStageVolumeRequest NodeStageVolumeResponse,
        "NodeUnstageVolume" NodeUnstageVolumeRequest NodeUnstageVolumeResponse,
        "NodePublishVolume" NodePublishVolumeRequest NodePublishVolumeResponse,
        "NodeUnpublishVolume" NodeUnpublishVolumeRequest NodeUnpublishVolumeResponse,
        "NodeGetVolumeStats" NodeGetVolumeStatsRequest NodeGetVolumeStatsResponse,
        "NodeExpandVolume" NodeExpandVolumeRequest NodeExpandVolumeResponse,
        "NodeGetCapabilities" NodeGetCapabilitiesRequest NodeGetCapabilitiesResponse,
        "NodeGetInfo" NodeGetInfoRequest NodeGetInfoResponse;
    plugin "pluginregistration.Registration":
        "GetInfo" InfoRequest PluginInfo,
        "NotifyRegistrationStatus" RegistrationStatus RegistrationStatusResponse;
}

/// A driver's error, or the reason why there was no response. Prints as in the kubelet's events.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("rpc error: code = {code:?} desc = {message}")]
pub struct CallError {
    pub code: Code,
    pub message: String,
}

impl CallError {
    /// Truncates the message and replaces control characters, since drivers may return arbitrary text.
    pub fn new(code: Code, message: &str) -> Self {
        let printable = |letter: char| if letter.is_control() { ' ' } else { letter };
        Self { code, message: message.chars().take(MAX_MESSAGE).map(printable).collect() }
    }

    /// Whether the driver may still carry the request out, so that only a retry of the same request reveals the
    /// outcome.
    pub fn may_go_on(&self) -> bool {
        matches!(
            self.code,
            Code::Cancelled
                | Code::DeadlineExceeded
                | Code::Unavailable
                | Code::ResourceExhausted
                | Code::Aborted
        )
    }
}

/// A gRPC client for a driver's socket. It connects on the first call and reconnects automatically.
#[derive(Debug, Clone)]
pub struct Client(Channel);

impl Client {
    /// # Errors
    /// Only if the path cannot be the address of a socket.
    pub fn new(socket: &Path) -> Result<Self, CallError> {
        let refused = |reason: &str| CallError::new(Code::InvalidArgument, reason);
        let path = socket.to_str().filter(|path| path.starts_with('/') && !path.contains(char::is_control));
        let path = path.ok_or_else(|| refused("a driver's socket needs an absolute path"))?;
        let endpoint = Endpoint::from_shared(format!("unix://{path}"));
        Ok(Self(endpoint.map_err(|error| refused(&error.to_string()))?.connect_lazy()))
    }

    /// Sends a request, and waits for the response until `deadline` has passed.
    pub async fn call<C: Call>(&self, request: &C, deadline: Duration) -> Result<C::Response, CallError> {
        let response = self.forward(C::PATH, request.encode_to_vec().into(), deadline).await?;
        C::Response::decode(response).map_err(|error| {
            CallError::new(Code::Internal, &format!("the driver's response cannot be read: {error}"))
        })
    }

    /// As `call`, for an encoded request. The response is not decoded.
    pub async fn forward(
        &self,
        path: &'static str,
        request: Bytes,
        deadline: Duration,
    ) -> Result<Bytes, CallError> {
        let call = async {
            let mut client = tonic::client::Grpc::new(self.0.clone());
            client.ready().await.map_err(|error| Status::unavailable(with_sources(&error)))?;
            let mut request = Request::new(request);
            // The driver's deadline is a little later, so that the timeout below reports the error.
            request.set_timeout(deadline + Duration::from_secs(1));
            client.unary(request, PathAndQuery::from_static(path), Encoded).await
        };
        match tokio::time::timeout(deadline, call).await {
            Ok(Ok(response)) => Ok(response.into_inner()),
            Ok(Err(status)) => Err(CallError::new(status.code(), status.message())),
            Err(_) => {
                let message = format!("the driver did not respond within {deadline:?}");
                Err(CallError::new(Code::DeadlineExceeded, &message))
            }
        }
    }
}

/// A gRPC codec that passes encoded messages through unchanged.
#[derive(Debug, Clone, Copy, Default)]
struct Encoded;

impl Codec for Encoded {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for Encoded {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, message: Bytes, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put(message);
        Ok(())
    }
}

impl Decoder for Encoded {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_methods_of_the_controller_service_are_forwarded_by_name() {
        assert_eq!(controller_method("CreateVolume"), Some("/csi.v1.Controller/CreateVolume"));
        for other in ["", "NodeStageVolume", "GetPluginInfo", "../Node/NodeStageVolume", "createvolume"] {
            assert_eq!(controller_method(other), None, "{other}");
        }
    }

    #[test]
    fn a_drivers_message_fits_an_event() {
        let error = CallError::new(Code::Internal, &format!("a\nb\u{1b}[31m{}", "x".repeat(5000)));
        assert_eq!(error.message.chars().count(), MAX_MESSAGE);
        assert!(error.message.starts_with("a b [31mx"), "{}", &error.message[..20]);
        assert!(error.to_string().starts_with("rpc error: code = Internal desc = a b"));
    }
}
