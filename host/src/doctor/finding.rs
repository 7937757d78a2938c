//! The result of one check of `naru doctor`.

use serde::Serialize;

#[derive(Debug, Serialize)]
pub struct Finding {
    pub check: String,
    pub status: Severity,
    pub details: String,
    /// The user's next step. Every warning and failure has one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub advice: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    Ok,
    /// The check does not apply to this user or cluster.
    Skipped,
    /// A cluster starts, but something will not work.
    Warning,
    /// No cluster starts with the default flags, or one of its stores does not.
    Failed,
}

impl Severity {
    pub fn name(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Skipped => "skipped",
            Self::Warning => "warning",
            Self::Failed => "failed",
        }
    }
}

impl Finding {
    pub(super) fn ok(check: &str, details: impl Into<String>) -> Self {
        Self { check: check.to_owned(), status: Severity::Ok, details: details.into(), advice: None }
    }

    pub(super) fn skipped(check: &str, details: impl Into<String>) -> Self {
        Self { status: Severity::Skipped, ..Self::ok(check, details) }
    }

    pub(super) fn warning(check: &str, details: impl Into<String>, advice: impl Into<String>) -> Self {
        Self { status: Severity::Warning, advice: Some(advice.into()), ..Self::ok(check, details) }
    }

    pub(super) fn failed(check: &str, details: impl Into<String>, advice: impl Into<String>) -> Self {
        Self { status: Severity::Failed, ..Self::warning(check, details, advice) }
    }
}
