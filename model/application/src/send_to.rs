//! The queues of other applications to which a version sends: [`crate::Version::send_to`], and its pod annotation.

use std::collections::BTreeMap;

use naru_model::validation::{FieldErrors, Path, names::is_dns1123_label};

pub const ANNOTATION: &str = "wasm.naru.dev/send-to";
const MAX_QUEUES: usize = 64;

/// The application and the queue in a name such as `orders.mail`. `None` for other Queues, such as those of schedules.
pub fn split(queue: &str) -> Option<(&str, &str)> {
    queue.split_once('.').filter(|(owner, name)| is_dns1123_label(owner) && is_dns1123_label(name))
}

/// The value of [`ANNOTATION`], such as `mail=orders.mail,search.updates`. `None` without queues.
pub(crate) fn to_annotation(send_to: &BTreeMap<String, String>) -> Option<String> {
    let items = send_to
        .iter()
        .map(|(name, queue)| if name == queue { name.clone() } else { format!("{name}={queue}") });
    (!send_to.is_empty()).then(|| items.collect::<Vec<_>>().join(","))
}

pub(crate) fn from_annotation(text: &str) -> BTreeMap<String, String> {
    let items = text.split([',', ' ', '\n']).filter(|item| !item.is_empty());
    items
        .map(|item| item.split_once('=').unwrap_or((item, item)))
        .map(|(name, queue)| (name.into(), queue.into()))
        .collect()
}

pub(crate) fn validate(send_to: &BTreeMap<String, String>, path: &Path, errors: &mut FieldErrors) {
    if send_to.len() > MAX_QUEUES {
        return errors.too_many(path, send_to.len(), MAX_QUEUES);
    }
    for (name, queue) in send_to {
        if split(queue).is_none() {
            errors.invalid(&path.key(name), queue.as_str(), "must be APPLICATION.QUEUE, such as orders.mail");
        } else if name != queue && !is_dns1123_label(name) {
            errors.invalid_whole(&path.key(name), "the key must be a DNS label, or equal its value");
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::{
        ApplicationSpec, TemplateContext, adopted_version,
        manifest::typed,
        names::{ApplicationName, Track},
        pod_template,
    };

    #[test]
    fn the_queues_reach_the_pod_and_are_adopted_from_it() {
        let name = ApplicationName::new("shop", "web").unwrap();
        let send_to = json!({ "mail": "orders.mail", "search.updates": "search.updates" });
        let spec: ApplicationSpec =
            typed(json!({ "image": "web:1", "program": "Stateless", "sendTo": send_to }));
        let template =
            pod_template(&name, &spec, &spec.version, Track::Stable, &TemplateContext::default()).unwrap();
        assert_eq!(json!(template.metadata)["annotations"][ANNOTATION], "mail=orders.mail,search.updates");
        assert_eq!(adopted_version(&name, &spec, &template, None), spec.version);
    }

    #[test]
    fn only_the_queue_of_an_application_can_be_named() {
        for (name, queue, is_valid) in [
            ("mail", "orders.mail", true),
            ("orders.mail", "orders.mail", true),
            ("mail", "mail", false),
            ("nightly", "orders.schedule.nightly", false),
            ("mail", "other/orders.mail", false),
            ("a,bank.mail", "orders.mail", false),
            ("bank.mail", "orders.mail", false),
        ] {
            let mut errors = FieldErrors::default();
            validate(&[(name.into(), queue.into())].into(), &Path::new("sendTo"), &mut errors);
            assert_eq!(errors.is_empty(), is_valid, "{name}={queue}");
        }
    }
}
