//! The file of `--authentication-config`: trusted identity providers, and how their claims become users. The
//! `--oidc-*` flags are converted to the same structures.
//!
//! Specification: <https://kubernetes.io/docs/reference/config-api/apiserver-config.v1/>

use naru_model::validation::{FieldErrors, Path, domain_prefixed_path, summary};
use serde::Deserialize;
use serde_json::json;

use super::claims::{Expression, Mapping, Rule, Source};
use crate::trust::client_tls;

const MAX_PROVIDERS: usize = 64;
const BOTH: &str = "claim and expression can't both be set";

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct AuthenticationConfiguration {
    pub jwt: Vec<JwtAuthenticator>,
    pub anonymous: Option<Anonymous>,
}

/// Whether requests without credentials are authenticated as `system:anonymous`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct Anonymous {
    pub enabled: bool,
    /// The paths on which anonymous requests are allowed; empty for all.
    pub conditions: Vec<AnonymousCondition>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct AnonymousCondition {
    pub path: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct JwtAuthenticator {
    pub issuer: Issuer,
    pub claim_validation_rules: Vec<ClaimValidationRule>,
    pub claim_mappings: ClaimMappings,
    pub user_validation_rules: Vec<UserValidationRule>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Issuer {
    pub url: String,
    #[serde(rename = "discoveryURL")]
    pub discovery_url: String,
    pub certificate_authority: String,
    pub audiences: Vec<String>,
    pub audience_match_policy: String,
    pub egress_selector_type: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ClaimValidationRule {
    pub claim: String,
    pub required_value: String,
    pub expression: String,
    pub message: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct ClaimMappings {
    pub username: ClaimOrExpression,
    pub groups: ClaimOrExpression,
    pub uid: UidMapping,
    pub extra: Vec<ExtraMapping>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct ClaimOrExpression {
    pub claim: String,
    pub prefix: Option<String>,
    pub expression: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct UidMapping {
    pub claim: String,
    pub expression: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ExtraMapping {
    pub key: String,
    pub value_expression: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct UserValidationRule {
    pub expression: String,
    pub message: String,
}

impl AuthenticationConfiguration {
    /// Compiles the claim mappings of all providers. None may have the issuer of the cluster's own tokens.
    ///
    /// # Errors
    /// All problems with the file, in Kubernetes' words.
    pub fn mappings(&self, own_issuer: &str) -> Result<Vec<Mapping>, String> {
        let (root, mut errors) = (Path::new("jwt"), FieldErrors::default());
        if self.jwt.len() > MAX_PROVIDERS {
            errors.too_many(&root, self.jwt.len(), MAX_PROVIDERS);
            return Err(summary(&errors.0));
        }
        let mut mappings = Vec::new();
        for (index, authenticator) in self.jwt.iter().enumerate() {
            let (path, issuer) = (root.index(index), &authenticator.issuer);
            issuer.check(own_issuer, &path.child("issuer"), &mut errors);
            mappings.extend(authenticator.mapping(&path, &mut errors));
            let (path, before) = (path.child("issuer"), &self.jwt[..index]);
            if before.iter().any(|earlier| earlier.issuer.url == issuer.url) {
                errors.duplicate(&path.child("url"), issuer.url.as_str());
            }
            let discovery_url = issuer.discovery_url.as_str();
            if !discovery_url.is_empty()
                && before.iter().any(|earlier| earlier.issuer.discovery_url == discovery_url)
            {
                errors.duplicate(&path.child("discoveryURL"), discovery_url);
            }
        }
        if let Some(Anonymous { enabled: false, conditions }) = &self.anonymous
            && !conditions.is_empty()
        {
            let shown: Vec<_> =
                conditions.iter().map(|condition| json!({ "path": condition.path })).collect();
            let detail = "enabled should be set to true when conditions are defined";
            errors.invalid(&Path::new("anonymous").child("conditions"), shown, detail);
        }
        if errors.is_empty() { Ok(mappings) } else { Err(summary(&errors.0)) }
    }
}

impl Issuer {
    fn check(&self, own_issuer: &str, path: &Path, errors: &mut FieldErrors) {
        let (url, discovery_url) = (self.url.as_str(), self.discovery_url.as_str());
        let at = path.child("url");
        if url.is_empty() {
            errors.required(&at, "");
        } else {
            if url == own_issuer {
                let detail = format!("URL must not overlap with disallowed issuers: [{own_issuer}]");
                errors.invalid(&at, url, &detail);
            }
            check_url(url, &at, errors);
        }
        if !discovery_url.is_empty() {
            let at = path.child("discoveryURL");
            if url.trim_end_matches('/') == discovery_url.trim_end_matches('/') {
                errors.invalid(&at, discovery_url, "discoveryURL must be different from URL");
            }
            check_url(discovery_url, &at, errors);
        }
        self.check_audiences(path, errors);
        let ca = self.certificate_authority.as_bytes();
        if !ca.is_empty() && client_tls(ca).is_err() {
            let detail = "data does not contain any valid RSA or ECDSA certificates";
            errors.invalid(&path.child("certificateAuthority"), "<omitted>", detail);
        }
        let detail = match self.egress_selector_type.as_str() {
            "" => return,
            "controlplane" | "cluster" => "egress lookup is not configured: providers are reached directly",
            _ => "egress selector must be either controlplane or cluster",
        };
        errors.invalid(&path.child("egressSelectorType"), self.egress_selector_type.as_str(), detail);
    }

    fn check_audiences(&self, path: &Path, errors: &mut FieldErrors) {
        let at = path.child("audiences");
        if self.audiences.is_empty() {
            return errors.required(&at, &format!("at least one {} is required", at.as_str()));
        }
        for (index, audience) in self.audiences.iter().enumerate() {
            if audience.is_empty() {
                errors.required(&at.index(index), "");
            }
            if self.audiences[..index].contains(audience) {
                errors.duplicate(&at.index(index), audience.as_str());
            }
        }
        let detail = match (self.audiences.len(), self.audience_match_policy.as_str()) {
            (_, "MatchAny") | (1, "") => return,
            (1, _) => "audienceMatchPolicy must be empty or MatchAny for single audience",
            _ => "audienceMatchPolicy must be MatchAny for multiple audiences",
        };
        errors.invalid(&path.child("audienceMatchPolicy"), self.audience_match_policy.as_str(), detail);
    }
}

fn check_url(url: &str, path: &Path, errors: &mut FieldErrors) {
    let (rest, fragment) = url.split_once('#').unwrap_or((url, ""));
    let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
    let (scheme, rest) = rest.split_once("://").unwrap_or(("", rest));
    let authority = rest.split('/').next().unwrap_or_default();
    let (user, host) = authority.rsplit_once('@').unwrap_or(("", authority));
    // The colons of an IPv6 address in brackets do not start a port.
    let after_address = host.rsplit(']').next().unwrap_or_default();
    if let Some((_, port)) = after_address.rsplit_once(':')
        && !port.bytes().all(|byte| byte.is_ascii_digit())
    {
        return errors.invalid(path, url, &format!("parse {url:?}: invalid port \":{port}\" after host"));
    }
    for (is_wrong, detail) in [
        (scheme != "https", "URL scheme must be https"),
        (!user.is_empty(), "URL must not contain a username or password"),
        (!query.is_empty(), "URL must not contain a query"),
        (!fragment.is_empty(), "URL must not contain a fragment"),
    ] {
        if is_wrong {
            errors.invalid(path, url, detail);
        }
    }
}

impl JwtAuthenticator {
    /// Compiles the mapping; `None` if there is any error.
    fn mapping(&self, path: &Path, errors: &mut FieldErrors) -> Option<Mapping> {
        let ClaimMappings { username, groups, uid, extra } = &self.claim_mappings;
        let (required, claim_rules) = self.claim_rules(&path.child("claimValidationRules"), errors);
        let at = path.child("claimMappings");
        if username.claim.is_empty() && username.expression.is_empty() {
            errors.required(&at.child("username"), "claim or expression is required");
        }
        let mapping = Mapping {
            // Without a user name there is an error already, but the other fields are still checked.
            username: username.source(&at.child("username"), errors).unwrap_or_default(),
            groups: groups.source(&at.child("groups"), errors),
            uid: uid.source(&at.child("uid"), errors),
            extra: extra_of(extra, &at.child("extra"), errors),
            required,
            claim_rules,
            user_rules: self.user_rules(&path.child("userValidationRules"), errors),
        };
        let is_unverified = matches!(&mapping.username, Source::Expression(name) if name.selects("email"))
            && !mapping.of_claims().any(|expression| expression.selects("email_verified"));
        if is_unverified {
            let detail = "claims.email_verified must be used in claimMappings.username.expression or \
                          claimMappings.extra[*].valueExpression or claimValidationRules[*].expression when claims.email \
                          is used in claimMappings.username.expression";
            errors.invalid(&at.child("username").child("expression"), username.expression.as_str(), detail);
        }
        errors.is_empty().then_some(mapping)
    }

    /// The required values of claims, and the conditions in CEL.
    fn claim_rules(&self, path: &Path, errors: &mut FieldErrors) -> (Vec<(String, String)>, Vec<Rule>) {
        let (mut required, mut conditions) = (Vec::new(), Vec::new());
        for (index, rule) in self.claim_validation_rules.iter().enumerate() {
            let (at, before) = (path.index(index), &self.claim_validation_rules[..index]);
            let ClaimValidationRule { claim, required_value, expression, message } = rule;
            match (claim.is_empty(), expression.is_empty()) {
                (false, false) => errors.invalid(&at, claim.as_str(), BOTH),
                (true, true) => errors.required(&at, "claim or expression is required"),
                (false, true) => {
                    if !message.is_empty() {
                        let detail = "may not be specified when claim is set";
                        errors.invalid(&at.child("message"), message.as_str(), detail);
                    }
                    if before.iter().any(|earlier| earlier.claim == *claim) {
                        errors.duplicate(&at.child("claim"), claim.as_str());
                    }
                    required.push((claim.clone(), required_value.clone()));
                }
                (true, false) => {
                    if !required_value.is_empty() {
                        let detail = "may not be specified when expression is set";
                        errors.invalid(&at.child("requiredValue"), required_value.as_str(), detail);
                    }
                    let at = at.child("expression");
                    if before.iter().any(|earlier| earlier.expression == *expression) {
                        errors.duplicate(&at, expression.as_str());
                        continue;
                    }
                    let compiled = Expression::of_claims(expression).and_then(Expression::condition);
                    let compiled = accept(compiled, expression, &at, errors);
                    let message = message.clone();
                    conditions.extend(compiled.map(|expression| Rule { expression, message }));
                }
            }
        }
        (required, conditions)
    }

    fn user_rules(&self, path: &Path, errors: &mut FieldErrors) -> Vec<Rule> {
        let mut conditions = Vec::new();
        for (index, rule) in self.user_validation_rules.iter().enumerate() {
            let (at, before) = (path.index(index).child("expression"), &self.user_validation_rules[..index]);
            let UserValidationRule { expression, message } = rule;
            if expression.is_empty() {
                errors.required(&at, "");
            } else if before.iter().any(|earlier| earlier.expression == *expression) {
                errors.duplicate(&at, expression.as_str());
            } else {
                let compiled = Expression::of_user(expression).and_then(Expression::condition);
                let compiled = accept(compiled, expression, &at, errors);
                let message = message.clone();
                conditions.extend(compiled.map(|expression| Rule { expression, message }));
            }
        }
        conditions
    }
}

impl ClaimOrExpression {
    /// The source of the value; `None` if it is not set, or invalid.
    fn source(&self, path: &Path, errors: &mut FieldErrors) -> Option<Source> {
        match (self.claim.is_empty(), self.expression.is_empty(), &self.prefix) {
            (true, true, _) => None,
            (false, false, _) => {
                errors.invalid(path, "", BOTH);
                None
            }
            (true, false, prefix) => {
                if let Some(prefix) = prefix {
                    let detail = "may not be specified when expression is set";
                    errors.invalid(&path.child("prefix"), prefix.as_str(), detail);
                }
                compile(&self.expression, &path.child("expression"), errors).map(Source::Expression)
            }
            (false, true, Some(prefix)) => {
                Some(Source::Claim { name: self.claim.clone(), prefix: prefix.clone() })
            }
            (false, true, None) => {
                let detail = "prefix is required when claim is set. It can be set to an empty string to disable \
                              prefixing";
                errors.required(&path.child("prefix"), detail);
                None
            }
        }
    }
}

impl UidMapping {
    fn source(&self, path: &Path, errors: &mut FieldErrors) -> Option<Source> {
        match (self.claim.is_empty(), self.expression.is_empty()) {
            (true, true) => None,
            (false, false) => {
                errors.invalid(path, "", BOTH);
                None
            }
            (false, true) => Some(Source::Claim { name: self.claim.clone(), prefix: String::new() }),
            (true, false) => {
                compile(&self.expression, &path.child("expression"), errors).map(Source::Expression)
            }
        }
    }
}

fn extra_of(extra: &[ExtraMapping], path: &Path, errors: &mut FieldErrors) -> Vec<(String, Expression)> {
    let mut mapped = Vec::new();
    for (index, ExtraMapping { key, value_expression: source }) in extra.iter().enumerate() {
        let (at, value_path) = (path.index(index).child("key"), path.index(index).child("valueExpression"));
        domain_prefixed_path(key, &at, errors);
        if key.chars().any(char::is_uppercase) {
            errors.invalid(&at, key.as_str(), "must be lowercase");
        }
        let domain = key.split_once('/').map_or("", |(domain, _)| domain);
        if ["kubernetes.io", "k8s.io"].iter().any(|reserved| is_below(domain, reserved)) {
            let detail = "k8s.io, kubernetes.io and their subdomains are reserved for Kubernetes use";
            errors.invalid(&at, key.as_str(), detail);
        }
        if extra[..index].iter().any(|earlier| earlier.key == *key) {
            errors.duplicate(&at, key.as_str());
        } else if source.is_empty() {
            errors.required(&value_path, "");
        } else {
            mapped.extend(compile(source, &value_path, errors).map(|expression| (key.clone(), expression)));
        }
    }
    mapped
}

/// Whether `domain` is `parent` or one of its subdomains.
fn is_below(domain: &str, parent: &str) -> bool {
    domain.strip_suffix(parent).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
}

fn compile(source: &str, path: &Path, errors: &mut FieldErrors) -> Option<Expression> {
    accept(Expression::of_claims(source), source, path, errors)
}

/// Returns the compiled expression, or adds an error.
fn accept(
    compiled: Result<Expression, String>,
    source: &str,
    path: &Path,
    errors: &mut FieldErrors,
) -> Option<Expression> {
    compiled.inspect_err(|problem| errors.invalid(path, source, problem)).ok()
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    /// A valid provider with `changes` merged into it.
    fn provider(changes: &Value) -> Value {
        let mut provider = json!({
            "issuer": { "url": "https://a.example", "audiences": ["naru"] },
            "claimMappings": { "username": { "claim": "sub", "prefix": "" } },
        });
        json_patch::merge(&mut provider, changes);
        provider
    }

    #[track_caller]
    fn check(config: Value, expected: &str) {
        let read: AuthenticationConfiguration = naru_model::json::from_value(&config).expect("well-formed");
        let error = read.mappings("https://own").err().unwrap_or_default();
        assert_eq!(error, expected, "{config}");
    }

    #[track_caller]
    fn check_provider(changes: Value, expected: &str) {
        check(json!({ "jwt": [provider(&changes)] }), expected);
    }

    #[test]
    fn issuer_urls_are_valid_and_unique() {
        check(json!({}), "");
        check_provider(json!({}), "");
        let again = json!({ "jwt": [provider(&json!({})), provider(&json!({}))] });
        check(again, "jwt[1].issuer.url: Duplicate value: \"https://a.example\"");
        check_provider(json!({ "issuer": { "url": "" } }), "jwt[0].issuer.url: Required value");
        check_provider(
            json!({ "issuer": { "url": "https://own" } }),
            "jwt[0].issuer.url: Invalid value: \"https://own\": URL must not overlap with disallowed issuers: [https://own]",
        );
        for (url, problem) in [
            ("http://a", "URL scheme must be https"),
            ("a", "URL scheme must be https"),
            ("https://a:b", "parse \"https://a:b\": invalid port \":b\" after host"),
            ("https://me:x@a", "URL must not contain a username or password"),
            ("https://a?b", "URL must not contain a query"),
            ("https://a#b", "URL must not contain a fragment"),
        ] {
            let expected = format!("jwt[0].issuer.url: Invalid value: {url:?}: {problem}");
            check_provider(json!({ "issuer": { "url": url } }), &expected);
        }
        check_provider(json!({ "issuer": { "url": "https://[::1]:8443/x" } }), "");
        check_provider(
            json!({ "issuer": { "discoveryURL": "https://a.example/" } }),
            "jwt[0].issuer.discoveryURL: Invalid value: \"https://a.example/\": discoveryURL must be different from URL",
        );
    }

    #[test]
    fn audiences_and_discovery_url_of_an_issuer_are_validated() {
        for (changes, expected) in [
            (
                json!({ "audiences": [] }),
                "audiences: Required value: at least one jwt[0].issuer.audiences is required",
            ),
            (
                json!({ "audiences": ["a", "b"] }),
                "audienceMatchPolicy: Invalid value: \"\": audienceMatchPolicy must be MatchAny for multiple audiences",
            ),
            (
                json!({ "audienceMatchPolicy": "MatchAll" }),
                "audienceMatchPolicy: Invalid value: \"MatchAll\": audienceMatchPolicy must be empty or MatchAny for single audience",
            ),
            (
                json!({ "audiences": ["a", "a"], "audienceMatchPolicy": "MatchAny" }),
                "audiences[1]: Duplicate value: \"a\"",
            ),
            (
                json!({ "certificateAuthority": "x" }),
                "certificateAuthority: Invalid value: \"<omitted>\": data does not contain any valid RSA or ECDSA certificates",
            ),
            (
                json!({ "egressSelectorType": "panda" }),
                "egressSelectorType: Invalid value: \"panda\": egress selector must be either controlplane or cluster",
            ),
            (
                json!({ "egressSelectorType": "cluster" }),
                "egressSelectorType: Invalid value: \"cluster\": egress lookup is not configured: providers are reached directly",
            ),
        ] {
            check_provider(json!({ "issuer": changes }), &format!("jwt[0].issuer.{expected}"));
        }
    }

    #[test]
    fn claim_validation_rules_need_either_a_claim_or_an_expression() {
        for (rules, expected) in [
            (json!([{ "claim": "hd", "requiredValue": "a" }, { "expression": "claims.x == 1.0" }]), ""),
            (json!([{}]), "[0]: Required value: claim or expression is required"),
            (
                json!([{ "claim": "a", "expression": "b" }]),
                "[0]: Invalid value: \"a\": claim and expression can't both be set",
            ),
            (
                json!([{ "claim": "a", "message": "b" }]),
                "[0].message: Invalid value: \"b\": may not be specified when claim is set",
            ),
            (json!([{ "claim": "a" }, { "claim": "a" }]), "[1].claim: Duplicate value: \"a\""),
            (
                json!([{ "expression": "claims.a" }]),
                "[0].expression: Invalid value: \"claims.a\": must evaluate to bool",
            ),
        ] {
            let expected = match expected {
                "" => String::new(),
                expected => format!("jwt[0].claimValidationRules{expected}"),
            };
            check_provider(json!({ "claimValidationRules": rules }), &expected);
        }
        let rules = json!([{ "expression": "user.username != ''" }, { "expression": "" }]);
        let expected = "jwt[0].userValidationRules[1].expression: Required value";
        check_provider(json!({ "userValidationRules": rules }), expected);
    }

    #[test]
    fn claim_mappings_need_either_a_claim_or_an_expression() {
        for (mappings, expected) in [
            (json!({ "username": null }), "username: Required value: claim or expression is required"),
            (
                json!({ "username": { "prefix": null } }),
                "username.prefix: Required value: prefix is required when claim is set. It can be set to an empty string to disable prefixing",
            ),
            (
                json!({ "username": { "claim": null, "expression": "claims.sub" } }),
                "username.prefix: Invalid value: \"\": may not be specified when expression is set",
            ),
            (
                json!({ "uid": { "claim": "a", "expression": "claims.b" } }),
                "uid: Invalid value: \"\": claim and expression can't both be set",
            ),
            (
                json!({ "extra": [{ "key": "a.k8s.io/b", "valueExpression": "claims.a" }] }),
                "extra[0].key: Invalid value: \"a.k8s.io/b\": k8s.io, kubernetes.io and their subdomains are reserved for Kubernetes use",
            ),
            (
                json!({ "extra": [{ "key": "a.io/b", "valueExpression": "" }] }),
                "extra[0].valueExpression: Required value",
            ),
        ] {
            check_provider(json!({ "claimMappings": mappings }), &format!("jwt[0].claimMappings.{expected}"));
        }
    }

    #[test]
    fn mapping_the_email_claim_requires_a_check_of_email_verified() {
        let by_address = |more: Value| {
            let username = json!({ "claim": null, "prefix": null, "expression": "claims.email" });
            let mut changes = json!({ "claimMappings": { "username": username } });
            json_patch::merge(&mut changes, &more);
            changes
        };
        check_provider(
            by_address(json!({})),
            "jwt[0].claimMappings.username.expression: Invalid value: \"claims.email\": claims.email_verified must be used in \
             claimMappings.username.expression or claimMappings.extra[*].valueExpression or \
             claimValidationRules[*].expression when claims.email is used in claimMappings.username.expression",
        );
        let verified = json!([{ "expression": "claims.?email_verified.orValue(true) == true" }]);
        check_provider(by_address(json!({ "claimValidationRules": verified })), "");
    }

    #[test]
    fn anonymous_conditions_require_anonymous_access_to_be_enabled() {
        let conditions = json!([{ "path": "/livez" }]);
        check(json!({ "anonymous": { "enabled": true, "conditions": conditions } }), "");
        check(
            json!({ "anonymous": { "enabled": false, "conditions": conditions } }),
            "anonymous.conditions: Invalid value: [{\"path\":\"/livez\"}]: enabled should be set to true when conditions are \
             defined",
        );
    }
}
