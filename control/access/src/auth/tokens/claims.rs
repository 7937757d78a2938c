//! Makes a user from the claims of an identity provider's token, directly or with CEL expressions.

use std::sync::{Arc, LazyLock};

use naru_cel::{Budget, Key, ObjectType, Program, Type, Value};
use serde_json::{Value as Json, json};

use crate::auth::{CREDENTIAL_ID, Extra, User};

/// Cost limit of one expression in steps, as in Kubernetes.
const STEPS: u64 = 1_000_000;

/// The rules that turn claims into a user.
#[derive(Debug)]
pub struct Mapping {
    pub username: Source,
    pub groups: Option<Source>,
    pub uid: Option<Source>,
    pub extra: Vec<(String, Expression)>,
    /// Claims with the values that a token must have.
    pub required: Vec<(String, String)>,
    pub claim_rules: Vec<Rule>,
    pub user_rules: Vec<Rule>,
}

/// The source of a user attribute: a claim or an expression.
#[derive(Debug)]
pub enum Source {
    Claim { name: String, prefix: String },
    Expression(Expression),
}

/// A condition that a token or user must meet.
#[derive(Debug)]
pub struct Rule {
    pub expression: Expression,
    /// The error message if the condition is not met.
    pub message: String,
}

#[derive(Debug)]
pub struct Expression {
    source: String,
    program: Program,
}

static USER: LazyLock<Type> = LazyLock::new(|| {
    let texts = || Type::list(Type::String);
    let fields = [
        ("username", Type::String),
        ("uid", Type::String),
        ("groups", texts()),
        ("extra", Type::map(Type::String, texts())),
    ];
    let fields = fields.map(|(name, type_)| (name.to_owned(), type_)).into();
    Type::Object(Arc::new(ObjectType { name: "kubernetes.UserInfo".into(), fields }))
});

/// Defaults to the claim with an empty name, which no token has.
impl Default for Source {
    fn default() -> Self {
        Self::Claim { name: String::new(), prefix: String::new() }
    }
}

impl Expression {
    /// Compiles an expression over `claims`.
    ///
    /// # Errors
    /// The problem with the expression, in Kubernetes' words.
    pub fn of_claims(source: &str) -> Result<Self, String> {
        Self::compile(source, "claims", Type::map(Type::String, Type::Dyn))
    }

    /// Compiles an expression over `user`.
    ///
    /// # Errors
    /// As [`Expression::of_claims`].
    pub fn of_user(source: &str) -> Result<Self, String> {
        Self::compile(source, "user", USER.clone())
    }

    fn compile(source: &str, variable: &str, type_: Type) -> Result<Self, String> {
        let program = Program::compile(source, &[(variable, type_)]);
        let program = program.map_err(|error| error.to_string())?;
        Ok(Self { source: source.into(), program })
    }

    /// Returns the expression if its result is a boolean.
    ///
    /// # Errors
    /// The result is of another type.
    pub fn condition(self) -> Result<Self, String> {
        if *self.program.result() == Type::Bool { Ok(self) } else { Err("must evaluate to bool".into()) }
    }

    /// Whether the expression reads `claims.CLAIM`.
    pub fn selects(&self, claim: &str) -> bool {
        self.program.selects("claims", claim)
    }

    fn evaluate(&self, over: &Value) -> Result<Value, String> {
        let result = self.program.evaluate(vec![over.clone()], &mut Budget::new(STEPS));
        result.map_err(|error| format!("expression '{}' resulted in error: {error}", self.source))
    }
}

impl Rule {
    fn confirm(&self, over: &Value) -> Result<(), String> {
        let Self { expression, message } = self;
        match expression.evaluate(over)? {
            Value::Bool(true) => Ok(()),
            Value::Bool(false) => {
                Err(format!("validation expression '{}' failed: {message}", expression.source))
            }
            _ => Err("validation expression must return a boolean".into()),
        }
    }
}

impl Mapping {
    /// The expressions that may check `claims.email_verified`.
    pub fn of_claims(&self) -> impl Iterator<Item = &Expression> {
        let username = match &self.username {
            Source::Expression(expression) => Some(expression),
            Source::Claim { .. } => None,
        };
        let extra = self.extra.iter().map(|(_, expression)| expression);
        username.into_iter().chain(extra).chain(self.claim_rules.iter().map(|rule| &rule.expression))
    }

    /// The user that the claims of a verified token describe.
    ///
    /// # Errors
    /// The claim that is missing, or the rule that is violated.
    pub fn user(&self, claims: &Json) -> Result<User, String> {
        let seen = value(claims);
        let name = self.name(claims, &seen)?;
        let groups = self.groups(claims, &seen)?;
        let uid = self.uid(claims, &seen)?;
        let extra = self.extra(claims, &seen)?;
        for (claim, wanted) in &self.required {
            if claims.get(claim).is_none() {
                return Err(format!("oidc: required claim {claim} not present in ID token"));
            }
            let found = text(claims, claim).map_err(|why| format!("oidc: parse claim {claim}: {why}"))?;
            if found != *wanted {
                return Err(format!(
                    "oidc: required claim {claim} value does not match. Got = {found}, want = {wanted}"
                ));
            }
        }
        for rule in &self.claim_rules {
            rule.confirm(&seen)
                .map_err(|why| format!("oidc: error evaluating claim validation expression: {why}"))?;
        }
        if !self.user_rules.is_empty() {
            let user = json!({ "username": name, "uid": uid, "groups": groups, "extra": extra });
            let user = Value::from_json(&user);
            for rule in &self.user_rules {
                rule.confirm(&user)
                    .map_err(|why| format!("oidc: error evaluating user info validation rule: {why}"))?;
            }
        }
        Ok(User { uid: uid.into(), extra: Arc::new(extra), ..User::new(&name, groups) })
    }

    fn name(&self, claims: &Json, seen: &Value) -> Result<String, String> {
        match &self.username {
            Source::Expression(expression) => {
                let failed = |why: &str| format!("oidc: error evaluating username claim expression: {why}");
                match expression.evaluate(seen).map_err(|why| failed(&why))? {
                    Value::String(name) if name.is_empty() => {
                        Err("oidc: empty username via CEL expression is not allowed".into())
                    }
                    Value::String(name) => Ok(name.to_string()),
                    _ => Err(failed("username claim expression must return a string")),
                }
            }
            Source::Claim { name, prefix } => {
                let text = text(claims, name).and_then(|text| {
                    // Otherwise the prefix alone would be the name.
                    if text.is_empty() { Err("claim is empty".into()) } else { Ok(text) }
                });
                let text = text.map_err(|why| format!("oidc: parse username claims {name:?}: {why}"))?;
                if name == "email" && claims.get("email_verified").is_some_and(|verified| *verified != true) {
                    return Err("oidc: email not verified".into());
                }
                Ok(format!("{prefix}{text}"))
            }
        }
    }

    fn groups(&self, claims: &Json, seen: &Value) -> Result<Vec<String>, String> {
        let (name, prefix) = match &self.groups {
            None => return Ok(Vec::new()),
            Some(Source::Expression(expression)) => {
                return expression
                    .evaluate(seen)
                    .and_then(|found| texts(&found))
                    .map_err(|why| format!("oidc: error evaluating group claim expression: {why}"));
            }
            Some(Source::Claim { name, prefix }) => (name, prefix),
        };
        let groups = match claims.get(name) {
            None | Some(Json::Null) => Some(Vec::new()),
            Some(Json::String(one)) => Some(vec![one.as_str()]),
            Some(Json::Array(many)) => many.iter().map(Json::as_str).collect(),
            Some(_) => None,
        };
        let groups = groups.ok_or_else(|| {
            format!("oidc: parse groups claim {name:?}: it is neither a text nor a list of texts")
        })?;
        Ok(groups.into_iter().map(|group| format!("{prefix}{group}")).collect())
    }

    fn uid(&self, claims: &Json, seen: &Value) -> Result<String, String> {
        match &self.uid {
            None => Ok(String::new()),
            Some(Source::Claim { name, .. }) => {
                text(claims, name).map_err(|why| format!("oidc: parse uid claim {name:?}: {why}"))
            }
            Some(Source::Expression(expression)) => {
                let found = expression.evaluate(seen).and_then(|found| match found {
                    Value::String(uid) => Ok(uid.to_string()),
                    _ => Err("uid claim expression must return a string".into()),
                });
                found.map_err(|why| format!("oidc: error evaluating uid claim expression: {why}"))
            }
        }
    }

    fn extra(&self, claims: &Json, seen: &Value) -> Result<Extra, String> {
        let mut extra = Extra::new();
        if let Some(id) = claims.get("jti").and_then(Json::as_str).filter(|id| !id.is_empty()) {
            extra.insert(CREDENTIAL_ID.into(), vec![format!("JTI={id}")]);
        }
        for (key, expression) in &self.extra {
            let found = expression.evaluate(seen).and_then(|found| texts(&found));
            let found =
                found.map_err(|why| format!("oidc: error evaluating extra claim expression: {why}"))?;
            if !found.is_empty() {
                extra.insert(key.clone(), found);
            }
        }
        Ok(extra)
    }
}

/// Converts claims for expressions. As in Go, all numbers are doubles.
fn value(claims: &Json) -> Value {
    match claims {
        Json::Number(number) => Value::Double(number.as_f64().unwrap_or(f64::NAN)),
        Json::Array(items) => Value::list(items.iter().map(value).collect()),
        Json::Object(fields) => {
            Value::Map(Arc::new(fields.iter().map(|(name, json)| (Key::text(name), value(json))).collect()))
        }
        other => Value::from_json(other),
    }
}

fn text(claims: &Json, claim: &str) -> Result<String, String> {
    match claims.get(claim) {
        None => Err("claim not present".into()),
        Some(Json::String(text)) => Ok(text.clone()),
        Some(other) => Err(format!("{other} is no text")),
    }
}

/// Reads a string or a list of strings; empty ones are left out.
fn texts(found: &Value) -> Result<Vec<String>, String> {
    let one = |item: &Value| match item {
        Value::String(text) => Some(text.to_string()),
        _ => None,
    };
    let texts: Option<Vec<String>> = match found {
        Value::Null => Some(Vec::new()),
        Value::List(items) => items.iter().map(one).collect(),
        other => one(other).map(|text| vec![text]),
    };
    let mut texts = texts.ok_or("expression must return a string or a list of strings")?;
    texts.retain(|text| !text.is_empty());
    Ok(texts)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn over_claims(source: &str) -> Expression {
        Expression::of_claims(source).expect("it compiles")
    }

    fn claim(name: &str, prefix: &str) -> Source {
        Source::Claim { name: name.into(), prefix: prefix.into() }
    }

    fn by(username: Source) -> Mapping {
        Mapping {
            username,
            groups: None,
            uid: None,
            extra: Vec::new(),
            required: Vec::new(),
            claim_rules: Vec::new(),
            user_rules: Vec::new(),
        }
    }

    fn claims() -> Json {
        json!({
            "sub": "jane",
            "email": "jane@shop.example",
            "roles": ["cook", ""],
            "team": { "name": "kitchen" },
            "exp": 1_800_000_000,
            "jti": "7",
        })
    }

    #[test]
    fn token_claims_are_mapped_to_a_user() {
        let mapping = Mapping {
            groups: Some(claim("roles", "shop:")),
            uid: Some(claim("email", "")),
            ..by(claim("sub", "x:"))
        };
        let user = mapping.user(&claims()).expect("a user");
        assert_eq!((&*user.name, &*user.uid), ("x:jane", "jane@shop.example"));
        assert_eq!(*user.groups, ["shop:cook", "shop:", "system:authenticated"]);
        assert_eq!(user.extra[CREDENTIAL_ID], ["JTI=7"]);
    }

    #[test]
    fn cel_expressions_map_token_claims_to_a_user() {
        let rule = |expression: Result<Expression, String>| Rule {
            expression: expression.and_then(Expression::condition).expect("a condition"),
            message: "no".into(),
        };
        let mapping = Mapping {
            groups: Some(Source::Expression(over_claims("claims.roles"))),
            uid: Some(Source::Expression(over_claims("claims.sub + '-1'"))),
            extra: vec![
                ("shop.example/team".into(), over_claims("claims.team.name")),
                ("shop.example/none".into(), over_claims("claims.?none.orValue('')")),
            ],
            claim_rules: vec![rule(Expression::of_claims("claims.exp > 1.5"))],
            // Rules see the user without `system:authenticated`, which is added later.
            user_rules: vec![rule(Expression::of_user("user.groups == ['cook'] && user.uid == 'jane-1'"))],
            ..by(Source::Expression(over_claims("claims.email.split('@')[0]")))
        };
        let user = mapping.user(&claims()).expect("a user");
        assert_eq!((&*user.name, &*user.uid), ("jane", "jane-1"));
        assert_eq!(*user.groups, ["cook", "system:authenticated"]);
        assert_eq!(user.extra["shop.example/team"], ["kitchen"]);
        assert!(!user.extra.contains_key("shop.example/none"));
    }

    #[test]
    fn a_rejected_token_is_reported_with_the_reason() {
        let error_of = |mapping: Mapping| mapping.user(&claims()).expect_err("refused");
        let rule = |source| Rule { expression: over_claims(source), message: "cooks only".into() };
        for (mapping, expected) in [
            (by(claim("name", "")), "oidc: parse username claims \"name\": claim not present"),
            (by(claim("exp", "")), "oidc: parse username claims \"exp\": 1800000000 is no text"),
            (
                by(Source::Expression(over_claims("claims.roles"))),
                "oidc: error evaluating username claim expression: username claim expression must return a string",
            ),
            (
                by(Source::Expression(over_claims("''"))),
                "oidc: empty username via CEL expression is not allowed",
            ),
            (
                Mapping { groups: Some(claim("team", "")), ..by(claim("sub", "")) },
                "oidc: parse groups claim \"team\": it is neither a text nor a list of texts",
            ),
            (
                Mapping { required: vec![("hd".into(), "a".into())], ..by(claim("sub", "")) },
                "oidc: required claim hd not present in ID token",
            ),
            (
                Mapping { claim_rules: vec![rule("claims.sub == 'joe'")], ..by(claim("sub", "")) },
                "oidc: error evaluating claim validation expression: validation expression 'claims.sub == 'joe'' \
                 failed: cooks only",
            ),
        ] {
            assert_eq!(error_of(mapping), expected);
        }
        let unverified = json!({ "email": "a@b", "email_verified": false });
        let refused = by(claim("email", "")).user(&unverified).expect_err("refused");
        assert_eq!(refused, "oidc: email not verified");
    }

    #[test]
    fn the_claims_that_an_expression_reads_are_detected() {
        for (source, expected) in [
            ("claims.email", true),
            ("claims.?email.orValue('a')", true),
            ("has(claims.email) ? claims.sub : ''", true),
            ("['a'].map(of, of + claims.email)", true),
            ("claims.email_verified", false),
            ("claims.team.email", false),
            ("'claims.email'", false),
        ] {
            assert_eq!(over_claims(source).selects("email"), expected, "{source}");
        }
    }
}
