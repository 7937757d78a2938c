//! `POST /csi/DRIVER/METHOD`: forwards a call from the control plane to the controller service of a storage driver.
//! Request, response and the header `grpc-timeout` are in gRPC's format.

use std::time::Duration;

use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use naru_csi::{CallError, Code, controller_method};

use super::{Body, text};
use crate::csi::Drivers;

/// The timeout for callers that specify none.
const TIMEOUT: Duration = Duration::from_mins(2);
const LONGEST_TIMEOUT: Duration = Duration::from_mins(10);
const MAX_REQUEST: usize = 4 << 20;

/// The driver, the path of its method, and the call's timeout.
pub struct Target {
    driver: String,
    method: &'static str,
    timeout: Duration,
}

/// `None` if the request is not for a driver.
pub fn target(request: &Request<Incoming>) -> Option<Target> {
    let (driver, method) = request.uri().path().strip_prefix("/csi/")?.split_once('/')?;
    let method = controller_method(method).filter(|_| request.method() == Method::POST)?;
    let timeout = request.headers().get("grpc-timeout").and_then(|timeout| {
        let seconds = timeout.to_str().ok()?.strip_suffix('S')?.parse().ok()?;
        Some(Duration::from_secs(seconds))
    });
    Some(Target { driver: driver.into(), method, timeout: timeout.unwrap_or(TIMEOUT).min(LONGEST_TIMEOUT) })
}

pub async fn call(drivers: &Drivers, target: &Target, body: Incoming) -> Response<Body> {
    let Ok(request) = Limited::new(body, MAX_REQUEST).collect().await else {
        return text(StatusCode::BAD_REQUEST, "the request cannot be read");
    };
    let reply = match drivers.get(&target.driver) {
        Some(driver) => driver.client.forward(target.method, request.to_bytes(), target.timeout).await,
        None => {
            let message = format!("driver {} is not registered on this node", target.driver);
            Err(CallError::new(Code::Unavailable, &message))
        }
    };
    match reply {
        Ok(reply) => Response::new(Full::new(reply).boxed_unsync()),
        Err(error) => {
            let mut response = text(StatusCode::BAD_GATEWAY, error.message);
            response.headers_mut().insert("grpc-status", (error.code as i32).into());
            response
        }
    }
}
