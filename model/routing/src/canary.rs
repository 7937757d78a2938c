//! Recognises the canary in the route of an Application.
//!
//! A gateway can learn of a canary's share before it learns of its pods. The stable version then takes that share. Other routes
//! have no such fallback: the Gateway API asks for 503 in proportion to the weight of a backend without endpoints.

use crate::{Meta, Rule};

/// The label of an Application's objects.
pub const APPLICATION_LABEL: (&str, &str) = ("app.kubernetes.io/managed-by", "naru-deploy");
/// Follows the Application's name in the name of its canary's Service.
pub const CANARY_SUFFIX: &str = "-canary";

/// Whether `route` is an Application's, and `rule` leads to its stable version and then to its canary.
pub(crate) fn has_canary(route: &Meta, rule: &Rule) -> bool {
    let [stable, canary] = &rule.backends[..] else { return false };
    let (Some(stable), Some(canary)) = (&stable.service, &canary.service) else { return false };
    route.labels.get(APPLICATION_LABEL.0).is_some_and(|manager| manager == APPLICATION_LABEL.1)
        && stable.key.name == route.name
        && canary.key.name.strip_suffix(CANARY_SUFFIX) == Some(&route.name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Backend, BackendService, ObjectKey};

    #[test]
    fn only_an_applications_own_rule_has_a_canary() {
        for (manager, services, expected) in [
            ("naru-deploy", &["web", "web-canary"][..], true),
            ("Helm", &["web", "web-canary"], false),
            ("naru-deploy", &["web"], false),
            ("naru-deploy", &["web", "assets"], false),
            ("naru-deploy", &["assets", "web-canary"], false),
        ] {
            let labels = [(APPLICATION_LABEL.0.to_owned(), manager.to_owned())].into();
            let route = Meta { name: "web".to_owned(), labels, ..Meta::default() };
            let backend = |name: &&str| {
                let key = ObjectKey::new("shop", name);
                let service = BackendService { key, port: 80, is_http2: false, tls: None };
                Backend { weight: 50, service: Some(service), filters: Vec::new() }
            };
            let rule = Rule { backends: services.iter().map(backend).collect(), ..Rule::default() };
            assert_eq!(has_canary(&route, &rule), expected, "{manager} {services:?}");
        }
    }
}
