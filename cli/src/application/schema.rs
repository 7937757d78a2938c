//! Gives an empty database its project's only schema, and stops a deployment whose database would lack the tables or the rows
//! that its code expects.

mod debug_pages; // Django's, which a missing table would show to visitors.
mod moved_database; // Python's, whose file would get another path.

use std::collections::BTreeMap;

use anyhow::{Context as _, bail, ensure};
use k8s_openapi::api::core::v1::ConfigMap;
use naru_application::{
    Application, DATA_STORE_ANNOTATIONS, Version,
    names::{ApplicationName, DECLINED},
    rollback::is_reverted,
};
use naru_data_client::{DataService as _, Error, Request, Response, databases::DatabaseName};
use naru_project::{Plan, TableSetup, UnappliedSchema};

use super::api::ApplicationApi;
use crate::{
    args::{DeployArgs, NamespaceArgs},
    data::ApiService,
    db, output,
};

const DEFAULT_DATABASE: &str = "default";
const DECLINE: &str = "to deploy without that SQL, give `--unset migrations`";

/// Has drizzle-kit write the SQL of a project without any, for the empty database of an application that has never served.
///
/// The project's files stay as they are in a dry run, which may have no `api`.
pub async fn generate(plan: &Plan, api: Option<&ApplicationApi>, args: &DeployArgs) -> anyhow::Result<()> {
    let flags = &args.settings.program;
    let has_sql = || plan.unapplied_schema(flags).as_ref().is_some_and(UnappliedSchema::creates_tables);
    let Some(config) = plan.drizzle_config(flags).filter(|_| !has_sql()) else { return Ok(()) };
    if let Some(api) = api {
        let current = api.read().await?;
        let is_settled = current.as_ref().is_some_and(|current| {
            declines(current, "migrations")
                || current.status.as_ref().is_some_and(|status| status.version.is_some())
        });
        let version = current.map(|current| current.spec.version).unwrap_or_default();
        let owner = owner(&version).unwrap_or(&api.application.name);
        if is_settled
            || has_tables(api, owner, |label| label == DEFAULT_DATABASE)
                .await
                .with_context(|| format!("cannot tell whether the database of {owner} has tables"))?
        {
            return Ok(());
        }
    }
    let problem = format!("the project has no SQL for the tables of {}", config.file);
    if args.dry_run {
        eprintln!("naru: {problem}, so a first deployment runs `drizzle-kit generate`");
        return Ok(());
    }
    ensure!(!args.no_build, "{problem}: run `drizzle-kit generate`, or leave out --no-build; {DECLINE}");
    eprintln!("naru: {problem}, so `drizzle-kit generate` writes it: commit its files");
    config
        .generate()
        .await
        .with_context(|| format!("cannot generate the tables of {} ({DECLINE})", config.file))?;
    ensure!(
        has_sql(),
        "{problem}, and drizzle-kit has written none that Naru finds: fix its errors above, if any. If its \
         meta/_journal.json lists migrations that are missing, restore them, or delete that directory `meta`. Name SQL in \
         another place with `--migrations`; {DECLINE}"
    );
    Ok(())
}

/// Returns the migrations that `schema` stands for, which may be none.
///
/// The project's only schema is taken if the database has no tables. Later deployments take the same files, and those that
/// have joined their directory. So no schema reaches a database with tables from elsewhere, and an edit is noticed.
pub async fn settle(
    schema: &UnappliedSchema,
    name: &ApplicationName,
    api: Option<&ApplicationApi>,
    cluster: &NamespaceArgs,
) -> anyhow::Result<BTreeMap<String, String>> {
    let current = match api {
        Some(api) => api.read().await?,
        None => None,
    };
    let has_tables_on_volume = |current: &Application| {
        schema.may_use_volume
            && current.spec.version.migrations.is_none()
            && current.spec.storage.as_ref().is_some_and(|storage| !storage.paths.is_empty())
            && current.status.as_ref().is_some_and(|status| status.version.is_some())
    };
    if current
        .as_ref()
        .is_some_and(|current| declines(current, "migrations") || has_tables_on_volume(current))
    {
        return Ok(BTreeMap::new());
    }
    let Some(files) = default_migrations(schema, name, api, current.as_ref(), cluster).await? else {
        return check(schema, name, api, cluster).await.map(|()| BTreeMap::new());
    };
    if let Some(file) = schema.left_out(files.keys()) {
        let warning = format!(
            "nothing applies {}, since the schema is a file outside its directory: if the database needs it, move the \
             schema there, under a name that sorts first",
            file.display()
        );
        eprintln!("naru: warning: {}", output::printable(&warning, &[]));
    }
    Ok(files)
}

async fn default_migrations(
    schema: &UnappliedSchema,
    name: &ApplicationName,
    api: Option<&ApplicationApi>,
    current: Option<&Application>,
    cluster: &NamespaceArgs,
) -> anyhow::Result<Option<BTreeMap<String, String>>> {
    let Some(api) = api else { return Ok(schema.only_migrations()) };
    let version = current.map(|current| &current.spec.version);
    if let Some(map_name) = version.and_then(|version| version.migrations.as_ref()) {
        let deployed = api.get::<ConfigMap>(map_name).await?.and_then(|map| map.data).unwrap_or_default();
        return Ok(schema.continued_migrations(&deployed));
    }
    let database = DatabaseName {
        owner: version.and_then(owner).unwrap_or(&name.name).into(),
        label: DEFAULT_DATABASE.into(),
    };
    match has_tables(api, &database.owner, |label| label == DEFAULT_DATABASE).await {
        Ok(false) => {}
        Ok(true) if current.is_none_or(may_have_lost_migrations) => {
            return recorded_migrations(schema, api, &database, cluster).await;
        }
        Ok(true) | Err(_) => return Ok(None),
    }
    let Some(files) = schema.only_migrations() else { return Ok(None) };
    let names = files.keys().map(String::as_str).collect::<Vec<_>>().join(", ");
    eprintln!("naru: the database of {} has no tables, so it gets {names}", name.name);
    Ok(Some(files))
}

/// Whether the database may have had migrations that the application's latest version does not name: it is older than the
/// application, or a rollback has returned to a version without any.
fn may_have_lost_migrations(application: &Application) -> bool {
    let Some(status) = application.status.as_ref().filter(|status| status.version.is_some()) else {
        return true;
    };
    status.history.iter().any(|record| {
        record.version.migrations.is_some() && (!record.has_served() || is_reverted(application, record))
    })
}

/// The schema with which `database` has begun, by its own record. `None` if it has its tables from elsewhere.
async fn recorded_migrations(
    schema: &UnappliedSchema,
    api: &ApplicationApi,
    database: &DatabaseName,
    cluster: &NamespaceArgs,
) -> anyhow::Result<Option<BTreeMap<String, String>>> {
    let service = ApiService::new(api.client.clone(), &api.application.namespace);
    let (mut known, mut has_record) = (Vec::new(), false);
    for files in schema.candidate_migrations() {
        let Some(has_had_one) = db::has_had_one(&service, database, &files).await? else { break };
        has_record = true;
        known.extend(has_had_one.then_some(files));
    }
    ensure!(
        !has_record || known.len() == 1,
        "{database} has had migrations, and new ones would be missed, since it is not clear that they are {schema}: {}; \
         {DECLINE}",
        schema.remedy(&cluster.application_flags(&database.owner))
    );
    Ok(known.pop())
}

/// Whether `--unset` has turned the default of `key` off.
fn declines(application: &Application, key: &str) -> bool {
    application.recorded(DECLINED).contains(key)
}

/// Fails if all databases of `schema` are empty, and no version of the application has served. After that, or for a dry run
/// without a cluster's `api`, it only warns on stderr.
async fn check(
    schema: &UnappliedSchema,
    name: &ApplicationName,
    api: Option<&ApplicationApi>,
    cluster: &NamespaceArgs,
) -> anyhow::Result<()> {
    let remedy = format!("{}; {DECLINE}", schema.remedy(&cluster.application_flags(&name.name)));
    let mut message = format!("nothing applies {schema}: {remedy}");
    if let Some(api) = api {
        let is_first = api.read().await?.and_then(|application| application.status?.version).is_none();
        match has_tables(api, &name.name, |label| schema.databases.contains(label)).await {
            Ok(false) => message = format!("the database of {} has no tables, and {message}", name.name),
            Err(error) if is_first => {
                return Err(error).with_context(|| {
                    format!("cannot tell whether the database of {} needs {schema} ({remedy})", name.name)
                });
            }
            Ok(true) | Err(_) => return Ok(()),
        }
        if is_first {
            bail!("{message}");
        }
    }
    eprintln!("naru: warning: {}", output::printable(&message, &[]));
    Ok(())
}

/// Checks the `wanted` application, with the `migrations` and `secrets` of its deployment, before anything is written. A dry
/// run may have no `api`.
pub async fn check_wanted(
    api: Option<&ApplicationApi>,
    wanted: &Application,
    migrations: Option<&ConfigMap>,
    secrets: &BTreeMap<String, String>,
    project: Option<&Plan>,
    args: &DeployArgs,
) -> anyhow::Result<()> {
    let Some(api) = api else { return Ok(()) };
    check_database(api, wanted, migrations, secrets, project, args).await?;
    debug_pages::check(api, &wanted.spec, secrets, project).await
}

async fn check_database(
    api: &ApplicationApi,
    wanted: &Application,
    migrations: Option<&ConfigMap>,
    secrets: &BTreeMap<String, String>,
    project: Option<&Plan>,
    args: &DeployArgs,
) -> anyhow::Result<()> {
    let (name, version) = (&api.application.name, &wanted.spec.version);
    let status = api.read().await?.and_then(|current| current.status).unwrap_or_default();
    let serving = status.version.and_then(|number| status.record(number));
    let database =
        DatabaseName { owner: owner(version).unwrap_or(name).into(), label: DEFAULT_DATABASE.into() };
    let flags = args.cluster.application_flags(&database.owner);
    let is_filled = async || {
        let found = has_tables(api, &database.owner, |label| label == DEFAULT_DATABASE).await;
        found.with_context(|| format!("cannot read the database {database}"))
    };
    let is_unset = |key: &str| args.settings.unset.iter().any(|unset| unset == key);

    if let Some(files) = migrations.and_then(|map| map.data.as_ref()) {
        let is_needed = match is_filled().await {
            // New code for the same schema can be deployed while the data store is down.
            Err(_) if serving.is_some_and(|record| record.version.migrations == version.migrations) => false,
            found => found?,
        };
        if is_needed {
            let service = ApiService::new(api.client.clone(), &api.application.namespace);
            db::check_migrations(&service, &database, files, &flags).await?;
        }
    }
    let Some(project) = project else { return Ok(()) };

    let paths = wanted.spec.storage.as_ref().map(|storage| &storage.paths[..]).unwrap_or_default();
    let hidden = project.files_under_volume(paths)?;
    if !declines(wanted, "migrations")
        && let Some(file) = project
            .replaced_databases()?
            .iter()
            .find(|file| hidden.iter().all(|other| other.as_os_str() != file.as_str()))
    {
        ensure!(
            is_filled().await?,
            "for {file}, `sqlite3` would open the database of {name}, which is empty: run \
             `naru db import {flags} {}` first. To begin without its content, list the file in .naruignore. If the \
             application only reads it, open it as `file:{file}?mode=ro`, or give `--unset migrations`",
            project.argument(file)
        );
    }

    let lacks_release = version.release.is_empty() && !declines(wanted, "release");
    if serving.is_none()
        && version.release.is_empty()
        && version.migrations.is_none()
        && !declines(wanted, "migrations")
        && project.unapplied_schema(&args.settings.program).is_none()
        && let Some(file) = project.query_without_tables()?
    {
        ensure!(
            is_filled().await?,
            "{file} queries tables, but the database of {name} has none, and no code seems to create them: put the \
             statements that do into migrations/0001.sql; {DECLINE}"
        );
    }
    // A Linux server has its database on its volume.
    if project.linux_reason().is_some()
        && lacks_release
        && !paths.is_empty()
        && !version.env.values().any(|value| value.starts_with("postgres") || value.starts_with("mysql"))
        && let Some(setup) = project.unreached_table_setup()?
        && serving.is_none()
        && api.claim().await?.is_none()
    {
        bail!("{}", missing_tables(&setup, name, &args.cluster.application_flags(name)));
    }

    let Some(files) = project.database_paths()? else { return Ok(()) };
    // The values of secrets are not read, so nothing is known of a path that has one.
    let (variables, stored) = (files.variables(), api.secret_names().await?);
    let is_secret = |variable: &&str| stored.contains(*variable) || secrets.contains_key(*variable);
    if variables.iter().any(is_secret) || (!variables.is_empty() && !wanted.spec.secrets.is_empty()) {
        return Ok(());
    }
    if !is_unset("migrations")
        && let Some(record) = serving
    {
        moved_database::check(api, &database, &files, [&record.version, version], paths, &flags).await?;
    }
    let mut values = variables.iter().filter_map(|variable| version.env.get(*variable));
    let uses_server = values.any(|value| value.contains("://") && !value.starts_with("sqlite"));
    // A default schema goes to the replicated database, and the code may open a file on the volume.
    let may_miss_schema = !paths.is_empty() && project.unapplied_schema(&args.settings.program).is_some();
    if lacks_release
        && (version.migrations.is_none() || may_miss_schema)
        && !uses_server
        && let Some(setup) = project.unreached_table_setup()?
        // A volume that exists may have the tables.
        && (paths.is_empty() || api.claim().await?.is_none())
    {
        let message = missing_tables(&setup, name, &args.cluster.application_flags(name));
        if serving.is_none() {
            ensure!(is_filled().await?, "{message}");
        } else if is_filled().await.is_ok_and(|is_filled| !is_filled) {
            eprintln!("naru: warning: {}", output::printable(&message, &[]));
        }
    }
    Ok(())
}

/// `flags` name the application for `naru task`.
fn missing_tables(setup: &TableSetup, name: &str, flags: &str) -> String {
    let remedy = match &setup.command {
        Some(command) => format!(
            "deploy with `--unset release`, and then run `naru task {flags} -- {command}` once, also if that deployment \
             fails for lack of the tables. If that code keeps existing rows, you can instead put `release = \"{command}\"` at the top of naru.toml"
        ),
        None => "move that code into a script of its own, and put `release = \"python SCRIPT\"` at the top of naru.toml, \
                 which runs it for each version; to deploy without tables, give `--unset release`"
            .to_owned(),
    };
    format!(
        "the database of {name} has no tables, and {} creates them only when it runs as a script or a command, which Naru does not do: {remedy}",
        setup.file
    )
}

/// The owner of the databases, if a patch names another than the application.
fn owner(version: &Version) -> Option<&str> {
    let [sqlite, ..] = DATA_STORE_ANNOTATIONS;
    version.pod_template_patch.as_ref()?.0["metadata"]["annotations"][sqlite].as_str()
}

/// Whether one of the databases of `owner` whose labels are `chosen` has a table.
async fn has_tables(api: &ApplicationApi, owner: &str, chosen: impl Fn(&str) -> bool) -> Result<bool, Error> {
    let service = ApiService::new(api.client.clone(), &api.application.namespace);
    let Response::Databases(databases) = service.call(Request::ListDatabases(Some(owner.into()))).await?
    else {
        return Err(Error::unexpected_response());
    };
    // The first page has only SQLite's header and the list of tables.
    Ok(databases.iter().any(|database| database.page_count > 1 && chosen(&database.name.label)))
}
