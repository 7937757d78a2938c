//! A Redis trigger and an MQTT trigger, built with version 5 of Spin's SDK.

mod mqtt;

#[spin_sdk::redis_component]
async fn handle(message: Vec<u8>) -> Result<(), &'static str> {
    println!("message: {}", String::from_utf8_lossy(&message));
    match &message[..] {
        b"trap" => panic!("the message traps"),
        b"fail" => Err("the message fails"),
        _ => Ok(()),
    }
}
