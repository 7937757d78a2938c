//! The keys for Durable Objects and Workflows, which only workerd has:
//! <https://developers.cloudflare.com/durable-objects/reference/durable-objects-migrations/>
//!
//! **Invariant:** a class keeps the key under which its objects are stored, also when a migration renames it.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::ensure;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{
    keys::{Keys, take},
    other_keys::OtherKeys,
};

/// The bindings and classes that need workerd, as the sidecar reads them.
#[derive(Default, Clone, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct WorkerdBindings {
    pub classes: Vec<Class>,
    pub workflows: Vec<Workflow>,
    /// The names of classes, by binding.
    object_bindings: BTreeMap<String, String>,
    /// The names of Workflows, by binding.
    workflow_bindings: BTreeMap<String, String>,
    /// The named exports to which the Worker has service bindings, by binding.
    pub(super) entrypoint_bindings: BTreeMap<String, String>,
    /// The keys of the classes that a migration has deleted.
    #[serde(skip)]
    pub deleted_classes: BTreeSet<String>,
    /// The names that a migration has taken from a class by renaming it.
    #[serde(skip)]
    pub renamed_classes: BTreeSet<String>,
}

#[derive(Clone, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Class {
    pub name: String,
    /// Its first name, with a number if an earlier class had that.
    pub key: String,
    has_sql: bool,
}

#[derive(Clone, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Workflow {
    pub name: String,
    class_name: String,
    /// As workerd's engine reads them.
    settings: Value,
}

#[derive(Deserialize)]
struct ObjectBinding {
    name: String,
    class_name: String,
    script_name: Option<String>,
}

#[derive(Deserialize)]
struct WorkflowBinding {
    binding: String,
    name: String,
    class_name: String,
    script_name: Option<String>,
    #[serde(default)]
    limits: Keys,
    #[serde(default)]
    default_retention: Keys,
    #[serde(flatten)]
    rest: Keys,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Migration {
    #[serde(rename = "tag")]
    _tag: Value,
    new_classes: Vec<String>,
    new_sqlite_classes: Vec<String>,
    renamed_classes: Vec<Rename>,
    deleted_classes: Vec<String>,
    #[serde(flatten)]
    rest: Keys,
}

#[derive(Deserialize)]
struct Rename {
    from: String,
    to: String,
}

impl WorkerdBindings {
    /// Removes the keys `migrations` and `exports`. Those with bindings stay, since the interpreter lacks them. Bindings to a
    /// Worker other than `own_names`, or to a container, are left out.
    pub(super) fn take(keys: &mut Keys, own_names: &[&str], others: &mut OtherKeys) -> anyhow::Result<Self> {
        let mut found = Self::default();
        for migration in take::<Vec<Migration>>(keys, "migrations")? {
            others.add("migrations.", &migration.rest);
            found.apply(migration);
        }
        found.add_exports(take(keys, "exports")?, others);
        let mut copy: Keys = keys.clone();
        let is_own = |script: &Option<String>| script.as_deref().is_none_or(|name| own_names.contains(&name));
        let containers = keys.get("containers").and_then(Value::as_array).into_iter().flatten();
        let containers: Vec<_> =
            containers.filter_map(|container| container["class_name"].as_str()).collect();
        let objects: Vec<ObjectBinding> = take(&mut take(&mut copy, "durable_objects")?, "bindings")?;
        for ObjectBinding { name, class_name, script_name } in objects {
            if is_own(&script_name) && !containers.contains(&class_name.as_str()) {
                // Projects drop the migrations that Cloudflare has applied.
                found.create(&class_name, true);
                found.object_bindings.insert(name, class_name);
            }
        }
        found.classes.retain(|class| !containers.contains(&class.name.as_str()));
        let workflows: Vec<WorkflowBinding> = take(&mut copy, "workflows")?;
        for workflow in workflows.into_iter().filter(|workflow| is_own(&workflow.script_name)) {
            found.add_workflow(workflow, others)?;
        }
        Ok(found)
    }

    /// The names of the bindings.
    pub fn names(&self) -> impl Iterator<Item = &String> {
        self.object_bindings
            .keys()
            .chain(self.workflow_bindings.keys())
            .chain(self.entrypoint_bindings.keys())
    }

    /// The first key of the wrangler file that needs workerd, with a clause that can follow "because".
    pub fn need(&self) -> Option<(&'static str, &'static str)> {
        [
            (!self.object_bindings.is_empty(), "durable_objects", "it has Durable Objects"),
            (!self.workflows.is_empty(), "workflows", "it has Workflows"),
            (!self.entrypoint_bindings.is_empty(), "services", "it calls its own entrypoints by RPC"),
        ]
        .into_iter()
        .find_map(|(is_used, key, reason)| is_used.then_some((key, reason)))
    }

    /// A class without a binding that the bundle `code` reaches through `ctx.exports`.
    pub fn class_used_by(&self, code: &str) -> Option<&str> {
        let is_used =
            |name: &&str| code.contains("ctx.exports") || code.contains(&format!(".exports.{name}"));
        let mut names = self.classes.iter().map(|class| class.name.as_str());
        names.find(|name| self.object_bindings.values().all(|bound| bound != name) && is_used(name))
    }

    /// In Cloudflare's order. A class that no earlier migration names was created by one that the project has dropped.
    fn apply(&mut self, migration: Migration) {
        for name in migration.deleted_classes {
            let index = self.create(&name, true);
            let class = self.classes.remove(index);
            self.deleted_classes.insert(class.key);
        }
        for Rename { from, to } in migration.renamed_classes {
            let index = self.create(&from, true);
            self.classes[index].name = to;
            self.renamed_classes.insert(from);
        }
        for (names, has_sql) in [(migration.new_classes, false), (migration.new_sqlite_classes, true)] {
            for name in names {
                self.create(&name, has_sql);
            }
        }
    }

    /// `exports` describes the state of each class, in place of migrations.
    fn add_exports(&mut self, exports: Keys, others: &mut OtherKeys) {
        let (mut migration, mut created) = (Migration::default(), Vec::new());
        for (name, export) in exports {
            let text = |field: &str| export[field].as_str();
            match (text("type"), text("state").unwrap_or("created"), text("renamed_to")) {
                (Some("durable-object"), "created", _) => {
                    created.push((name, text("storage") != Some("legacy-kv")));
                }
                (Some("durable-object"), "deleted", _) => migration.deleted_classes.push(name),
                (Some("durable-object"), "renamed", Some(to)) => {
                    migration.renamed_classes.push(Rename { from: name, to: to.into() });
                }
                (Some("worker"), ..) => _ = others.harmless.insert(format!("exports.{name}")),
                _ => _ = others.unsupported.insert(format!("exports.{name}")),
            }
        }
        self.apply(migration);
        for (name, has_sql) in created {
            self.create(&name, has_sql);
        }
    }

    /// Adds the class unless it exists, and returns its index. One with the name of an earlier class starts without objects.
    fn create(&mut self, name: &str, has_sql: bool) -> usize {
        if let Some(index) = self.classes.iter().position(|class| class.name == name) {
            return index;
        }
        let (mut key, mut number) = (name.to_owned(), 0);
        while self.deleted_classes.contains(&key) || self.classes.iter().any(|class| class.key == key) {
            number += 1;
            key = format!("{name}~{number}");
        }
        self.classes.push(Class { name: name.into(), key, has_sql });
        self.classes.len() - 1
    }

    fn add_workflow(&mut self, mut workflow: WorkflowBinding, others: &mut OtherKeys) -> anyhow::Result<()> {
        let name = workflow.name;
        let is_valid = |character: char| character.is_ascii_alphanumeric() || "_-".contains(character);
        ensure!(
            (1..=64).contains(&name.len()) && name.chars().all(is_valid),
            "a Workflow cannot be called {name:?}: use up to 64 letters, digits, `_` and `-`"
        );
        let mut retention = Keys::new();
        for (outcome, key) in [("success", "success_retention"), ("error", "error_retention")] {
            retention.extend(workflow.default_retention.remove(key).map(|time| (outcome.to_owned(), time)));
        }
        let mut settings = json!({ "retention": retention });
        if let Some(steps) = take::<Option<u32>>(&mut workflow.limits, "steps")? {
            settings["steps"] = steps.into();
        }
        others.add("workflows.", &workflow.rest);
        others.add("workflows.limits.", &workflow.limits);
        others.add("workflows.default_retention.", &workflow.default_retention);
        if self.workflows.iter().all(|known| known.name != name) {
            self.workflows.push(Workflow { name: name.clone(), class_name: workflow.class_name, settings });
        }
        self.workflow_bindings.insert(workflow.binding, name);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(file: Value) -> WorkerdBindings {
        let mut keys = serde_json::from_value(file).unwrap();
        WorkerdBindings::take(&mut keys, &["chat"], &mut OtherKeys::default()).unwrap()
    }

    fn classes(file: Value) -> Vec<String> {
        read(file).classes.iter().map(|class| format!("{}={}", class.name, class.key)).collect()
    }

    #[test]
    fn a_renamed_class_keeps_its_key_and_no_other_class_gets_that() {
        let migrations = json!([
            { "tag": "1", "new_sqlite_classes": ["A", "B"] },
            { "tag": "2", "renamed_classes": [{ "from": "A", "to": "C" }], "deleted_classes": ["B"] },
            { "tag": "3", "new_classes": ["A", "B"], "renamed_classes": [{ "from": "Dropped", "to": "D" }] },
        ]);
        assert_eq!(classes(json!({ "migrations": migrations })), ["C=A", "D=Dropped", "A=A~1", "B=B~1"]);
        let exports = json!({
            "C": { "type": "durable-object", "storage": "sqlite" },
            "Z": { "type": "durable-object", "state": "renamed", "renamed_to": "C" },
        });
        assert_eq!(classes(json!({ "exports": exports })), ["C=Z"]);
    }

    #[test]
    fn a_class_without_a_binding_needs_workerd_only_if_the_code_uses_it() {
        let found = read(json!({ "migrations": [{ "new_sqlite_classes": ["Room"] }] }));
        assert_eq!((found.need(), found.class_used_by("class Room {}")), (None, None));
        assert_eq!(found.class_used_by("t.exports.Room.getByName(a)"), Some("Room"));
    }

    #[test]
    fn objects_of_another_worker_or_with_a_container_are_not_provided() {
        let found = read(json!({
            "containers": [{ "class_name": "Box" }],
            "migrations": [{ "new_sqlite_classes": ["Box"] }],
            "durable_objects": { "bindings": [
                { "name": "BOX", "class_name": "Box" },
                { "name": "OWN", "class_name": "Room", "script_name": "chat" },
                { "name": "OTHER", "class_name": "Room", "script_name": "game" },
            ] },
        }));
        assert_eq!((found.names().collect::<Vec<_>>(), found.classes.len()), (vec![&"OWN".to_owned()], 1));
    }
}
