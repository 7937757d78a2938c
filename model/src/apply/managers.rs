//! `metadata.managedFields`: which manager owns which fields of an object.

use std::{collections::BTreeMap, fmt, sync::LazyLock};

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{Element, Fields, ObjectType, Tree, compare::Comparison, owned::Owned, tree};

/// The maximum number of `Update` entries in an object's managed fields. Beyond that, the oldest are merged.
const MAX_UPDATE_MANAGERS: usize = 10;
const OLD_UPDATES: &str = "ancient-changes";
/// The manager of fields that were set before the first apply.
const BEFORE_FIRST_APPLY: &str = "before-first-apply";
/// This manager may overwrite what it set earlier with client-side apply, without a conflict.
const KUBECTL: &str = "kubectl";
const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";
const FIELDS_V1: &str = "FieldsV1";

/// The kind of write by which a manager got its fields.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Operation {
    Apply,
    Update,
}

/// An entry of `metadata.managedFields`: one manager and its fields.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Entry {
    api_version: String,
    fields_type: String,
    #[serde(default)]
    fields_v1: Owned,
    #[serde(default)]
    manager: String,
    operation: Operation,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    subresource: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    time: Option<String>,
}

/// The field manager of the current write, with the details recorded for it.
#[derive(Debug, Clone, Copy)]
pub struct Writer<'a> {
    /// The field manager's name.
    pub manager: &'a str,
    pub api_version: &'a str,
    /// "" for the object as a whole.
    pub subresource: &'a str,
    /// RFC 3339, in seconds.
    pub time: &'a str,
}

/// Converts an object to another API version (`autoscaling/v1`) and returns it with that version's type; `None` if
/// there is no such version. Needed because each manager's field paths refer to the version that it wrote.
pub type InVersion<'a> = &'a dyn Fn(&Value, &str) -> Option<(ObjectType, Value)>;

/// The type in the API version of the apply request, and the conversion to other versions.
#[derive(Clone, Copy)]
pub struct Versions<'a> {
    pub own: &'a ObjectType,
    pub others: InVersion<'a>,
}

/// The fields that a write changes, computed for each API version that a manager uses.
struct Changes<'a> {
    api_version: &'a str,
    own: Comparison,
    elsewhere: &'a dyn Fn(&str) -> Option<Comparison>,
    others: BTreeMap<String, Option<Comparison>>,
}

impl Changes<'_> {
    /// The changes in `api_version`, or in the writer's version if the object cannot be converted.
    fn in_version(&mut self, api_version: &str) -> &Comparison {
        if api_version == self.api_version {
            return &self.own;
        }
        if !self.others.contains_key(api_version) {
            self.others.insert(api_version.into(), (self.elsewhere)(api_version));
        }
        self.others[api_version].as_ref().unwrap_or(&self.own)
    }

    /// Removes the changed fields from their former owners. The `updater` loses only the fields that were removed.
    fn take_from(&mut self, entries: &mut [Entry], updater: Option<Writer<'_>>) {
        for entry in entries {
            let Comparison { added, modified, removed } = self.in_version(&entry.api_version);
            entry.fields_v1.subtract(removed);
            if !updater.is_some_and(|writer| entry.is_of_updates_by(writer)) {
                entry.fields_v1.subtract(added);
                entry.fields_v1.subtract(modified);
            }
        }
    }
}

/// All managers of an object.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ManagedFields(Vec<Entry>);

/// A field that an apply would change although another manager owns it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Conflict {
    /// The other manager, as in error messages: `"x" with subresource "status" using apps/v1`.
    pub manager: String,
    /// The field's path: `.spec.replicas`.
    pub field: String,
    path: Vec<Element>,
}

/// Why a configuration was not applied.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ApplyError {
    /// The configuration does not match the object's type; the text says where.
    #[error("{0}")]
    Misfit(String),
    #[error("{}", conflict_message(.0))]
    Conflicts(Vec<Conflict>),
}

/// Fields that never have an owner, because they identify the object or are set by the server.
static UNOWNED: LazyLock<Fields> = LazyLock::new(|| {
    Fields::of_paths([
        "apiVersion",
        "kind",
        "metadata",
        "metadata.name",
        "metadata.namespace",
        "metadata.creationTimestamp",
        "metadata.selfLink",
        "metadata.uid",
        "metadata.clusterName",
        "metadata.generation",
        "metadata.managedFields",
        "metadata.resourceVersion",
    ])
});

impl ManagedFields {
    /// Parses `metadata.managedFields`. `None` if it is not in the format that the server writes.
    pub fn parse(json: &[u8]) -> Option<Self> {
        let managers: Self = serde_json::from_slice(json).ok()?;
        let is_known = |entry: &Entry| entry.fields_type == FIELDS_V1 && !entry.api_version.is_empty();
        managers.0.iter().all(is_known).then_some(managers)
    }

    /// As [`ManagedFields::parse`], for text that may come from a client: it is normalized when written
    /// again.
    pub fn parse_sent(json: &[u8]) -> Option<Self> {
        let mut managers = Self::parse(json)?;
        managers.0.iter_mut().for_each(|entry| entry.fields_v1.forget_text());
        Some(managers)
    }

    /// `metadata.managedFields` as JSON; `None` without any manager.
    pub fn to_json(&self) -> Option<String> {
        if self.0.is_empty() {
            return None;
        }
        Some(serde_json::to_string(self).expect("names and texts serialize"))
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether both are equal apart from the times of the entries.
    pub fn is_same_but_for_times(&self, other: &Self) -> bool {
        let is_same =
            |left: &Entry, right: &Entry| left.is_of_same(right) && left.fields_v1 == right.fields_v1;
        self.0.len() == other.0.len()
            && self.0.iter().all(|left| other.0.iter().any(|right| is_same(left, right)))
    }

    /// Records a write that is not an apply: the writer now owns the fields that it added or changed.
    ///
    /// `old` is `None` for a new object. `ignored` are fields that this kind of write cannot change.
    /// `elsewhere` returns the same changes in another API version, or `None` if the object has no such
    /// version.
    pub fn update(
        &mut self,
        kind: &ObjectType,
        old: Option<&Tree<'_>>,
        new: &Tree<'_>,
        writer: Writer<'_>,
        ignored: &Fields,
        elsewhere: &dyn Fn(&str) -> Option<Comparison>,
    ) {
        let mut own = kind.compare(old.unwrap_or(&tree::EMPTY), new);
        own.subtract_whole(ignored);
        let mut changes =
            Changes { api_version: writer.api_version, own, elsewhere, others: BTreeMap::new() };
        changes.take_from(&mut self.0, Some(writer));
        let Comparison { added, modified, .. } = changes.own;
        let mut taken = added;
        taken.add(modified);
        taken.subtract(&UNOWNED);
        if !taken.is_empty() {
            match self.0.iter_mut().find(|entry| entry.is_of_updates_by(writer)) {
                Some(entry) => {
                    entry.fields_v1.add(taken);
                    entry.time = Some(writer.time.into());
                }
                None => self.0.push(Entry::new(writer, Operation::Update, taken)),
            }
        }
        self.0.retain(|entry| !entry.fields_v1.is_empty());
        self.cap();
        self.sort();
    }

    /// Merges `config` into `live` (`None` for a new object) and returns the result. With `force`, it takes
    /// over changed fields that others own; otherwise those are conflicts. After an error, drop `self`.
    pub fn apply(
        &mut self,
        versions: Versions<'_>,
        live: Option<&Value>,
        config: &Value,
        writer: Writer<'_>,
        ignored: &Fields,
        force: bool,
    ) -> Result<Value, ApplyError> {
        let Versions { own: kind, others: in_version } = versions;
        kind.validate(config).map_err(ApplyError::Misfit)?;
        let nothing = Value::Object(serde_json::Map::new());
        let live = live.unwrap_or(&nothing);
        let live_tree = Tree::from(live);
        if self.is_empty() {
            let before = Writer { manager: BEFORE_FIRST_APPLY, ..writer };
            self.update(kind, None, &live_tree, before, ignored, &|_| None);
        }
        let mut fields = kind.fields_of(&Tree::from(config));
        fields.subtract_whole(ignored);
        let mut mine = Entry::new(writer, Operation::Apply, fields);
        let last = self.0.iter().position(|entry| entry.is_of_same(&mine)).map(|at| self.0.remove(at));

        let mut merged = kind.merge(live.clone(), config);
        if let Some(last) = &last {
            merged = self.without_unwanted(versions, merged, last, &mine);
        }
        let mut own = kind.compare(&live_tree, &Tree::from(&merged));
        own.subtract_whole(ignored);
        let elsewhere = |version: &str| {
            let (kind, live) = in_version(live, version)?;
            let (_, merged) = in_version(&merged, version)?;
            let mut changes = kind.compare(&Tree::from(&live), &Tree::from(&merged));
            changes.subtract_whole(ignored);
            Some(changes)
        };
        let mut changes =
            Changes { api_version: writer.api_version, own, elsewhere: &elsewhere, others: BTreeMap::new() };
        if !force {
            self.refuse_conflicts(kind, &live_tree, &mut changes, writer)?;
        }
        changes.take_from(&mut self.0, None);
        if merged == *live
            && let Some(last) = last
        {
            mine.time = last.time;
        }
        mine.fields_v1.subtract(&UNOWNED);
        self.0.push(mine);
        self.0.retain(|entry| !entry.fields_v1.is_empty());
        self.sort();
        if writer.manager == KUBECTL {
            renew_last_applied(&mut merged, config);
        }
        Ok(merged)
    }

    /// Removes from `merged` the fields of the writer's `last` apply that are neither in `mine` nor owned by
    /// others.
    fn without_unwanted(&self, versions: Versions<'_>, merged: Value, last: &Entry, mine: &Entry) -> Value {
        let mut all = self.0.iter().chain([last]);
        if !all.all(|entry| entry.api_version == mine.api_version)
            && let Some(pruned) = self.prune_across(versions.others, &merged, last, mine)
        {
            return pruned;
        }
        let mut owned = Fields::clone(&mine.fields_v1);
        self.0.iter().for_each(|entry| owned.add(Fields::clone(&entry.fields_v1)));
        versions.own.prune(merged, &last.fields_v1, &owned)
    }

    /// As `without_unwanted`, for managers that use different API versions; `None` if the version of `last` no longer
    /// exists. A field stays if removing it would change a field that a manager owns in another version.
    fn prune_across(
        &self,
        in_version: InVersion<'_>,
        merged: &Value,
        last: &Entry,
        mine: &Entry,
    ) -> Option<Value> {
        let (kind, before) = in_version(merged, &last.api_version)?;
        let all = self.0.iter().chain([mine]);
        let (here, elsewhere): (Vec<_>, Vec<_>) =
            all.partition(|entry| entry.api_version == last.api_version);
        let mut owned = Fields::default();
        for entry in here {
            owned.add(Fields::clone(&entry.fields_v1));
        }
        let is_felt = |after: &Value| {
            elsewhere.iter().any(|entry| {
                let seen = |value: &Value| in_version(value, &entry.api_version);
                let Some(((kind, before), (_, after))) = seen(&before).zip(seen(after)) else { return false };
                let Comparison { added, modified, removed } =
                    kind.compare(&Tree::from(&before), &Tree::from(&after));
                [added, modified, removed]
                    .iter()
                    .any(|changed| !changed.intersection(&entry.fields_v1).is_empty())
            })
        };
        let mut after = kind.prune(before.clone(), &last.fields_v1, &owned);
        if is_felt(&after) {
            for path in last.fields_v1.paths() {
                let field = Fields::of_path(path);
                let without = kind.prune(before.clone(), &field, &owned);
                if without != before && is_felt(&without) {
                    owned.add(field);
                }
            }
            after = kind.prune(before.clone(), &last.fields_v1, &owned);
        }
        if after == before {
            // Nothing was removed, so skip the conversion back, which might change the object slightly.
            return Some(merged.clone());
        }
        in_version(&after, &mine.api_version).map(|(_, after)| after)
    }

    fn refuse_conflicts(
        &self,
        kind: &ObjectType,
        live: &Tree<'_>,
        changes: &mut Changes<'_>,
        writer: Writer<'_>,
    ) -> Result<(), ApplyError> {
        let mut entries: Vec<_> = self.0.iter().collect();
        entries.sort_by(|left, right| left.manager.cmp(&right.manager));
        let mut conflicts: Vec<Conflict> = Vec::new();
        for entry in entries {
            let Comparison { added, modified, .. } = changes.in_version(&entry.api_version);
            let mut common = entry.fields_v1.intersection(added);
            common.add(entry.fields_v1.intersection(modified));
            conflicts.extend(common.paths().into_iter().map(|path| Conflict {
                manager: entry.to_string(),
                field: path.iter().map(ToString::to_string).collect(),
                path,
            }));
        }
        if writer.manager == KUBECTL && !conflicts.is_empty() {
            let allowed = last_applied(kind, live, writer.api_version).unwrap_or_default();
            conflicts.retain(|conflict| !allowed.has(&conflict.path));
        }
        if conflicts.is_empty() { Ok(()) } else { Err(ApplyError::Conflicts(conflicts)) }
    }

    /// Merges the oldest update entries of each API version until at most `MAX_UPDATE_MANAGERS` are left.
    fn cap(&mut self) {
        let is_update = |entry: &&Entry| entry.operation == Operation::Update;
        let mut excess = self.0.iter().filter(is_update).count().saturating_sub(MAX_UPDATE_MANAGERS);
        if excess == 0 {
            return;
        }
        let (mut updates, applies): (Vec<_>, Vec<_>) =
            std::mem::take(&mut self.0).into_iter().partition(|entry| is_update(&entry));
        updates.sort_by(|left, right| (&left.time, &left.manager).cmp(&(&right.time, &right.manager)));
        let mut oldest: BTreeMap<String, usize> = BTreeMap::new();
        let mut kept: Vec<Entry> = applies;
        for entry in updates {
            match oldest.get(&entry.api_version) {
                Some(&at) if excess > 0 => {
                    let bucket = &mut kept[at];
                    bucket.manager = OLD_UPDATES.into();
                    bucket.subresource.clear();
                    bucket.fields_v1.add(Fields::clone(&entry.fields_v1));
                    bucket.time = entry.time;
                    excess -= 1;
                }
                _ => {
                    oldest.entry(entry.api_version.clone()).or_insert(kept.len());
                    kept.push(entry);
                }
            }
        }
        self.0 = kept;
    }

    fn sort(&mut self) {
        let order = |entry: &Entry| {
            let Entry { operation, time, manager, api_version, subresource, .. } = entry;
            (*operation, time.clone(), manager.clone(), api_version.clone(), subresource.clone())
        };
        if !self.0.is_sorted_by_key(order) {
            self.0.sort_by_cached_key(order);
        }
    }
}

impl Entry {
    fn new(writer: Writer<'_>, operation: Operation, fields: Fields) -> Self {
        Self {
            api_version: writer.api_version.into(),
            fields_type: FIELDS_V1.into(),
            fields_v1: fields.into(),
            manager: writer.manager.into(),
            operation,
            subresource: writer.subresource.into(),
            time: Some(writer.time.into()),
        }
    }

    /// Whether this is the writer's `Update` entry.
    fn is_of_updates_by(&self, writer: Writer<'_>) -> bool {
        self.operation == Operation::Update
            && self.manager == writer.manager
            && self.subresource == writer.subresource
            && self.api_version == writer.api_version
    }

    /// Whether both entries belong to the same manager. For applies, the API version does not matter.
    fn is_of_same(&self, other: &Self) -> bool {
        let is_same_version = self.operation == Operation::Apply || self.api_version == other.api_version;
        self.operation == other.operation
            && self.manager == other.manager
            && self.subresource == other.subresource
            && is_same_version
    }
}

/// The manager as error messages name it.
impl fmt::Display for Entry {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{:?}", self.manager)?;
        if !self.subresource.is_empty() {
            write!(formatter, " with subresource {:?}", self.subresource)?;
        }
        match self.operation {
            Operation::Update => write!(formatter, " using {}", self.api_version),
            Operation::Apply => Ok(()),
        }
    }
}

fn conflict_message(conflicts: &[Conflict]) -> String {
    if let [Conflict { manager, field, .. }] = conflicts {
        return format!("Apply failed with 1 conflict: conflict with {manager}: {field}");
    }
    let mut lines = Vec::new();
    for managers in conflicts.chunk_by(|left, right| left.manager == right.manager) {
        lines.push(format!("conflicts with {}:", managers[0].manager));
        lines.extend(managers.iter().map(|conflict| format!("- {}", conflict.field)));
    }
    format!("Apply failed with {} conflicts: {}", conflicts.len(), lines.join("\n"))
}

/// The fields that `kubectl` set with client-side apply and that nobody has changed since.
fn last_applied(kind: &ObjectType, live: &Tree<'_>, api_version: &str) -> Option<Fields> {
    let Tree::String(text) = live.get("metadata")?.get("annotations")?.get(LAST_APPLIED)? else {
        return None;
    };
    let config: Value = serde_json::from_str(text).ok()?;
    if config["apiVersion"] != api_version || kind.validate(&config).is_err() {
        return None;
    }
    let config = Tree::from(&config);
    let mut fields = kind.fields_of(&config);
    let changes = kind.compare(&config, live);
    for changed in [&changes.added, &changes.modified, &changes.removed] {
        fields.subtract(changed);
    }
    Some(fields)
}

/// Updates the last-applied-configuration annotation if present, so that clients can switch back to client-side apply.
fn renew_last_applied(object: &mut Value, config: &Value) {
    let annotations = object.pointer_mut("/metadata/annotations").and_then(Value::as_object_mut);
    let Some(annotation) = annotations.and_then(|annotations| annotations.get_mut(LAST_APPLIED)) else {
        return;
    };
    if annotation.as_str().is_none_or(str::is_empty) {
        return;
    }
    let mut config = config.clone();
    if let Some(annotations) = config.pointer_mut("/metadata/annotations").and_then(Value::as_object_mut) {
        annotations.remove(LAST_APPLIED);
    }
    *annotation = format!("{config}\n").into();
}
