//! The handler of Spin's MQTT trigger, from version 3 on.

spin_sdk::wit_bindgen::generate!({
    runtime_path: "spin_sdk::wit_bindgen::rt",
    inline: "package spin:mqtt-trigger@3.0.0;
        interface spin-mqtt-types { variant error { other(string) } record metadata { topic: string } }
        world spin-mqtt {
            use spin-mqtt-types.{error, metadata};
            export handle-message: async func(message: list<u8>, metadata: metadata) -> result<_, error>;
        }",
});

struct Handler;

export!(Handler);

impl Guest for Handler {
    async fn handle_message(message: Vec<u8>, metadata: Metadata) -> Result<(), Error> {
        // The host must go on with a task that waits.
        spin_sdk::time::sleep(std::time::Duration::from_millis(1)).await;
        println!("{}: {}", metadata.topic, String::from_utf8_lossy(&message));
        if message == b"fail" { Err(Error::Other("the message fails".into())) } else { Ok(()) }
    }
}
