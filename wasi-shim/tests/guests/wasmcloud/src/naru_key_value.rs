//! The commands of `naru:keyvalue`, with bindings from the WIT that users get.

use script::{Result, Show as _, show, unknown};

use self::naru::keyvalue::store::{self, Attributes, Entry};

wit_bindgen::generate!({ path: "../../../storage/wit", world: "imports" });

pub fn execute(label: &str, operation: &[&str]) -> Result {
    match *operation {
        ["get", key] => {
            let entry = store::get(label, key)?;
            Ok(entry.map(|entry| with_attributes(entry.value.show(), &entry.attributes)).show())
        }
        ["set", key, value, expiry, metadata] => {
            let expires_at = optional(expiry).map(|time| time.parse::<u64>()).transpose()?;
            let attributes = Attributes { expires_at, metadata: optional(metadata) };
            show(store::set(label, key, &Entry { value: value.into(), attributes }))
        }
        ["delete", key] => show(store::delete(label, key)),
        ["list", prefix, limit] => list(label, prefix, limit.parse()?),
        _ => unknown(operation),
    }
}

fn list(label: &str, prefix: &str, limit: u32) -> Result {
    let (mut pages, mut cursor) = (Vec::new(), None::<String>);
    loop {
        let page = store::list_keys(label, prefix, cursor.as_deref(), limit)?;
        let keys: Vec<_> =
            page.keys.into_iter().map(|key| with_attributes(key.name, &key.attributes)).collect();
        pages.push(keys.show());
        cursor = page.cursor;
        if cursor.is_none() {
            return Ok(pages.join(";"));
        }
    }
}

fn optional(field: &str) -> Option<String> {
    (field != "none").then(|| field.to_owned())
}

fn with_attributes(text: String, attributes: &Attributes) -> String {
    match attributes {
        Attributes { expires_at: None, metadata: None } => text,
        Attributes { expires_at, metadata } => format!("{text} {} {}", expires_at.show(), metadata.show()),
    }
}
