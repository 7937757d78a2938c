//! Sets the priority of pods from their PriorityClass, and allows only one default class.

use std::sync::Arc;

use arc_swap::ArcSwapOption;
use k8s_openapi::api::{
    core::v1::{Pod, PodSpec},
    scheduling::v1::PriorityClass,
};
use naru_apimachinery::AnyObject;
use naru_model::{ApiError, Object as _};
use naru_store::{Contents, Key, Scope, Snapshot, Store};

use super::tenant_egress::is_tenant;
use crate::registry::ApiCall;

const CLASSES: &str = "priorityclasses.scheduling.k8s.io";
const PREEMPTS: &str = "PreemptLowerPriority";

/// The default PriorityClass, looked up again whenever classes change.
#[derive(Default)]
pub(super) struct DefaultClass(ArcSwapOption<CachedClass>);

struct CachedClass {
    /// The revision of the PriorityClasses when `class` was cached.
    contents: Contents,
    class: Option<Arc<PriorityClass>>,
}

impl DefaultClass {
    /// The default class. If a race has made several, the one with the lowest value.
    fn get(&self, view: &Snapshot) -> Option<Arc<PriorityClass>> {
        let contents = view.contents(CLASSES)?;
        if let Some(found) = &*self.0.load()
            && found.contents == contents
        {
            return found.class.clone();
        }
        let classes =
            view.range(&Scope::all(CLASSES), None).filter_map(|entry| entry.typed::<PriorityClass>().ok());
        let defaults = classes.filter(|class| class.global_default == Some(true));
        let class = defaults.min_by_key(|class| class.value);
        self.0.store(Some(Arc::new(CachedClass { contents, class: class.clone() })));
        class
    }
}

/// Sets priority, its class's name and the preemption policy from the pod's class, or from the default class.
pub(super) fn of_pod(
    store: &Store,
    default: &DefaultClass,
    call: &ApiCall<'_>,
    name: &str,
    spec: &mut PodSpec,
) -> Result<(), ApiError> {
    let refuse = |message: String| ApiError::Refused {
        resource: call.served.qualified.clone(),
        name: name.into(),
        message,
        causes: Vec::new(),
    };
    let requested = spec.priority_class_name.clone().unwrap_or_default();
    let (class, value, policy) = if requested.is_empty() {
        let default = default.get(&store.snapshot());
        let class = default.as_ref().map(|class| class.name().to_owned());
        let policy = default.as_ref().and_then(|class| class.preemption_policy.clone());
        (class, default.and_then(|class| class.value).unwrap_or(0), policy)
    } else {
        let (value, policy) = find(store, &requested)
            .ok_or_else(|| refuse(format!("no PriorityClass with name {requested} was found")))?;
        (Some(requested), value, policy)
    };
    // A higher priority would preempt the pods of neighbours, and a critical pod is never evicted.
    let view = store.snapshot();
    if value > default.get(&view).and_then(|class| class.value).unwrap_or(0)
        && is_tenant(&view, call.namespace)
    {
        return Err(refuse(
            "a tenant's pod cannot have a priority above the default: leave out priorityClassName".into(),
        ));
    }
    let policy = policy.unwrap_or_else(|| PREEMPTS.into());
    if let Some(given) = spec.priority.filter(|given| *given != value) {
        return Err(refuse(format!(
            "the integer value of priority ({given}) must not be provided in pod spec; priority admission controller \
             computed {value} from the given PriorityClass name"
        )));
    }
    if let Some(given) = spec.preemption_policy.as_ref().filter(|given| **given != policy) {
        return Err(refuse(format!(
            "the string value of PreemptionPolicy ({given}) must not be provided in pod spec; priority admission \
             controller computed {policy} from the given PriorityClass name"
        )));
    }
    spec.priority_class_name = class;
    spec.priority = Some(value);
    spec.preemption_policy = Some(policy);
    Ok(())
}

/// Keeps priority and preemption policy in an update that leaves them out.
pub(super) fn keep(new: &mut Pod, old: Option<&Pod>) {
    let (Some(new), Some(old)) = (&mut new.spec, old.and_then(|old| old.spec.as_ref())) else { return };
    new.priority = new.priority.or(old.priority);
    if new.preemption_policy.is_none() {
        new.preemption_policy.clone_from(&old.preemption_policy);
    }
}

/// Refuses a second default class.
pub(super) fn of_class(
    store: &Store,
    default: &DefaultClass,
    call: &ApiCall<'_>,
    object: &dyn AnyObject,
) -> Result<(), ApiError> {
    let Some(class) = object.get::<PriorityClass>().filter(|class| class.global_default == Some(true)) else {
        return Ok(());
    };
    match default.get(&store.snapshot()).filter(|other| other.name() != class.name()) {
        None => Ok(()),
        Some(other) => Err(ApiError::Refused {
            resource: call.served.qualified.clone(),
            name: class.name().into(),
            message: format!(
                "PriorityClass {} is already marked as default. Only one default can exist",
                other.name()
            ),
            causes: Vec::new(),
        }),
    }
}

fn find(store: &Store, name: &str) -> Option<(i32, Option<String>)> {
    let stored = store.snapshot().get(&Key::new(CLASSES, "", name));
    if let Some(class) = stored.and_then(|entry| entry.typed::<PriorityClass>().ok()) {
        return Some((class.value.unwrap_or(0), class.preemption_policy.clone()));
    }
    // The built-in classes are known even before they are written to the store.
    let (_, value, _) = naru_model::pod::SYSTEM_PRIORITY_CLASSES.iter().find(|(known, ..)| *known == name)?;
    Some((*value, None))
}
