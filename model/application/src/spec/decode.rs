//! Decodes what serde's derived code would get wrong.
//!
//! With `flatten`, serde buffers a map's entries and silently drops the unknown ones, so the API could not refuse a misspelt
//! field of the spec.

use std::fmt;

use serde::{
    Deserialize, Deserializer,
    de::{
        DeserializeSeed, MapAccess, Visitor,
        value::{MapAccessDeserializer, StringDeserializer},
    },
};

use super::{ApplicationSpec, Version};

impl<'de> Deserialize<'de> for ApplicationSpec {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(SpecVisitor)
    }
}

struct SpecVisitor;

impl<'de> Visitor<'de> for SpecVisitor {
    type Value = ApplicationSpec;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("ApplicationSpec")
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<ApplicationSpec, A::Error> {
        let mut spec = ApplicationSpec::default();
        let fields = VersionFields { map, spec: &mut spec };
        let version = Version::deserialize(MapAccessDeserializer::new(fields))?;
        Ok(ApplicationSpec { version, ..spec })
    }
}

/// The entries of a spec that are a version's or unknown. The others are read into `spec` on the way.
struct VersionFields<'a, A> {
    map: A,
    spec: &'a mut ApplicationSpec,
}

impl<'de, A: MapAccess<'de>> MapAccess<'de> for VersionFields<'_, A> {
    type Error = A::Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, A::Error> {
        // Without `..`, so that a new field cannot be forgotten.
        let ApplicationSpec {
            version: _,
            canary,
            expose,
            hosts,
            redirect_hosts,
            logins,
            compress,
            tls,
            secrets,
            client_limits,
            replicas,
            max_replicas,
            target_requests,
            idle_timeout,
            scale_to_zero,
            stopped,
            queues,
            schedules,
            storage,
            progress_deadline_seconds,
        } = &mut *self.spec;
        while let Some(key) = self.map.next_key::<String>()? {
            match key.as_str() {
                "canary" => *canary = self.map.next_value()?,
                "expose" => *expose = self.map.next_value()?,
                "hosts" => *hosts = self.map.next_value()?,
                "redirectHosts" => *redirect_hosts = self.map.next_value()?,
                "logins" => *logins = self.map.next_value()?,
                "compress" => *compress = self.map.next_value()?,
                "tls" => *tls = self.map.next_value()?,
                "secrets" => *secrets = self.map.next_value()?,
                "clientLimits" => *client_limits = self.map.next_value()?,
                "replicas" => *replicas = self.map.next_value()?,
                "maxReplicas" => *max_replicas = self.map.next_value()?,
                "targetRequests" => *target_requests = self.map.next_value()?,
                "idleTimeout" => *idle_timeout = self.map.next_value()?,
                "scaleToZero" => *scale_to_zero = self.map.next_value()?,
                "stopped" => *stopped = self.map.next_value()?,
                "queues" => *queues = self.map.next_value()?,
                "schedules" => *schedules = self.map.next_value()?,
                "storage" => *storage = self.map.next_value()?,
                "progressDeadlineSeconds" => *progress_deadline_seconds = self.map.next_value()?,
                _ => return seed.deserialize(StringDeserializer::<A::Error>::new(key)).map(Some),
            }
        }
        Ok(None)
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, A::Error> {
        self.map.next_value_seed(seed)
    }
}

#[cfg(test)]
mod tests {
    use naru_model::json::{from_value, from_value_reporting};
    use serde_json::json;

    use crate::Application;

    #[test]
    fn unknown_fields_are_reported_and_known_ones_kept() {
        let spec = json!({ "image": "web", "imagee": 1, "limits": { "cpu": 2, "ram": "1" }, "replicas": 3 });
        let mut unknown = Vec::new();
        let application: Application =
            from_value_reporting(&json!({ "spec": spec }), &mut |path| unknown.push(path)).unwrap();
        assert_eq!(unknown, ["spec.imagee", "spec.limits.ram"]);
        assert_eq!(
            json!(application.spec),
            json!({ "image": "web", "limits": { "cpu": "2" }, "replicas": 3 })
        );
    }

    #[test]
    fn an_object_of_another_kind_is_refused() {
        for other in [json!({ "kind": "Deployment" }), json!({ "apiVersion": "argoproj.io/v1alpha1" })] {
            assert!(from_value::<Application>(&other).is_err(), "{other}");
        }
        assert_eq!(from_value::<Application>(&json!({ "kind": "" })).unwrap(), Application::default());
    }
}
