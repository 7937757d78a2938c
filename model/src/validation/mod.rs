//! Kubernetes' field errors, and validation rules that many kinds share.

pub mod conditions;
pub mod meta; // `ObjectMeta`.
pub mod names; // Names, keys, ports and other short strings.
pub mod network; // IP addresses and networks.
pub mod selector; // Labels and label selectors.

use std::fmt;

/// The path of a field in an object: `spec.containers[0].name`.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Path {
    text: String,
    /// Marks a placeholder, for which no text is built (see [`FieldErrors::check`]).
    is_unread: bool,
}

impl Path {
    /// The path of a top-level field. "" is the object itself, which Kubernetes prints as `[]`.
    pub fn new(root: &str) -> Self {
        Self::written(if root.is_empty() { "[]" } else { root }.into())
    }
    /// A placeholder for checks that only need to know whether there is any error.
    pub fn unread() -> Self {
        Self { text: String::new(), is_unread: true }
    }
    fn written(text: String) -> Self {
        Self { text, is_unread: false }
    }
    #[must_use]
    pub fn child(&self, name: &str) -> Self {
        match self.text.as_str() {
            _ if self.is_unread => Self::unread(),
            "" => Self::written(name.into()),
            text => Self::written([text, ".", name].concat()),
        }
    }
    #[must_use]
    pub fn index(&self, index: usize) -> Self {
        if self.is_unread { Self::unread() } else { self.key(&index.to_string()) }
    }
    #[must_use]
    pub fn key(&self, key: &str) -> Self {
        if self.is_unread { Self::unread() } else { Self::written([&self.text, "[", key, "]"].concat()) }
    }
    pub fn as_str(&self) -> &str {
        &self.text
    }
}

/// The type of a field error, which becomes the `reason` of a `StatusCause`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FieldErrorKind {
    Required,
    Invalid,
    NotSupported,
    Duplicate,
    Forbidden,
    TooLong,
    TooMany,
    NotFound,
    TypeInvalid,
    Internal,
}

impl FieldErrorKind {
    /// The `reason` of the `StatusCause`.
    pub fn reason(self) -> &'static str {
        match self {
            Self::Required => "FieldValueRequired",
            Self::Invalid => "FieldValueInvalid",
            Self::NotSupported => "FieldValueNotSupported",
            Self::Duplicate => "FieldValueDuplicate",
            Self::Forbidden => "FieldValueForbidden",
            Self::TooLong => "FieldValueTooLong",
            Self::TooMany => "FieldValueTooMany",
            Self::NotFound => "FieldValueNotFound",
            Self::TypeInvalid => "FieldValueTypeInvalid",
            Self::Internal => "InternalError",
        }
    }
}

/// An error about one field.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FieldError {
    pub kind: FieldErrorKind,
    pub field: String,
    /// The text after `field: `, in Kubernetes' words: `Invalid value: "x": must be …`.
    pub message: String,
}

impl fmt::Display for FieldError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}: {}", self.field, self.message)
    }
}

/// All errors in one line: a single one as it is, several in brackets and separated by commas.
pub fn summary(errors: &[FieldError]) -> String {
    match errors {
        [one] => one.to_string(),
        many => format!("[{}]", many.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")),
    }
}

/// The maximum number of errors kept per object. A large object could have hundreds of thousands.
const MOST_ERRORS: usize = 1000;

/// The errors found in an object so far.
#[derive(Debug, Default)]
pub struct FieldErrors(pub Vec<FieldError>);

impl FieldErrors {
    fn push(&mut self, kind: FieldErrorKind, path: &Path, message: String) {
        if self.0.len() < MOST_ERRORS {
            self.0.push(FieldError { kind, field: path.as_str().into(), message });
        }
    }
    /// `Required value: detail`
    pub fn required(&mut self, path: &Path, detail: &str) {
        let message =
            if detail.is_empty() { "Required value".into() } else { format!("Required value: {detail}") };
        self.push(FieldErrorKind::Required, path, message);
    }
    /// `Invalid value: "value": detail`; text values are quoted, others printed as they are.
    pub fn invalid(&mut self, path: &Path, value: impl Into<serde_json::Value>, detail: &str) {
        self.push(FieldErrorKind::Invalid, path, format!("Invalid value: {}: {detail}", value.into()));
    }
    /// `Invalid value: detail`, for values that are too large to print, or errors that concern several
    /// fields.
    pub fn invalid_whole(&mut self, path: &Path, detail: &str) {
        self.push(FieldErrorKind::Invalid, path, format!("Invalid value: {detail}"));
    }
    /// `Unsupported value: "value": supported values: "a", "b"`
    pub fn not_supported(&mut self, path: &Path, value: impl Into<serde_json::Value>, supported: &[&str]) {
        let list = supported.iter().map(|value| format!("{value:?}")).collect::<Vec<_>>().join(", ");
        let message = format!("Unsupported value: {}: supported values: {list}", value.into());
        self.push(FieldErrorKind::NotSupported, path, message);
    }
    pub fn duplicate(&mut self, path: &Path, value: impl Into<serde_json::Value>) {
        self.push(FieldErrorKind::Duplicate, path, format!("Duplicate value: {}", value.into()));
    }
    pub fn forbidden(&mut self, path: &Path, detail: &str) {
        self.push(FieldErrorKind::Forbidden, path, format!("Forbidden: {detail}"));
    }
    pub fn too_long(&mut self, path: &Path, max: usize) {
        let unit = if max == 1 { "byte" } else { "bytes" };
        self.push(FieldErrorKind::TooLong, path, format!("Too long: may not be more than {max} {unit}"));
    }
    pub fn too_many(&mut self, path: &Path, actual: usize, max: usize) {
        let unit = if max == 1 { "item" } else { "items" };
        let message = format!("Too many: {actual}: must have at most {max} {unit}");
        self.push(FieldErrorKind::TooMany, path, message);
    }
    /// `Not found: "value"`, for a reference to something that is missing in the same object.
    pub fn not_found(&mut self, path: &Path, value: impl Into<serde_json::Value>) {
        self.push(FieldErrorKind::NotFound, path, format!("Not found: {}", value.into()));
    }
    /// `Internal error: detail`, for errors that Kubernetes reports as internal.
    pub fn internal(&mut self, path: &Path, detail: &str) {
        self.push(FieldErrorKind::Internal, path, format!("Internal error: {detail}"));
    }
    /// Adds an `Invalid value` for each problem that a rule of [`names`] found.
    pub fn problems(&mut self, path: &Path, value: &str, problems: names::Problems) {
        for problem in problems {
            self.invalid(path, value, &problem);
        }
    }
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
    /// Adds the errors that `check` finds at `path`. Most objects are valid and building paths is expensive,
    /// so `check` first runs with placeholders, and again with real paths only if it found an error.
    pub fn check(&mut self, path: &Path, check: impl Fn(&Path, &mut Self)) {
        let mut found = Self::default();
        check(&Path::unread(), &mut found);
        if !found.is_empty() {
            check(path, self);
        }
    }
}

/// Checks a domain-prefixed path: `example.com/ingress-controller`.
pub fn domain_prefixed_path(text: &str, path: &Path, errors: &mut FieldErrors) {
    if text.is_empty() {
        return errors.required(path, "");
    }
    let parts = text.split_once('/').filter(|(domain, rest)| !domain.is_empty() && !rest.is_empty());
    let Some((domain, rest)) = parts else {
        return errors.invalid(path, text, "must be a domain-prefixed path (such as \"acme.io/foo\")");
    };
    errors.problems(path, domain, names::dns1123_subdomain(domain));
    let is_path_byte = |byte: u8| byte.is_ascii_alphanumeric() || b"/-._~%!$&'()*+,;=:".contains(&byte);
    if !rest.bytes().all(is_path_byte) {
        let detail = "Invalid path (regex used for validation is '[A-Za-z0-9/\\-._~%!$&'()*+,;=:]+')";
        errors.invalid(path, rest, detail);
    }
}

/// Checks that `metadata.name` is a DNS-1123 subdomain.
pub fn dns1123_subdomain_name(name: &str, errors: &mut FieldErrors) {
    errors.problems(&Path::new("metadata").child("name"), name, names::dns1123_subdomain(name));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn field_paths_are_only_formatted_for_errors() {
        let found = |is_wrong: bool| {
            let (mut errors, rounds) = (FieldErrors::default(), std::cell::Cell::new(0));
            errors.check(&Path::new("spec"), |path, errors| {
                rounds.set(rounds.get() + 1);
                if is_wrong {
                    errors.required(&path.child("ports").index(12).child("labels").key("a"), "");
                }
            });
            let fields: Vec<_> = errors.0.into_iter().map(|error| error.field).collect();
            (rounds.get(), fields)
        };
        assert_eq!(found(false), (1, Vec::new()));
        assert_eq!(found(true), (2, vec!["spec.ports[12].labels[a]".to_owned()]));
        assert_eq!(Path::default().child("spec").as_str(), "spec");
    }
}
