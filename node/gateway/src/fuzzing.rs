//! The entry point for `tests/fuzz`.

/// Reads a PROXY protocol header from `input`.
pub async fn proxy_header(mut input: &[u8]) {
    let _ = crate::proxy_protocol::read(&mut input).await;
}
