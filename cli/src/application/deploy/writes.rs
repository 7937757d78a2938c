//! The objects that a deployment writes.

use std::collections::BTreeMap;

use anyhow::{bail, ensure};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::api::PostParams;
use naru_application::{
    Application, Canary, Exposure, HOST_VARIABLE, Handlers, ProgramKind, Version, VersionState,
    names::{ApplicationName, RUNTIME_CONFIG_KEY},
};
use naru_model::{
    Object as _,
    validation::{FieldErrors, summary},
};
use naru_project::Needs;
use serde_json::{Value, json};

use super::CONFLICT;
use crate::{
    application::{
        api::{self, ApplicationApi},
        withdrawal,
    },
    args::{DeployArgs, ManifestFormat},
    output,
    retry::{retry, status_code},
};

/// The writes of a deployment.
pub struct Writes {
    pub application: Application,
    pub migrations: Option<ConfigMap>,
    pub secrets: BTreeMap<String, String>,
    pub removed_secrets: Vec<String>,
}

impl Writes {
    pub fn new(
        name: &ApplicationName,
        current: Option<Application>,
        needs: Needs,
        args: &DeployArgs,
        commit: Option<String>,
    ) -> anyhow::Result<Self> {
        let Needs { mut spec, mut secrets, removed_secrets, migrations, runtime_config, annotations, .. } =
            needs;
        let mut application =
            current.unwrap_or_else(|| Application::new(&name.namespace, &name.name, Default::default()));
        spec.canary = args.canary.map(|percent| Canary { percent: percent.into() });
        spec.progress_deadline_seconds =
            args.timeout.map(|timeout| i32::try_from(timeout.as_secs().max(1)).unwrap_or(i32::MAX));
        if commit.is_some() || spec.version.image != application.spec.version.image {
            spec.version.commit = commit;
        }
        // Only a new version is tried, and can fail. A program that checks its host must be tried at a new one.
        let checks_new_host = application.spec.version.env.contains_key(HOST_VARIABLE)
            && (&spec.hosts, spec.expose) != (&application.spec.hosts, application.spec.expose);
        // These fields are not in the pod template, so a change of them alone would keep the pod that has failed.
        let Version { first_request, commit, .. } = application.spec.version.clone();
        let with_same_pods = Version { first_request, commit, ..spec.version.clone() };
        // A tag may mean another image now, and the cause of a failure may be gone.
        if !spec.version.image.contains("@sha256:")
            || checks_new_host
            || has_failed(&application, &spec.version)
            || has_failed(&application, &with_same_pods)
            || looks_like_rollback(&application, &spec.version)
        {
            spec.version.restarted_at = Some(Timestamp::now().to_string());
        }
        if spec.canary.is_some() {
            let versions = application.serving().into_iter().chain([&spec.version]);
            ensure!(
                versions.filter_map(|version| version.workerd.as_ref()).all(|workerd| !workerd.has_objects()),
                "all replicas of {} share its Durable Objects and Workflows, so it can have no canary: leave out --canary",
                name.name
            );
            ensure!(
                spec.version.program != Some(ProgramKind::WithService),
                "{} has a service, which a canary would run a second time: leave out --canary",
                name.name
            );
            ensure!(
                matches!(spec.expose.unwrap_or_default(), Exposure::Public | Exposure::Private),
                "{} gets no HTTP requests to share with a canary: leave out --canary",
                name.name
            );
            ensure!(
                spec.storage.iter().all(|storage| storage.paths.is_empty()),
                "two pods must not write the files in the claim of {}, so it can have no canary: leave out --canary",
                name.name
            );
        }
        let migrations =
            spec.version.migrations.as_ref().filter(|_| !migrations.is_empty()).map(|map_name| ConfigMap {
                metadata: name.metadata(map_name),
                data: Some(migrations),
                immutable: Some(true),
                ..ConfigMap::default()
            });
        secrets.extend(runtime_config.map(|text| (RUNTIME_CONFIG_KEY.to_owned(), text)));

        let before = std::mem::replace(&mut application.spec, spec);
        if application.metadata.uid.is_some() {
            withdrawal::record(&before, &mut application);
        }
        application.status = None;
        api::copy_annotations(Some(&annotations), &mut application);
        let mut errors = FieldErrors::default();
        naru_application::validate(&application, &mut errors);
        ensure!(errors.is_empty(), "cannot deploy {}: {}", name.name, summary(&errors.0));
        Ok(Self { application, migrations, secrets, removed_secrets })
    }

    /// Fails if the API server would refuse the Application, so that no secret changes for a version that cannot follow.
    pub async fn check_admission(&self, api: &ApplicationApi) -> anyhow::Result<()> {
        let (applications, wanted) = (api.namespaced::<Application>(), &self.application);
        let front_door =
            |found: &Application| json!([found.spec.logins, found.spec.redirect_hosts, found.spec.compress]);
        let params = PostParams { dry_run: true, ..PostParams::default() };
        let outcome = if wanted.metadata.uid.is_some() {
            retry(|| applications.replace(wanted.name(), &params, wanted)).await
        } else {
            retry(|| applications.create(&params, wanted)).await
        };
        match outcome {
            // The write itself distinguishes a new status from another client's spec.
            Err(error) if status_code(&error) != CONFLICT => {
                Err(error.context(format!("cannot deploy {}", wanted.name())))
            }
            // An older server drops these fields.
            Ok(stored) if front_door(&stored) != front_door(wanted) => bail!(
                "cannot deploy {}: the cluster's servers do not know `logins`, `redirect-hosts` and `compress`, so upgrade them",
                wanted.name()
            ),
            Ok(stored) if stored.spec.version.send_to != wanted.spec.version.send_to => bail!(
                "cannot deploy {}: the cluster's servers cannot send to another application's queue, so upgrade them",
                wanted.name()
            ),
            Ok(stored) if stored.spec.version.workerd != wanted.spec.version.workerd => {
                bail!(
                    "cannot deploy {}: the cluster's servers cannot run workerd, so upgrade them",
                    wanted.name()
                )
            }
            _ => Ok(()),
        }
    }

    pub fn names_secrets(&self) -> bool {
        !self.secrets.is_empty() || !self.removed_secrets.is_empty()
    }

    /// Keeps a new commit from making a new version by itself. Other queues or schedules need one, to which a rollback can return.
    pub fn keep_commit(&mut self, before: Option<&Application>) {
        let before =
            before.filter(|before| Handlers::of(&before.spec) == Handlers::of(&self.application.spec));
        let (Some(before), version) = (before, &mut self.application.spec.version) else { return };
        if before.spec.version == (Version { commit: before.spec.version.commit.clone(), ..version.clone() })
        {
            version.commit.clone_from(&before.spec.version.commit);
        }
    }

    pub fn changes(&self, before: &Application) -> bool {
        let wanted = &self.application;
        self.names_secrets()
            || before.spec != wanted.spec
            || before.metadata.annotations != wanted.metadata.annotations
    }

    /// Secrets are only named.
    fn manifests(&self) -> Vec<Value> {
        if !self.secrets.is_empty() {
            let names: Vec<_> = self.secrets.keys().map(String::as_str).collect();
            eprintln!("naru: the output leaves out the secrets {}", names.join(", "));
        }
        let wanted = &self.application;
        let mut application = Application::new(wanted.namespace(), wanted.name(), wanted.spec.clone());
        api::copy_annotations(wanted.metadata.annotations.as_ref(), &mut application);
        self.migrations.iter().map(|map| json!(map)).chain([json!(application)]).collect()
    }
}

pub fn print<'a>(
    all: impl Iterator<Item = &'a Writes>,
    format: Option<ManifestFormat>,
) -> anyhow::Result<()> {
    let objects: Vec<_> = all.flat_map(Writes::manifests).collect();
    match format {
        Some(ManifestFormat::Json) => {
            output::say(format_args!("{:#}", json!({ "apiVersion": "v1", "kind": "List", "items": objects })))
        }
        Some(ManifestFormat::Yaml) | None => {
            let documents = objects.iter().map(serde_saphyr::to_string).collect::<Result<Vec<_>, _>>()?;
            output::write_data(documents.join("---\n").as_bytes())
        }
    }
}

/// Whether the latest rollout of `version` has failed.
pub fn has_failed(application: &Application, version: &Version) -> bool {
    let mut history = application.status.iter().flat_map(|status| &status.history);
    history
        .rfind(|record| record.version == *version)
        .is_some_and(|record| record.state == VersionState::Failed)
}

/// Whether the cluster would skip the release command of `version`, because that has served before. The database may have
/// been restored since.
fn looks_like_rollback(application: &Application, version: &Version) -> bool {
    let Some(status) = application.status.as_ref().filter(|_| !version.release.is_empty()) else {
        return false;
    };
    let latest = status.history.iter().rfind(|record| record.version == *version);
    latest.is_some_and(|record| {
        ![status.version, status.desired_version, status.canary_version].contains(&Some(record.number))
    })
}
