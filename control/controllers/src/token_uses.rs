//! Writes the day on which the token of a Secret was last used into a label of the Secret.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Secret;
use naru_access::auth::{LAST_USED, TokenIssuer, TokenUse};
use naru_apimachinery::ApiClient;
use naru_model::Patch;
use serde_json::json;

/// Updates the last-used labels of token Secrets as their tokens are used; never returns.
pub async fn follow(issuer: Arc<TokenIssuer>, client: ApiClient) {
    loop {
        for token_use in issuer.uses().next().await {
            write(&token_use, &client).await;
        }
    }
}

async fn write(TokenUse { namespace, secret, uid, day }: &TokenUse, client: &ApiClient) {
    let patch = json!({ "metadata": { "uid": uid, "labels": { LAST_USED: day } } });
    if let Err(error) = client.patch::<Secret>(namespace, secret, "", Patch::Merge(patch)).await {
        tracing::debug!(%namespace, name = %secret, %error, "cannot record the last use of a token");
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use k8s_openapi::api::core::v1::Namespace;

    use super::*;
    use naru_access::auth::TokenUses;
    use naru_store::Key;

    #[tokio::test]
    async fn a_token_secret_is_labelled_with_the_date_of_its_last_use() {
        let client = naru_testing::client();
        let namespace = json!({ "metadata": { "name": "default" } });
        client
            .create(&serde_json::from_value::<Namespace>(namespace).expect("a namespace"))
            .await
            .expect("created");
        let secret = json!({ "metadata": { "name": "ci", "namespace": "default", "labels": { "a": "b" } } });
        client.create(&serde_json::from_value::<Secret>(secret).expect("a secret")).await.expect("created");
        let (uses, key) = (TokenUses::default(), Key::new("secrets", "default", "ci"));
        let stored =
            || client.store().snapshot().get(&key).expect("the secret").typed::<Secret>().expect("typed");
        for (time, day) in [
            ("2026-01-31T00:00:00Z", "2026-01-31"),
            ("2026-01-31T23:59:59Z", "2026-01-31"),
            ("2026-02-01T00:00:00Z", "2026-02-01"),
            // Another member whose clock is behind does not change the label.
            ("2026-01-31T23:59:59Z", "2026-02-01"),
        ] {
            uses.record(&stored(), time.parse().expect("a time"));
            // The label may be right already.
            for token_use in uses.next().now_or_never().unwrap_or_default() {
                write(&token_use, &client).await;
            }
            let labels = stored().metadata.labels.clone().expect("labels");
            assert_eq!((labels[LAST_USED].as_str(), labels["a"].as_str()), (day, "b"));
        }
        uses.record(&stored(), "2026-02-01T12:00:00Z".parse().expect("a time"));
        assert_eq!(uses.next().now_or_never(), None, "one write a day is enough");
    }
}
