//! The handler of Spin's MQTT trigger, before its package had a version.

spin_sdk::wit_bindgen::generate!({
    runtime_path: "spin_sdk::wit_bindgen::rt",
    inline: "package spin:mqtt-trigger;
        interface spin-mqtt-types { variant error { other(string) } record metadata { topic: string } }
        world spin-mqtt {
            use spin-mqtt-types.{error, metadata};
            export handle-message: func(message: list<u8>, metadata: metadata) -> result<_, error>;
        }",
});

struct Handler;

export!(Handler);

impl Guest for Handler {
    fn handle_message(message: Vec<u8>, metadata: Metadata) -> Result<(), Error> {
        println!("{}: {}", metadata.topic, String::from_utf8_lossy(&message));
        if message == b"fail" { Err(Error::Other("the message fails".into())) } else { Ok(()) }
    }
}
