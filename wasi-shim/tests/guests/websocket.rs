//! The WebSocket handler that the services of both WASI versions share.

/// The headers of the 101. The host keeps the first, and must remove the second.
pub fn headers() -> [(String, Vec<u8>); 2] {
    [("set-cookie", "a=1"), ("sec-websocket-extensions", "permessage-deflate")]
        .map(|(name, value)| (name.into(), value.into()))
}

/// Echoes frames, also the close frame, unless the last one is a command.
pub fn reply(frames: Vec<u8>) -> impl Iterator<Item = Vec<u8>> {
    assert!(!frames.ends_with(b"trap"), "as asked");
    while std::hint::black_box(&frames).ends_with(b"spin") {}
    if frames.ends_with(b"work") {
        (0..3_000_000_u32).for_each(|round| _ = std::hint::black_box(round));
    }
    if frames.ends_with(b"flood") {
        return std::iter::repeat_n([&[0x82, 126, 15, 0][..], &[0; 15 << 8]].concat(), 6000);
    }
    std::iter::repeat_n(frames, 1)
}
