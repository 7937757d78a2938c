//! Builds a Spin application in the layout of `spin registry push`.

use base64::{Engine as _, engine::general_purpose::STANDARD_NO_PAD};
use oci_client::client::ImageLayer;
use serde_json::{Value, json};

use super::image::{Image, digest, guest_bytes, gzip, tar};

/// Larger files get a layer.
const MAX_INLINE_BYTES: usize = 128;

/// A Spin application.
#[derive(Clone)]
pub struct SpinApp {
    /// The locked application.
    pub locked: Value,
    layers: Vec<ImageLayer>,
}

impl SpinApp {
    pub fn new(name: &str) -> Self {
        let metadata = json!({"name": name, "version": "0.1.0", "triggers": {}});
        let locked = json!({"spin_lock_version": 0, "metadata": metadata, "triggers": [], "components": []});
        Self { locked, layers: Vec::new() }
    }

    /// Adds a built guest as a component with further fields, such as `metadata`, `env` and `config`.
    pub fn component(self, id: &str, guest: &str, fields: Value) -> Self {
        self.component_of(id, &guest_bytes(guest), fields)
    }

    /// Adds any module or component.
    pub fn component_of(mut self, id: &str, wasm: &[u8], mut fields: Value) -> Self {
        self.add_layer("application/vnd.wasm.content.layer.v1+wasm", wasm);
        fields["id"] = id.into();
        fields["source"] = json!({"content_type": "application/wasm", "digest": digest(wasm)});
        append(&mut self.locked["components"], fields);
        self
    }

    /// Declares a variable. It is required if it has no default.
    pub fn variable(mut self, name: &str, default: Option<&str>) -> Self {
        self.locked["variables"][name] = default.map_or_else(|| json!({}), |value| json!({"default": value}));
        self
    }

    pub fn route(self, route: &str, component: &str) -> Self {
        self.trigger("http", json!({"route": route, "component": component}))
    }

    pub fn trigger(mut self, kind: &str, config: Value) -> Self {
        let triggers = &mut self.locked["triggers"];
        let id = format!("{kind}-trigger{}", triggers.as_array().map_or(0, Vec::len));
        append(triggers, json!({"id": id, "trigger_type": kind, "trigger_config": config}));
        self
    }

    /// Gives a component a file: inline or as a layer, depending on its size.
    pub fn file(mut self, component: &str, path: &str, content: impl AsRef<[u8]>) -> Self {
        let content = content.as_ref();
        let mut file = json!({"path": path, "digest": digest(content)});
        if content.len() <= MAX_INLINE_BYTES {
            file["inline"] = STANDARD_NO_PAD.encode(content).into();
        } else {
            self.add_layer("application/vnd.wasm.content.layer.v1+data", content);
        }
        self.add_file(component, file);
        self
    }

    /// Gives a component files in one archive layer.
    pub fn bundle(mut self, component: &str, files: &[(&str, &str)]) -> Self {
        self.add_layer("application/vnd.wasm.content.bundle.v1.tar+gzip", &gzip(&tar(files)));
        for (path, content) in files {
            self.add_file(component, json!({"path": path, "digest": digest(content.as_bytes())}));
        }
        self
    }

    pub fn image(mut self) -> Image {
        let locked = self.locked.to_string().into_bytes();
        self.add_layer("application/vnd.fermyon.spin.application.v1+config", &locked);
        let config = json!({
            "architecture": "wasm",
            "os": "wasip1",
            "rootfs": {"type": "layers", "diff_ids": []},
            "config": {"Labels": {"com.fermyon.spin.lockedAppDigest": digest(&locked)}},
        });
        Image { config, layers: self.layers }
    }

    fn add_layer(&mut self, media_type: &str, content: &[u8]) {
        if self.layers.iter().all(|layer| layer.data != content) {
            self.layers.push(ImageLayer::new(content.to_vec(), media_type.into(), None));
        }
    }

    fn add_file(&mut self, id: &str, file: Value) {
        let mut components = self.locked["components"].as_array_mut().into_iter().flatten();
        let component = components.find(|component| component["id"] == id).expect("the component was added");
        append(&mut component["files"], file);
    }
}

fn append(list: &mut Value, item: Value) {
    match list {
        Value::Array(items) => items.push(item),
        _ => *list = json!([item]),
    }
}
