//! Impersonation, as in `kubectl --as`. The sender must be authorized for each name, group and other value
//! that it claims.
//!
//! A user who may `impersonate` another one has all of its rights. With constrained impersonation (KEP-5284),
//! one who may only `impersonate:user-info` another user can do as that user what
//! `impersonate-on:user-info:VERB` allows. The constrained verbs are tried first; service accounts and nodes
//! have their own.
//!
//! Specification: <https://kubernetes.io/docs/reference/access-authn-authz/user-impersonation/>

use std::{collections::BTreeMap, sync::Arc};

use http::{HeaderMap, HeaderValue};
use naru_access::{
    audit::Target,
    auth::{
        ANONYMOUS, AUTHENTICATED, Attributes, Authorizer, Extra, MASTERS, NODES, UNAUTHENTICATED, User,
        account_of, rejection,
    },
};
use naru_model::{
    ApiError,
    validation::{FieldErrors, Path, domain_prefixed_path, names, summary},
};
use percent_encoding::percent_decode_str;

const USER: &str = "impersonate-user";
const UID: &str = "impersonate-uid";
const GROUP: &str = "impersonate-group";
const EXTRA: &str = "impersonate-extra-";
const IDENTITIES: &str = "authentication.k8s.io";
/// The key in a token's `extra` that names the node of its pod.
const OWN_NODE: &str = "authentication.kubernetes.io/node-name";
const ASSOCIATED_NODE: &str = "impersonate:associated-node";
const ARBITRARY_NODE: &str = "impersonate:arbitrary-node";
const SERVICE_ACCOUNT: &str = "impersonate:serviceaccount";
const USER_INFO: &str = "impersonate:user-info";
/// With at least this many groups or extra values, a single authorization check for `*` is tried first, to avoid one
/// check per value.
const MANY: usize = 4;

/// The impersonated user of a request.
#[derive(Debug, PartialEq, Eq)]
pub struct Impersonated {
    pub user: Arc<User>,
    /// The verb that allowed a constrained impersonation: `impersonate:user-info`.
    pub constraint: Option<&'static str>,
}

/// The user named in the impersonation headers, if `sender` may impersonate it; `None` without such headers. `target`
/// is the request's verb and object.
///
/// # Errors
/// The first value that `sender` is not authorized for, or the problem with the headers.
pub async fn impersonated(
    sender: &User,
    headers: &HeaderMap,
    target: impl FnOnce() -> Target,
    authorizer: &Authorizer,
) -> Result<Option<Impersonated>, ApiError> {
    let Some(wanted) = RequestedIdentity::read(headers)? else { return Ok(None) };
    // Boxed, to keep the futures of other requests small.
    Box::pin(permitted(wanted, sender, target(), authorizer)).await.map(Some)
}

/// The user `wanted`, if `sender` may make the request for `target` as that user.
async fn permitted(
    wanted: RequestedIdentity,
    sender: &User,
    target: Target,
    authorizer: &Authorizer,
) -> Result<Impersonated, ApiError> {
    let mut refused = None;
    for constraint in wanted.constraints(sender) {
        let check = PermissionCheck { sender, authorizer, verb: constraint };
        let authorizing = async {
            check.request(&target).await?;
            check.identity(&wanted).await
        };
        match authorizing.await {
            Ok(()) => return Ok(wanted.granted(Some(constraint))),
            Err(rejection) => _ = refused.get_or_insert(rejection),
        }
    }
    match (PermissionCheck { sender, authorizer, verb: "impersonate" }).identity(&wanted).await {
        Ok(()) => Ok(wanted.granted(None)),
        Err(rejection) => Err(refused.unwrap_or(rejection)),
    }
}

/// The identity requested in the impersonation headers.
struct RequestedIdentity {
    name: String,
    uid: String,
    groups: Vec<String>,
    extra: Extra,
}

/// The kind of user that a name belongs to.
enum Identity<'a> {
    Node(&'a str),
    ServiceAccount { namespace: &'a str, name: &'a str },
    Other,
}

impl RequestedIdentity {
    /// Parses the impersonation headers; `None` if there are none.
    fn read(headers: &HeaderMap) -> Result<Option<Self>, ApiError> {
        let one = |name| headers.get(name).map_or(Ok(String::new()), text);
        let (name, uid) = (one(USER)?, one(UID)?);
        let groups = headers.get_all(GROUP).iter().map(text).collect::<Result<Vec<_>, _>>()?;
        let extra = extra(headers)?;
        if !name.is_empty() {
            return Ok(Some(Self { name, uid, groups, extra }));
        }
        if !uid.is_empty() || !groups.is_empty() || !extra.is_empty() {
            let what = "requested to impersonate without impersonating a user name";
            return Err(ApiError::BadRequest(what.into()));
        }
        Ok(None)
    }

    fn identity(&self) -> Identity<'_> {
        let node = self.name.strip_prefix("system:node:").filter(|name| names::is_dns1123_subdomain(name));
        match (node, account_of(&self.name)) {
            (Some(node), _) => Identity::Node(node),
            (_, Some((namespace, name))) => Identity::ServiceAccount { namespace, name },
            _ => Identity::Other,
        }
    }

    /// The constrained impersonation verbs to try, in order.
    fn constraints(&self, sender: &User) -> &'static [&'static str] {
        let has_name_only = self.uid.is_empty() && self.groups.is_empty() && self.extra.is_empty();
        match self.identity() {
            Identity::Other => &[USER_INFO],
            // Groups and the like of nodes and service accounts follow from their names, so none may be
            // given.
            _ if !has_name_only => &[],
            Identity::ServiceAccount { .. } => &[SERVICE_ACCOUNT],
            Identity::Node(node) if runs_on(sender, node) => &[ASSOCIATED_NODE, ARBITRARY_NODE],
            Identity::Node(_) => &[ARBITRARY_NODE],
        }
    }

    fn granted(&self, constraint: Option<&'static str>) -> Impersonated {
        let user = match self.identity() {
            Identity::Node(_) if constraint.is_some() => User::new(&self.name, vec![NODES.into()]),
            Identity::ServiceAccount { namespace, name } if self.groups.is_empty() => {
                User::service_account(namespace, name, &self.uid, self.extra.clone())
            }
            _ => {
                let mut groups = self.groups.clone();
                let is_unknown =
                    self.name == ANONYMOUS || groups.iter().any(|group| group == UNAUTHENTICATED);
                let everybody = if is_unknown { UNAUTHENTICATED } else { AUTHENTICATED };
                if !groups.iter().any(|group| group == everybody) {
                    groups.push(everybody.into());
                }
                let (name, uid) = (self.name.as_str().into(), self.uid.as_str().into());
                let extra = Arc::new(self.extra.clone());
                User { name, uid, groups: groups.into(), extra, is_own: false }
            }
        };
        Impersonated { user: Arc::new(user), constraint }
    }
}

/// Whether `sender` is the service account of a pod on `node`.
fn runs_on(sender: &User, node: &str) -> bool {
    account_of(&sender.name).is_some() && sender.extra.get(OWN_NODE).is_some_and(|nodes| *nodes == [node])
}

/// Checks the permissions that `sender` needs for one impersonation verb.
struct PermissionCheck<'a> {
    sender: &'a User,
    authorizer: &'a Authorizer,
    verb: &'static str,
}

impl PermissionCheck<'_> {
    /// Whether the verb is one of constrained impersonation.
    fn is_constrained(&self) -> bool {
        self.verb != "impersonate"
    }

    async fn may(&self, attributes: Attributes<'_>) -> Result<(), ApiError> {
        self.authorizer.authorize(self.sender, &Attributes { verb: self.verb, ..attributes }).await
    }

    /// Authorizes the request itself, with a verb such as `impersonate-on:user-info:get`.
    async fn request(&self, target: &Target) -> Result<(), ApiError> {
        let mode = self.verb.trim_start_matches("impersonate:");
        let verb = format!("impersonate-on:{mode}:{}", target.verb);
        self.authorizer.authorize(self.sender, &Attributes { verb: &verb, ..target.attributes() }).await
    }

    /// Authorizes each part of the identity `wanted`.
    async fn identity(&self, wanted: &RequestedIdentity) -> Result<(), ApiError> {
        let group = if self.is_constrained() { IDENTITIES } else { "" };
        let attributes = |resource| Attributes { group, version: "v1", resource, ..Attributes::default() };
        match wanted.identity() {
            // The name is `*`, so that one rule covers the pods of a DaemonSet on all nodes.
            Identity::Node(_) if self.verb == ASSOCIATED_NODE => {
                self.may(Attributes { name: "*", ..attributes("nodes") }).await?;
            }
            Identity::Node(name) if self.is_constrained() => {
                self.may(Attributes { name, ..attributes("nodes") }).await?;
            }
            Identity::ServiceAccount { namespace, name } => {
                self.may(Attributes { namespace, name, ..attributes("serviceaccounts") }).await?;
            }
            _ => self.may(Attributes { name: &wanted.name, ..attributes("users") }).await?,
        }
        if !wanted.uid.is_empty() {
            self.may(Attributes { group: IDENTITIES, name: &wanted.uid, ..attributes("uids") }).await?;
        }
        self.groups(&wanted.groups, attributes("groups")).await?;
        self.extra(&wanted.extra, Attributes { group: IDENTITIES, ..attributes("userextras") }).await
    }

    async fn groups(&self, names: &[String], attributes: Attributes<'_>) -> Result<(), ApiError> {
        if self.is_constrained() {
            if names.iter().any(String::is_empty) {
                return self.refuse(attributes, "impersonating the empty string group is not allowed");
            }
            if names.iter().any(|name| name == MASTERS) {
                let attributes = Attributes { name: MASTERS, ..attributes };
                return self.refuse(attributes, "impersonating the system:masters group is not allowed");
            }
            if names.len() >= MANY && self.may(Attributes { name: "*", ..attributes }).await.is_ok() {
                return Ok(());
            }
        }
        for name in names {
            self.may(Attributes { name, ..attributes }).await?;
        }
        Ok(())
    }

    async fn extra(&self, extra: &Extra, attributes: Attributes<'_>) -> Result<(), ApiError> {
        if self.is_constrained() {
            if let Err(problem) = check_extra(extra) {
                return self.refuse(attributes, &problem);
            }
            let has_many = extra.values().map(Vec::len).sum::<usize>() >= MANY;
            if has_many && self.may(Attributes { subresource: "*", name: "*", ..attributes }).await.is_ok() {
                return Ok(());
            }
        }
        for (subresource, names) in extra {
            for name in names {
                self.may(Attributes { subresource, name, ..attributes }).await?;
            }
        }
        Ok(())
    }

    fn refuse(&self, attributes: Attributes<'_>, why: &str) -> Result<(), ApiError> {
        Err(rejection(self.sender, &Attributes { verb: self.verb, ..attributes }, why))
    }
}

/// Refuses extra values that constrained impersonation does not allow: invalid or upper-case keys, and empty
/// values.
fn check_extra(extra: &Extra) -> Result<(), String> {
    for (key, texts) in extra {
        let mut errors = FieldErrors::default();
        domain_prefixed_path(key, &Path::new("extra").child("key"), &mut errors);
        if !errors.is_empty() {
            let problem = summary(&errors.0);
            return Err(format!("impersonating an invalid key in extra is not allowed: {problem}"));
        }
        if key.chars().any(char::is_uppercase) {
            return Err(format!("impersonating a non-lowercase key in extra is not allowed: {key:?}"));
        }
        if texts.iter().any(String::is_empty) {
            return Err("impersonating the empty string value in extra is not allowed".into());
        }
    }
    Ok(())
}

fn extra(headers: &HeaderMap) -> Result<Extra, ApiError> {
    let mut extra: Extra = BTreeMap::new();
    for (name, value) in headers {
        // Names of headers are always in lower case here.
        let Some(key) = name.as_str().strip_prefix(EXTRA) else { continue };
        let key = percent_decode_str(key).decode_utf8_lossy().into_owned();
        extra.entry(key).or_default().push(text(value)?);
    }
    Ok(extra)
}

/// Reads a header as UTF-8. Invalid UTF-8 is an error, since ignoring the header would skip impersonation.
fn text(value: &HeaderValue) -> Result<String, ApiError> {
    let text = std::str::from_utf8(value.as_bytes());
    text.map(str::to_owned).map_err(|_| ApiError::BadRequest("impersonation headers must be UTF-8".into()))
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use http::HeaderName;
    use k8s_openapi::api::rbac::v1::{ClusterRole, ClusterRoleBinding};
    use serde_json::json;

    use super::*;
    use naru_access::auth::rbac;

    fn act(
        sender: &User,
        authorizer: &Authorizer,
        headers: &[(&str, &str)],
    ) -> Result<Option<Impersonated>, String> {
        let mut map = HeaderMap::new();
        for (name, value) in headers {
            let name: HeaderName = name.parse().expect("a name");
            map.append(name, HeaderValue::from_bytes(value.as_bytes()).expect("a value"));
        }
        let request = http::Request::get("/api/v1/namespaces/shop/pods").body(()).expect("a request");
        let target = || Target::of(&request.into_parts().0, false);
        let response = impersonated(sender, &map, target, authorizer).now_or_never();
        response.expect("nobody outside is queried").map_err(|error| error.to_string())
    }

    fn root() -> User {
        User::new("root", vec![MASTERS.into()])
    }

    #[test]
    fn impersonation_headers_set_the_user() {
        let acted =
            |headers: &[(&str, &str)]| act(&root(), &Authorizer::of_defaults(), headers).expect("allowed");
        let user = |headers: &[(&str, &str)]| acted(headers).expect("somebody else").user;
        assert_eq!(acted(&[]), None);
        let jane = user(&[
            ("Impersonate-User", "jane"),
            ("Impersonate-Group", "devs"),
            ("Impersonate-Group", "ops"),
            ("Impersonate-Uid", "7"),
            ("Impersonate-Extra-shop.example%2Frole", "Cook"),
        ]);
        assert_eq!((&*jane.name, &*jane.uid), ("jane", "7"));
        assert_eq!(*jane.groups, ["devs", "ops", "system:authenticated"]);
        assert_eq!(jane.extra["shop.example/role"], ["Cook"]);
        let account = user(&[("Impersonate-User", "system:serviceaccount:shop:ci")]);
        assert_eq!(
            *account.groups,
            ["system:serviceaccounts", "system:serviceaccounts:shop", "system:authenticated"]
        );
        assert_eq!(*user(&[("Impersonate-User", "system:anonymous")]).groups, ["system:unauthenticated"]);
        assert_eq!(
            *user(&[("Impersonate-User", "system:node:amber")]).groups,
            ["system:nodes", "system:authenticated"]
        );
        // An impersonated user must never be ignored: the request would have the sender's own rights.
        assert_eq!(&*user(&[("Impersonate-User", "jörg")]).name, "jörg");
    }

    #[test]
    fn a_non_utf8_impersonation_header_is_refused() {
        let name = HeaderValue::from_bytes(b"j\xf6rg").expect("a value");
        let headers = HeaderMap::from_iter([(HeaderName::from_static(USER), name)]);
        let (root, authorizer) = (root(), Authorizer::of_defaults());
        let response = impersonated(&root, &headers, Target::default, &authorizer).now_or_never();
        let refused = response.expect("nobody outside is queried").expect_err("refused");
        assert_eq!(refused.to_string(), "impersonation headers must be UTF-8");
    }

    #[test]
    fn each_impersonated_value_must_be_authorized() {
        let joe = User::new("joe", vec![]);
        let refused =
            |headers: &[(&str, &str)]| act(&joe, &Authorizer::of_defaults(), headers).expect_err("refused");
        assert_eq!(
            refused(&[("Impersonate-User", "jane")]),
            r#"pods is forbidden: User "joe" cannot impersonate-on:user-info:list resource "pods" in API group "" in the namespace "shop""#
        );
        assert_eq!(
            refused(&[("Impersonate-User", "system:serviceaccount:shop:ci"), ("Impersonate-Group", "devs")]),
            r#"serviceaccounts "ci" is forbidden: User "joe" cannot impersonate resource "serviceaccounts" in API group "" in the namespace "shop""#
        );
        assert_eq!(
            refused(&[("Impersonate-Group", "system:masters")]),
            "requested to impersonate without impersonating a user name"
        );
    }

    /// The verb by which `sender` may impersonate the user with these headers.
    fn constraint(
        sender: &User,
        authorizer: &Authorizer,
        name: &str,
        more: &[(&str, &str)],
    ) -> Result<String, String> {
        let headers = [&[("Impersonate-User", name)], more].concat();
        let impersonated = act(sender, authorizer, &headers)?.expect("somebody else");
        Ok(impersonated.constraint.unwrap_or("impersonate").into())
    }

    #[tokio::test]
    async fn impersonation_can_be_authorized_for_single_verbs() {
        let client = crate::testing::client();
        let rule = |verb: &str, group: &str, resources: &[&str], names: &[&str]| json!({ "verbs": [verb], "apiGroups": [group], "resources": resources, "resourceNames": names });
        let roles = [
            (
                "bot",
                json!([
                    rule(USER_INFO, IDENTITIES, &["users"], &["jane"]),
                    rule(USER_INFO, IDENTITIES, &["groups"], &["devs"]),
                    rule(USER_INFO, IDENTITIES, &["userextras/shop.example/role", "userextras/scopes"], &[]),
                    rule("impersonate-on:user-info:list", "", &["pods"], &[]),
                ]),
            ),
            (
                "gatherer",
                json!([
                    rule(USER_INFO, IDENTITIES, &["users", "groups", "userextras/*"], &[]),
                    rule("impersonate-on:user-info:list", "", &["pods"], &[]),
                ]),
            ),
            (
                "deputy",
                json!([
                    rule(SERVICE_ACCOUNT, IDENTITIES, &["serviceaccounts"], &["ci"]),
                    rule("impersonate-on:serviceaccount:list", "", &["pods"], &[]),
                    rule("impersonate", "", &["users"], &["jane"]),
                ]),
            ),
            (
                "system:serviceaccount:kube-system:agent",
                json!([
                    rule(ASSOCIATED_NODE, IDENTITIES, &["nodes"], &[]),
                    rule("impersonate-on:associated-node:list", "", &["pods"], &[]),
                ]),
            ),
            (
                "system:serviceaccount:kube-system:doctor",
                json!([
                    rule(ARBITRARY_NODE, IDENTITIES, &["nodes"], &["amber"]),
                    rule("impersonate-on:arbitrary-node:list", "", &["pods"], &[]),
                ]),
            ),
        ];
        for (name, rules) in roles {
            let role = json!({ "metadata": { "name": name }, "rules": rules });
            client
                .create(&serde_json::from_value::<ClusterRole>(role).expect("a role"))
                .await
                .expect("created");
            let binding = json!({
                "metadata": { "name": name },
                "roleRef": { "apiGroup": rbac::GROUP, "kind": "ClusterRole", "name": name },
                "subjects": [{ "kind": "User", "name": name }],
            });
            let binding = serde_json::from_value::<ClusterRoleBinding>(binding).expect("a binding");
            client.create(&binding).await.expect("created");
        }
        let authorizer = Authorizer::new(client.store().clone());
        authorizer.rbac.refresh(&client.store().snapshot());

        let act_as =
            |sender: &User, name: &str, more: &[(&str, &str)]| constraint(sender, &authorizer, name, more);
        let bot = User::new("bot", vec![]);
        assert_eq!(act_as(&bot, "jane", &[]).as_deref(), Ok(USER_INFO));
        assert_eq!(act_as(&bot, "jane", &[("Impersonate-Group", "devs")]).as_deref(), Ok(USER_INFO));
        assert_eq!(
            act_as(&bot, "jane", &[("Impersonate-Extra-shop.example%2Frole", "x")]).as_deref(),
            Ok(USER_INFO)
        );
        for (name, more, problem) in [
            ("joe", ("Impersonate-Group", "devs"), r#"users.authentication.k8s.io "joe" is forbidden"#),
            ("jane", ("Impersonate-Group", "ops"), r#"groups.authentication.k8s.io "ops" is forbidden"#),
            ("jane", ("Impersonate-Group", ""), "impersonating the empty string group is not allowed"),
            ("jane", ("Impersonate-Group", MASTERS), "impersonating the system:masters group is not allowed"),
            (
                "jane",
                ("Impersonate-Extra-scopes", "x"),
                "impersonating an invalid key in extra is not allowed",
            ),
            ("jane", ("Impersonate-Uid", "7"), r#"uids.authentication.k8s.io "7" is forbidden"#),
        ] {
            let refused = act_as(&bot, name, &[more]).expect_err("refused");
            assert!(refused.contains(problem), "{refused}");
        }
        let gatherer = User::new("gatherer", vec![]);
        let groups = ["a", "b", "c", "d"].map(|group| ("Impersonate-Group", group));
        assert_eq!(act_as(&gatherer, "joe", &groups).as_deref(), Ok(USER_INFO));
        assert!(act_as(&gatherer, "system:serviceaccount:shop:ci", &[]).is_err(), "no user like others");

        let deputy = User::new("deputy", vec![]);
        assert_eq!(act_as(&deputy, "system:serviceaccount:shop:ci", &[]).as_deref(), Ok(SERVICE_ACCOUNT));
        assert!(act_as(&deputy, "system:serviceaccount:shop:ci", &[("Impersonate-Group", "devs")]).is_err());
        assert_eq!(act_as(&deputy, "jane", &[]).as_deref(), Ok("impersonate"), "the old rules hold, too");

        let on_amber = |name: &str| {
            let extra = Extra::from([(OWN_NODE.to_owned(), vec!["amber".to_owned()])]);
            User::service_account("kube-system", name, "", extra)
        };
        assert_eq!(act_as(&on_amber("agent"), "system:node:amber", &[]).as_deref(), Ok(ASSOCIATED_NODE));
        assert!(act_as(&on_amber("agent"), "system:node:coral", &[]).is_err(), "not where it runs");
        assert_eq!(act_as(&on_amber("doctor"), "system:node:amber", &[]).as_deref(), Ok(ARBITRARY_NODE));
    }
}
