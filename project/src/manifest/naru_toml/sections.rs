//! Applies a section `[environments.NAME]` of `naru.toml` to the top level.

use toml::{Table, Value};

/// The keys that would give an environment the requests or the data of the top level.
const NOT_INHERITED: [&str; 4] = ["hosts", "redirect-hosts", "runtime-config", "tls-secret"];
/// Pairs of keys that exclude each other. A section that has one does not inherit the other.
const ALTERNATIVES: [[&str; 2]; 4] =
    [["image", "build"], ["image", "assets"], ["image", "entry"], ["image", "start"]];

/// The keys that apply to `environment`. It may have no section, since a wrangler file can declare it.
pub fn select(mut file: Table, environment: Option<&str>) -> Table {
    let Some(environment) = environment else { return file };
    let section = file.get("environments").and_then(|sections| sections.get(environment)?.as_table());
    let mut section = section.cloned().unwrap_or_default();
    for key in NOT_INHERITED {
        file.remove(key);
    }
    for [one, other] in ALTERNATIVES {
        for (given, excluded) in [(one, other), (other, one)] {
            if section.contains_key(given) {
                file.remove(excluded);
            }
        }
    }
    // An image is no project of the top level's kind, and the other way round.
    let is_image = |table: &Table| table.get("kind").is_some_and(|kind| kind.as_str() == Some("image"));
    if section.contains_key("kind") && !is_image(&section) {
        file.remove("image");
    }
    if section.contains_key("image") || (is_image(&file) && !file.contains_key("image")) {
        file.remove("kind");
    }
    // Another kind has another way to start.
    if section.get("kind").zip(file.get("kind")).is_some_and(|(own, inherited)| own != inherited) {
        file.remove("engine");
        file.remove("entry");
        file.remove("start");
    }
    // The keys of this table exclude each other, too.
    if section.contains_key("backup") {
        file.remove("backup");
    }
    for table in [&mut file, &mut section] {
        if let Some(assets) = table.get_mut("assets").filter(|assets| assets.is_str()) {
            *assets = Value::Table([("directory".to_owned(), assets.clone())].into_iter().collect());
        }
    }
    merge(&mut file, section);
    file
}

/// Merges tables entry by entry, and replaces all other values.
pub fn merge(base: &mut Table, overlay: Table) {
    for (key, value) in overlay {
        match (base.get_mut(&key), value) {
            (Some(Value::Table(table)), Value::Table(entries)) => merge(table, entries),
            (_, value) => {
                base.insert(key, value);
            }
        }
    }
}
