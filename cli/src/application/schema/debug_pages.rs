//! Refuses a public Django whose source text turns `DEBUG` on. Naru's own servers also check the loaded settings when they
//! start, but those of a Dockerfile do not. So only Naru's may have `DEBUG` on under `.localhost`, which other hosts cannot reach.

use std::collections::BTreeMap;

use anyhow::ensure;
use naru_application::{Address, ApplicationSpec, Exposure};
use naru_project::Plan;

use crate::{application::api::ApplicationApi, output};

/// `secrets` are those that the deployment sets.
pub async fn check(
    api: &ApplicationApi,
    spec: &ApplicationSpec,
    secrets: &BTreeMap<String, String>,
    project: Option<&Plan>,
) -> anyhow::Result<()> {
    let is_public = spec.expose.unwrap_or_default() == Exposure::Public;
    let Some(project) = project.filter(|project| is_public && project.is_django()) else { return Ok(()) };
    if let Some(file) = project.django_secret_key_file()? {
        eprintln!(
            "naru: warning: {} has the value of SECRET_KEY, so whoever has the code can forge what Django signs: read it from \
             `os.environ`, and give a new one with --secret",
            output::printable(&file, &[])
        );
    }
    let has_own_server = !project.has_dockerfile() && spec.version.args.is_empty();
    let is_local =
        has_own_server && spec.hosts.iter().all(|entry| Address::new(entry).host.ends_with(".localhost"));
    // The values of earlier secrets are not read, and any variable may come from other Secrets or a patch.
    let (stored, has_unseen) =
        (api.secret_names().await?, !spec.secrets.is_empty() || spec.version.pod_template_patch.is_some());
    let variable = |name: &str| match secrets.get(name) {
        None if has_unseen || stored.contains(name) => Some(String::new()),
        secret => secret.or_else(|| spec.version.env.get(name)).cloned(),
    };
    let Some(file) = project.django_debug_file(variable)? else { return Ok(()) };
    ensure!(
        is_local,
        "DEBUG is on in {file}, so Django would show its settings and code to visitors: set DEBUG = False, or deploy with \
         `--expose private`"
    );
    eprintln!(
        "naru: warning: DEBUG is on in {}, so Django serves only names under .localhost, and shows its code there",
        output::printable(&file, &[])
    );
    Ok(())
}
