//! The entry point for `tests/fuzz`.

use tokio::sync::mpsc;

use crate::{channel::Queue, spdy};

/// Serves a SPDY connection on which the client sends `input`, and echoes each of its streams.
pub async fn spdy_connection(input: &[u8]) {
    let (sender, mut streams) = mpsc::channel(1);
    let served = spdy::serve(input, tokio::io::sink(), sender, Queue::new());
    let echoed = async {
        let mut echoes = tokio::task::JoinSet::new();
        while let Some(mut stream) = streams.recv().await {
            echoes.spawn(async move {
                while let Some(bytes) = stream.input.recv().await {
                    let _ = stream.output.send(bytes).await;
                }
                drop(stream);
            });
        }
        echoes.join_all().await;
    };
    tokio::join!(served, echoed);
}
