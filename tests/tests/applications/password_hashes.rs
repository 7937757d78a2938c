//! The limits of the host's cryptography: the project in `tests/projects/passwords`. The probes check its results.

use naru_tests::{
    eventually,
    javascript::{JavaScriptProject, Site},
};
use reqwest::Method;

/// Interpreted, the hashes below would need twenty times this CPU time.
const LIMITS: &str = r#"
limits.memory = "256Mi"
pod-template-patch.metadata.annotations."wasm.naru.dev/request-cpu-limit" = "3s"
"#;

async fn error_of(site: &Site, path: &str) -> String {
    let response = site.request(Method::GET, path).send().await.unwrap();
    assert!(!response.status().is_success(), "{path}");
    response.text().await.unwrap()
}

#[tokio::test]
async fn password_hashes_are_compiled_and_obey_the_limits_of_their_guest() {
    let project = JavaScriptProject::start_with_libraries("passwords");
    project.write("naru.toml", LIMITS);
    let site = project.deploy(&[]);

    assert_eq!(site.get("/bcrypt/12").await, "$2b$12$abcdefghijklmnopqrstuuF3DrDPMvYkRNTCrpYBTCrhYLiOsc3Yq");
    // Each takes 128 MiB, so one must wait for the other.
    let (first, second) = tokio::join!(site.get("/scrypt/131072"), site.get("/scrypt/131072"));
    assert_eq!([first, second], ["4c283897c8ecba41"; 2]);

    for (path, expected) in [
        ("/pbkdf2/1000000000", "PBKDF2's iteration count is 1000000000, but Naru allows at most 10000000"),
        ("/bcrypt/31", "bcrypt's cost is 31"),
        ("/scrypt/262144", "needs 257 MiB, more than the memory limit leaves"),
    ] {
        let error = error_of(&site, path).await;
        assert!(error.contains(expected), "{path}: {error}");
    }

    error_of(&site, "/endless").await;
    eventually("the log names the limit", async || {
        let log = project.naru(&["logs"]).ok();
        if log.contains("used up its CPU time of 3s") { Ok(()) } else { Err(log) }
    })
    .await;
    assert_eq!(site.get("/pbkdf2/10000").await, "17726a48edb64183");
}
