//! Access rules that gateways cannot enforce.

use super::*;

const AUTH: &str = "nginx.ingress.kubernetes.io/auth-url";

fn ingress(name: &str, annotations: Value, (kind, path): (&str, &str)) -> Arc<Ingress> {
    let backend = json!({ "service": { "name": "back", "port": { "number": 8080 } } });
    let paths = json!([{ "pathType": kind, "path": path, "backend": backend }]);
    let ingress = json!({
        "metadata": { "namespace": "shop", "name": name, "annotations": annotations },
        "spec": { "ingressClassName": "naru", "rules": [{ "host": "shop.org", "http": { "paths": paths } }] },
    });
    Arc::new(serde_json::from_value(ingress).unwrap())
}

fn route_ingresses(ingresses: Vec<Arc<Ingress>>, cluster: &FakeCluster) -> Routing {
    let ingress_classes = vec![object("", "naru", json!({ "controller": INGRESS_CONTROLLER }))];
    route(&Objects { ingress_classes, ingresses, ..Objects::default() }, cluster)
}

fn rules<'a>(routing: &'a Routing, part: &str) -> &'a [Rule] {
    let Part::Route(found) = &routing.table.parts[part] else { panic!("a route") };
    &found.rules
}

/// The rule of an Ingress, and its problems.
fn outcome<'a>(routing: &'a Routing, name: &str) -> (&'a Rule, String) {
    let problems = routing.statuses.ingresses[&ObjectKey::new("shop", name)].iter();
    let messages = problems.map(|problem| problem.message.as_str()).collect();
    (&rules(routing, &format!("Ingress/shop/{name}/shop.org"))[0], messages)
}

#[test]
fn a_restriction_closes_its_ingress_or_its_whole_host() {
    let allowlist = "nginx.ingress.kubernetes.io/allowlist-source-range";
    let client_ca = "nginx.ingress.kubernetes.io/auth-tls-secret";
    for (annotation, closed) in
        [(allowlist, [false, false]), (AUTH, [true, false]), (client_ca, [true, true])]
    {
        let admin = ingress("admin", json!({ annotation: "10.0.0.1" }), ("Prefix", "/admin"));
        let routing = route_ingresses(vec![admin, ingress("front", json!({}), ("Prefix", "/"))], &known());
        for (name, is_closed) in ["admin", "front"].into_iter().zip(closed) {
            let (rule, problems) = outcome(&routing, name);
            let found = [rule.is_closed, rule.backends.is_empty(), problems.contains(annotation)];
            assert_eq!(found, [is_closed; 3], "{annotation}, {name}: {problems}");
        }
    }
}

#[test]
fn a_login_of_an_ingress_is_followed_or_closes_it() {
    let basic = |secret: &str| json!({ "auth-type": "basic", "auth-secret": secret });
    for (annotations, problem) in [
        (basic("staff"), ""),
        (basic("shop/staff"), ""),
        (
            json!({ "auth-url": "http://login.auth.svc.cluster.local:4180/auth?group=a", "auth-signin": "https://$host/start" }),
            "",
        ),
        (json!({ "auth-url": "https://$host/oauth2/auth", "auth-response-headers": "X-User, X-Mail" }), ""),
        (json!({ "auth-url": "https://shop.org/oauth2/auth" }), ""),
        (basic("others"), "the Secret shop/others does not exist"),
        (basic("bank/staff"), "auth-secret restricts"),
        (json!({ "auth-type": "digest", "auth-secret": "staff" }), "auth-type restricts"),
        (json!({ "auth-secret": "staff" }), "auth-secret restricts"),
        (json!({ "auth-url": "https://login.example.com/auth" }), "which no Ingress of this namespace has"),
        (json!({ "auth-url": "https://$host/auth$request_uri" }), "auth-url restricts"),
        (
            json!({ "auth-url": "https://$host/auth", "auth-response-headers": "Host" }),
            "auth-response-headers restricts",
        ),
    ] {
        let named = annotations.as_object().unwrap().iter();
        let named = named.map(|(name, value)| (format!("nginx.ingress.kubernetes.io/{name}"), value.clone()));
        let routing =
            route_ingresses(vec![ingress("admin", named.collect(), ("Prefix", "/admin"))], &known());
        let (rule, problems) = outcome(&routing, "admin");
        let logins = rule.filters.iter().filter_map(Filter::login).count();
        assert_eq!(
            (rule.is_closed, logins),
            (!problem.is_empty(), usize::from(problem.is_empty())),
            "{annotations}"
        );
        assert!(
            problems.contains(problem) && problems.is_empty() == problem.is_empty(),
            "{annotations}: {problems}"
        );
    }
}

#[test]
fn the_restrictions_of_an_nginx_master_without_paths_close_its_minions() {
    let kind = "nginx.org/mergeable-ingress-type";
    let mut master =
        ingress("master", json!({ kind: "master", "nginx.org/basic-auth-secret": "staff" }), ("Prefix", "/"));
    Arc::make_mut(&mut master).spec.as_mut().unwrap().rules.as_mut().unwrap()[0].http = None;
    let routing = route_ingresses(
        vec![master, ingress("minion", json!({ kind: "minion" }), ("Prefix", "/"))],
        &known(),
    );
    let (rule, problems) = outcome(&routing, "minion");
    assert!(rule.is_closed && problems.contains("nginx.org/basic-auth-secret"), "{problems}");
}

#[test]
fn a_restricted_path_in_a_foreign_syntax_is_closed_too() {
    let regex = "nginx.ingress.kubernetes.io/use-regex";
    let allowlist = "nginx.ingress.kubernetes.io/allowlist-source-range";
    for (annotations, path, request) in [
        (json!({ AUTH: "http://login" }), "/admin", "/admin.php"),
        (json!({ AUTH: "http://login" }), "/admin/*", "/admin/users"),
        (json!({ AUTH: "http://login", regex: "true" }), "/admins?/(?!help)", "/admin/users"),
        (json!({ allowlist: "10.0.0.1", regex: "true" }), "/admin/(?!help)", "/admin/users"),
    ] {
        let admin = ingress("admin", annotations, ("ImplementationSpecific", path));
        let routing = route_ingresses(vec![admin], &known());
        let (rule, _) = outcome(&routing, "admin");
        let expression = Expression::new(rule.matches[0].patterns().next().unwrap()).unwrap();
        assert!(rule.is_closed && expression.is_match(request) && !expression.is_match("/shop"), "{path}");
    }
}

#[test]
fn a_restricted_canary_or_service_gets_no_requests() {
    let front = || ingress("front", json!({}), ("Prefix", "/"));
    let prefix = "nginx.ingress.kubernetes.io";
    let annotations = json!({ AUTH: "http://login", format!("{prefix}/canary"): "true", format!("{prefix}/canary-weight"): "50" });
    let routing = route_ingresses(vec![front(), ingress("next", annotations, ("Prefix", "/"))], &known());
    assert_eq!(outcome(&routing, "front").0.backends.len(), 1);

    let mut cluster = known();
    let service = Arc::make_mut(cluster.0.get_mut(&ObjectKey::new("shop", "back")).unwrap());
    service.metadata.annotations = Some([("konghq.com/plugins".to_owned(), "key-auth".to_owned())].into());
    let routing = route_ingresses(vec![front()], &cluster);
    let (rule, problems) = outcome(&routing, "front");
    assert_eq!(rule.backends[0].service.as_ref().unwrap().port, 0);
    assert!(problems.contains("konghq.com/plugins"), "{problems}");
}

#[test]
fn a_rule_with_an_unknown_filter_is_closed_even_if_its_route_is_not_accepted() {
    let backends = json!([{ "name": "back", "port": 8080 }]);
    let spec = |filter: &str| {
        let guarded = json!({ "filters": [{ "type": filter }], "backendRefs": backends });
        json!({ "rules": [guarded, { "backendRefs": backends }] })
    };
    let closed = |routing: &Routing| -> Vec<bool> {
        rules(routing, "HTTPRoute/shop/api").iter().map(|rule| rule.is_closed).collect()
    };
    assert_eq!(closed(&check("shop", spec("ExtensionRef"), "Accepted", "InvalidKind")), [true, false]);
    assert_eq!(closed(&check("shop", spec("Firewall"), "UnsupportedValue", "ResolvedRefs")), [true]);

    let mut objects = gateway();
    let mut annotated: Arc<HttpRoute> = object(
        "shop",
        "api",
        json!({ "parentRefs": [{ "name": "web" }], "rules": [{ "backendRefs": backends }] }),
    );
    Arc::make_mut(&mut annotated).metadata.annotations.insert("konghq.com/plugins".into(), "key-auth".into());
    objects.http_routes.push(annotated);
    assert_eq!(closed(&route(&objects, &known())), [true]);
}

#[test]
fn a_closed_rule_with_an_unusable_expression_still_gets_its_requests() {
    for (path, request, is_closed) in [
        ("/admin/(?!help).*", "/admin/users", true),
        ("/admin/(?!a|b)", "/shop", false),
        ("/a(?!b)|/c", "/c", true),
    ] {
        let matches = json!([{ "path": { "type": "RegularExpression", "value": path } }]);
        let rule = json!({ "matches": matches, "filters": [{ "type": "ExtensionRef" }] });
        let routing = check("shop", json!({ "rules": [rule] }), "UnsupportedValue", "InvalidKind");
        let pattern = rules(&routing, "HTTPRoute/shop/api")[0].matches[0].patterns().next().unwrap();
        assert_eq!(Expression::new(pattern).unwrap().is_match(request), is_closed, "{path}");
    }
}
