//! One database of a cluster, and the words in which commands describe it.

use anyhow::{Context as _, anyhow, bail};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::Api;
use naru_application::{Application, claim::patched_stores};
use naru_data_client::{
    Error, UnixMillis,
    databases::{DatabaseName, DatabaseOperation, DatabaseResponse, Head, PAGE_BYTES, RestorePoint, Version},
};

use super::migrations::MigrationFiles;
use crate::{
    args::{DatabaseArgs, TargetArgs},
    data::Connected,
    progress::human_size,
};

pub struct Database<'a> {
    pub cluster: Connected,
    pub name: DatabaseName,
    /// Whether its owner is an Application that the user can see.
    pub is_deployed: bool,
    target: &'a TargetArgs,
}

impl<'a> Database<'a> {
    pub async fn connect(args: &'a DatabaseArgs) -> anyhow::Result<Self> {
        let name = DatabaseName { owner: args.target.application()?, label: args.label.clone() };
        Self::named(&args.target, name).await
    }

    /// The database `LABEL` of the same application, or `APPLICATION/LABEL`.
    pub async fn sibling(&self, name: &str) -> anyhow::Result<Self> {
        let (owner, label) = name.split_once('/').unwrap_or((self.name.owner.as_str(), name));
        Self::named(self.target, DatabaseName { owner: owner.into(), label: label.into() }).await
    }

    async fn named(target: &'a TargetArgs, name: DatabaseName) -> anyhow::Result<Self> {
        name.check()?;
        let cluster = target.connect().await?;
        let applications = Api::<Application>::namespaced(cluster.client.clone(), &cluster.namespace);
        let is_deployed = match applications.get(&name.owner).await {
            Ok(application) if patched_stores(&application.spec.version).contains(&"/.naru/sqlite") => bail!(
                "{} has its SQLite databases in the volume that its podTemplatePatch mounts at /.naru/sqlite, and `naru db` \
                 reaches only replicated ones: remove that mount to use those",
                name.owner
            ),
            Ok(_) => true,
            Err(kube::Error::Api(status)) if matches!(status.code, 403 | 404) => false,
            Err(error) => {
                return Err(error).with_context(|| format!("cannot read the application {}", name.owner));
            }
        };
        Ok(Self { cluster, name, is_deployed, target })
    }

    pub async fn call(&self, operation: DatabaseOperation) -> Result<DatabaseResponse, Error> {
        self.cluster.service.database(&self.name, operation).await
    }

    pub async fn head(&self) -> anyhow::Result<Head> {
        let response = self.call(DatabaseOperation::Begin { since: Version::default(), lock: None }).await;
        match response.with_context(|| format!("cannot read the database {}", self.name))? {
            DatabaseResponse::Began { head, .. } => Ok(head),
            _ => bail!(Error::unexpected_response()),
        }
    }

    /// One page of the restore points before this version number, newest first.
    pub async fn history(&self, before: Option<u64>) -> anyhow::Result<Vec<RestorePoint>> {
        let response = self.call(DatabaseOperation::History { before }).await;
        match response.with_context(|| format!("cannot read the history of {}", self.name))? {
            DatabaseResponse::History(points) => Ok(points),
            _ => bail!(Error::unexpected_response()),
        }
    }

    /// The migrations of the application's versions that serve or are wanted. They are for its default database.
    pub async fn deployed_migrations(&self) -> anyhow::Result<MigrationFiles> {
        if !self.is_deployed || self.name.label != "default" {
            return Ok(MigrationFiles::new());
        }
        let Connected { client, namespace, .. } = &self.cluster;
        let unreadable = || format!("cannot read the migrations of {}", self.name.owner);
        let applications = Api::<Application>::namespaced(client.clone(), namespace);
        let Application { spec, status, .. } =
            applications.get(&self.name.owner).await.with_context(unreadable)?;
        let (status, mut files) = (status.unwrap_or_default(), MigrationFiles::new());
        let serving =
            [status.version, status.canary_version].into_iter().filter_map(|number| status.record(number?));
        let versions = serving.map(|record| &record.version).chain([&spec.version]);
        let maps: Vec<_> = versions.filter_map(|version| version.migrations.clone()).collect();
        for map in maps {
            let map = Api::<ConfigMap>::namespaced(client.clone(), namespace)
                .get_opt(&map)
                .await
                .with_context(unreadable)?;
            files.extend(map.and_then(|map| map.data).unwrap_or_default());
        }
        Ok(files)
    }

    /// A line about the content that an import or a restore has replaced. `old` is the head before it, and `new` its own.
    pub async fn undo_hint(&self, old: Head, new: Head) -> Option<String> {
        if old.page_count == 0 {
            return None;
        }
        // Transactions may have moved the head meanwhile.
        let points = self.history(Some(new.version.number)).await.unwrap_or_default();
        Some(match points.first().filter(|point| point.reason.is_some()) {
            Some(point) => format!(
                "the content before ({}) is a restore point, at a full quota for an hour; to undo: naru db restore --at {} {}",
                size(point.page_count),
                point.version.number,
                self.flags()
            ),
            None => format!("to find the content before: naru db history {}", self.flags()),
        })
    }

    /// Warns of a name that may be misspelt, before a database is created under it.
    pub fn warn_if_unused(&self, head: Head) {
        if head.page_count == 0 && !self.is_deployed {
            let (owner, namespace) = (&self.name.owner, &self.cluster.namespace);
            eprintln!(
                "naru: {owner} is not deployed in the namespace {namespace}: it finds the database when it is"
            );
        }
    }

    pub fn not_found(&self) -> anyhow::Error {
        anyhow!(
            "the namespace {} has no database {}: see `naru db ls {}`; a guest's first write or `naru db import` creates one",
            self.cluster.namespace,
            self.name,
            self.target.cluster.application_flags(&self.name.owner)
        )
    }

    /// The flags that name this database in another command.
    pub fn flags(&self) -> String {
        let flags = self.target.cluster.application_flags(&self.name.owner);
        if self.name.label == "default" { flags } else { format!("{flags} --database {}", self.name.label) }
    }
}

pub fn bytes(page_count: u32) -> u64 {
    u64::from(page_count) * PAGE_BYTES as u64
}

pub fn size(page_count: u32) -> String {
    human_size(bytes(page_count))
}

/// With milliseconds, so that `--at` with this text chooses the same version.
pub fn time(millis: UnixMillis) -> String {
    format!("{:.3}", Timestamp::from_millisecond(millis as i64).unwrap_or(Timestamp::MAX))
}
