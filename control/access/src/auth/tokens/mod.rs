//! Bearer tokens of every kind.

mod accounts;
mod bootstrap;
mod claims; // Makes users from claims.
mod config; // Identity providers and their claim mappings.
mod file;
mod join;
pub mod jwt;
mod lent;
mod oidc;
mod providers;
mod reviews; // Tokens that a webhook reviews.
mod uses; // Records when tokens of Secrets were last used.

pub use accounts::{
    AuthenticatedToken, Binding, QUEUE_AUDIENCE, Reference, SignedToken, TokenError, TokenIssuer, TokenSpec,
    bound_to_pod,
};
pub use bootstrap::{expiration as bootstrap_expiration, secret_key as bootstrap_secret_key};
pub use join::{
    JoinAttempt, JoinPurpose, JoinToken, ParseJoinPurposeError, ParseJoinTokenError, StoredToken,
    TokenUsedError,
};
pub use lent::LentToken;
pub use oidc::OidcSettings;
pub use reviews::TokenReviewSettings;
pub use uses::{LAST_USED, TokenUse, TokenUses};

pub(super) use bootstrap::user as bootstrap_user;
pub(super) use file::TokenFile;
pub(super) use join::why_refused;
pub(super) use lent::LentTokens;
pub(super) use providers::Providers;
pub(super) use reviews::TokenReviews;
