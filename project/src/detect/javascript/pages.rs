//! A project of Cloudflare Pages, whose wrangler file has neither `main` nor `assets`:
//! <https://developers.cloudflare.com/workers/static-assets/migration-guides/migrate-from-pages/>

use anyhow::{bail, ensure};
use serde_json::Value;

use super::read_package;
use crate::{
    advice::server_code,
    detect::{Detected, npm::depends_on},
    manifest::{
        naru_toml::{FILE_NAME, ProjectFile, named_assets},
        wrangler::Wrangler,
    },
    tree::{Tree, read_keys},
};

const SVELTE_OUTPUT: &str = ".svelte-kit/cloudflare";

/// Refuses one that has functions, or whose site no later kind would find. It never finds a project itself.
pub fn detect(tree: &Tree, file: Option<&ProjectFile>) -> Detected {
    let dir = tree.dir();
    let Some(path) = Wrangler::find(dir) else {
        let package = read_package(dir)?;
        ensure!(
            !depends_on(&package, "@sveltejs/adapter-cloudflare")
                || depends_on(&package, "@sveltejs/adapter-static")
                || named_assets(dir, file).is_some(),
            "SvelteKit builds this project for Cloudflare, and it has no wrangler file: put `entry = \"{SVELTE_OUTPUT}/_worker.js\"` \
             and `assets = \"{SVELTE_OUTPUT}\"` into {FILE_NAME}. It then has the bindings KV, DB and BUCKET"
        );
        return Ok(None);
    };
    let keys = read_keys(&path)?;
    let Some(output) = keys.get("pages_build_output_dir").and_then(Value::as_str) else { return Ok(None) };
    let name = path.file_name().unwrap_or_default().display();
    if server_code::hosted_function(dir).is_some_and(|code| code.starts_with(dir.join("functions"))) {
        bail!(
            "this is a project of Cloudflare Pages, and Naru does not run its functions/. Compile them to a Worker with `npx \
             wrangler pages functions build --outdir .wrangler/worker`. Then, in {name}, replace `pages_build_output_dir` with \
             `main = \".wrangler/worker/index.js\"` and `assets = {{ directory = {output:?}, binding = \"ASSETS\", \
             run_worker_first = true }}`, or the same in JSON"
        );
    }
    ensure!(
        named_assets(dir, file).is_some()
            || dir.join("index.html").is_file()
            || read_package(dir)?["scripts"]["build"].is_string(),
        "this is a project of Cloudflare Pages, and Naru does not follow `pages_build_output_dir` of {name}: put \
         `assets = {output:?}` into {FILE_NAME}"
    );
    Ok(None)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use crate::Plan;

    #[test]
    fn a_project_of_pages_is_told_how_to_become_a_site_or_a_worker() {
        let dir = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| fs::write(dir.path().join(name), text).unwrap();
        let error = || Plan::detect(dir.path()).err().map(|error| error.to_string());
        write("package.json", r#"{"devDependencies": {"@sveltejs/adapter-cloudflare": "7"}}"#);
        assert!(error().unwrap().contains("put `entry = \".svelte-kit/cloudflare/_worker.js\"`"));
        write("wrangler.toml", "pages_build_output_dir = 'public'");
        assert!(error().unwrap().contains("put `assets = \"public\"` into naru.toml"));
        write("naru.toml", "assets = 'public'");
        assert_eq!(error(), None);
        fs::create_dir(dir.path().join("functions")).unwrap();
        write("functions/hello.js", "export const onRequest = hello");
        assert!(error().unwrap().contains("wrangler pages functions build"));
    }
}
