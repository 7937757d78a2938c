//! The settings of one trigger, and the subscriptions that they describe.

use naru_wasm_settings::{Broker, MessageTrigger, MqttSubscription, Secret};
use serde_json::Value;

use crate::templates::Variables;

/// The longest setting of a trigger, in bytes. One of the application is copied to each trigger.
pub const MAX_SETTING: usize = 4096;

pub struct TriggerSettings<'a, 'v> {
    /// The type of the trigger.
    pub kind: &'a str,
    /// The trigger's own table, and then those of the application.
    pub places: [&'a Value; 3],
    pub variables: &'a Variables<'v>,
}

impl TriggerSettings<'_, '_> {
    /// Specification: <https://spinframework.dev/v3/redis-trigger>
    pub fn redis(&self) -> Result<MessageTrigger, String> {
        let broker = Broker::Redis { url: Secret::new(self.expanded("address")?) };
        self.trigger(broker, self.expanded("channel")?)
    }

    /// Specification: <https://github.com/spinframework/spin-trigger-mqtt>
    pub fn mqtt(&self) -> Result<MessageTrigger, String> {
        let credential =
            |name: &str| self.variables.expand(&self.optional(name)?.unwrap_or_default()).map(Secret::new);
        let keep_alive = self.expanded("keep_alive_interval")?.parse::<u16>().ok();
        let qos = self.expanded("qos")?.parse::<u8>().ok().filter(|qos| *qos <= 2);
        let subscription = MqttSubscription {
            url: Secret::new(self.expanded("address")?),
            username: credential("username")?,
            password: credential("password")?,
            keep_alive_seconds: keep_alive
                .ok_or("an MQTT trigger's keep_alive_interval must be 0 to 65535 seconds")?,
            qos: qos.ok_or("an MQTT trigger's qos must be 0, 1 or 2")?,
        };
        self.trigger(Broker::Mqtt(subscription), self.expanded("topic")?)
    }

    /// A handler of `wasmcloud:messaging`. Spin has no such trigger: it is in the images of wasmCloud workloads.
    pub fn messaging(&self) -> Result<MessageTrigger, String> {
        self.trigger(Broker::Messaging, self.optional("subscriptions")?.unwrap_or_default())
    }

    /// A string or a number, as text.
    pub fn optional(&self, name: &str) -> Result<Option<String>, String> {
        match self.places.iter().map(|settings| &settings[name]).find(|value| !value.is_null()) {
            None => Ok(None),
            Some(Value::Number(number)) => Ok(Some(number.to_string())),
            Some(Value::String(text)) if text.len() <= MAX_SETTING => Ok(Some(text.clone())),
            Some(Value::String(_)) => Err(format!("a trigger's {name} is too long")),
            Some(_) => Err(format!("a trigger's {name} must be a string")),
        }
    }

    fn required(&self, name: &str) -> Result<String, String> {
        self.optional(name)?.ok_or_else(|| format!("a trigger of type {} has no {name}", self.kind))
    }

    fn expanded(&self, name: &str) -> Result<String, String> {
        self.variables.expand(&self.required(name)?)
    }

    fn trigger(&self, broker: Broker, channel: String) -> Result<MessageTrigger, String> {
        Ok(MessageTrigger { component: self.required("component")?, broker, channel })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_mqtt_trigger_takes_the_applications_settings_and_checks_its_numbers() {
        let declared = serde_json::from_value(json!({ "key": { "default": "hunter2" } })).unwrap();
        let variables = Variables::new(&declared, &[]);
        let application =
            json!({ "address": "mqtt://a", "password": "{{ key }}", "keep_alive_interval": "30" });
        let with_qos = |qos: Value| {
            let own = json!({ "component": "a", "topic": "b/#", "qos": qos });
            TriggerSettings {
                kind: "mqtt",
                places: [&own, &application, &Value::Null],
                variables: &variables,
            }
            .mqtt()
        };
        let Broker::Mqtt(mqtt) = with_qos(json!("2")).unwrap().broker else { panic!("not MQTT") };
        assert_eq!((mqtt.password.expose(), mqtt.keep_alive_seconds, mqtt.qos), ("hunter2", 30, 2));
        assert!(with_qos(json!(3)).unwrap_err().contains("0, 1 or 2"));
        assert!(with_qos(Value::Null).unwrap_err().contains("has no qos"));
    }
}
