//! Builds the pod of a guest.

use serde_json::{Value, json};

/// A pod with the one container `app`, and a Service of the pod's name on port 8080.
#[derive(Clone)]
pub struct Pod {
    pub(super) name: String,
    annotations: Value,
    container: Value,
    spec: Value,
    runtime_config: Option<String>,
}

impl Pod {
    pub fn new(name: &str, image: &str) -> Self {
        Self {
            name: name.into(),
            annotations: json!({}),
            container: json!({"name": "app", "image": image}),
            spec: json!({"terminationGracePeriodSeconds": 1}),
            runtime_config: None,
        }
    }

    /// A pod for a Spin application, which listens on port 8080 instead of 80.
    pub fn spin(name: &str, image: &str) -> Self {
        Self::new(name, image)
            .spec(json!({"runtimeClassName": "wasmtime-spin-v2"}))
            .container(json!({"command": ["/"]}))
            .env("SPIN_HTTP_LISTEN_ADDR", "0.0.0.0:8080")
    }

    pub fn env(self, name: &str, value: &str) -> Self {
        self.container(json!({"env": [{"name": name, "value": value}]}))
    }

    /// Sets the annotation `wasm.naru.dev/NAME`.
    pub fn annotation(mut self, name: &str, value: &str) -> Self {
        self.annotations[format!("wasm.naru.dev/{name}")] = value.into();
        self
    }

    /// Binds the pod to a node, such as `naru-1`.
    pub fn on_node(self, node: &str) -> Self {
        self.spec(json!({"nodeName": node}))
    }

    /// Mounts `/runtime-config.toml` from a Secret of the pod's name.
    pub fn runtime_config(mut self, toml: &str) -> Self {
        self.runtime_config = Some(toml.into());
        let volume = json!({"name": "runtime-config", "secret": {"secretName": self.name}});
        let mount = json!({
            "name": "runtime-config", "mountPath": "/runtime-config.toml", "subPath": "runtime-config.toml", "readOnly": true,
        });
        self.spec(json!({"volumes": [volume]})).container(json!({"volumeMounts": [mount]}))
    }

    /// Mounts a volume, such as `{"emptyDir": {}}`.
    pub fn mount(self, path: &str, mut volume: Value) -> Self {
        let name = format!("volume-{}", self.spec["volumes"].as_array().map_or(0, Vec::len));
        volume["name"] = name.as_str().into();
        self.spec(json!({"volumes": [volume]}))
            .container(json!({"volumeMounts": [{"name": name, "mountPath": path}]}))
    }

    /// Sets fields of the container. Lists are appended to.
    pub fn container(mut self, fields: Value) -> Self {
        extend(&mut self.container, &fields);
        self
    }

    /// Sets fields of the pod's spec. Lists are appended to.
    pub fn spec(mut self, fields: Value) -> Self {
        extend(&mut self.spec, &fields);
        self
    }

    /// The objects with their resources, in the order of creation.
    pub(super) fn objects(&self) -> Vec<(&'static str, Value)> {
        let labels = json!({"app": self.name});
        let object = |kind: &str, field: &str, value: Value| json!({"apiVersion": "v1", "kind": kind, "metadata": {"name": self.name, "labels": labels}, field: value});
        let mut pod = object("Pod", "spec", json!({"containers": [self.container]}));
        extend(&mut pod["spec"], &self.spec);
        pod["metadata"]["annotations"] = self.annotations.clone();
        let service = object("Service", "spec", json!({"selector": labels, "ports": [{"port": 8080}]}));
        let secret = |toml| ("secrets", object("Secret", "stringData", json!({"runtime-config.toml": toml})));
        self.runtime_config.iter().map(secret).chain([("services", service), ("pods", pod)]).collect()
    }
}

fn extend(object: &mut Value, fields: &Value) {
    for (name, value) in fields.as_object().expect("an object") {
        match (&mut object[name], value) {
            (Value::Array(items), Value::Array(more)) => items.extend_from_slice(more),
            (field, _) => field.clone_from(value),
        }
    }
}
