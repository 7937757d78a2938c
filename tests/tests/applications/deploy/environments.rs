//! Environments of `naru.toml`. Those of wrangler files are tested with the JavaScript projects.

use super::*;

#[tokio::test]
async fn an_environment_is_a_namespace_that_shares_nothing_with_production() {
    let namespace = Namespace::create();
    let base = &namespace.name;
    let dir = namespace.temp_dir().join("shop");
    std::fs::create_dir(&dir).unwrap();
    std::fs::copy(sample("hello"), dir.join("app.wasm")).unwrap();
    let file = format!(
        "hosts = ['www.{base}.localhost']\nbuild.output = 'app.wasm'\nenv.GREETING = 'live'\n\
         [environments.staging]\nenv.GREETING = 'staged'"
    );
    std::fs::write(dir.join("naru.toml"), file).unwrap();
    let naru = |line: &str| {
        finish(
            naru_command().args(line.split(' ')).current_dir(&dir).env("KUBECONFIG", namespace.kubeconfig()),
        )
    };

    let (live, staging) = (naru("deploy").ok(), naru("deploy --environment staging").ok());
    assert!(staging.starts_with(&format!("http://shop.{base}-staging.localhost")), "{staging}");
    assert_eq!(call(staging.trim(), "").await, "staged");
    naru("secret set GREETING=secret --environment staging").ok();
    assert_eq!(call(staging.trim(), "").await, "secret");

    naru(&format!("tenant create {base}-other")).ok();
    naru(&format!("status -n {base}-other --environment other")).ok();
    for (line, expected) in [
        ("secret set KEY=secret --app shop --environment other", "may belong to another tenant"),
        ("deploy --environment stagin", "choose one of staging"),
        ("deploy --env staging", "--environment staging"),
        ("deploy -n nowhere", "kubectl create namespace nowhere"),
        ("delete shop --environment stagin", "the cluster has no environment stagin"),
        (&format!("delete shop -n default --environment {base}"), "were not deployed with --environment"),
        (&format!("deploy -n {base}-staging"), "give --environment staging"),
    ] {
        let refusal = naru(line).refused();
        assert!(refusal.contains(expected), "{line}: {refusal}");
    }
    naru("delete shop --environment staging --data --yes").ok();
    assert_eq!(call(live.trim(), "").await, "live");
    namespace.kubectl().run(&["delete", "namespace", &format!("{base}-staging"), "--wait=false"]).ok();
}
