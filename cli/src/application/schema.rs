//! Stops a first deployment whose database would have no tables, although the project has SQL files.

use anyhow::{Context as _, bail};
use naru_application::names::ApplicationName;
use naru_data_client::{DataService as _, Error, Request, Response};
use naru_project::UnappliedSchema;

use super::api::ApplicationApi;
use crate::{args::NamespaceArgs, data::ApiService, output};

const DECLINE: &str = "to deploy without that SQL, give `--unset migrations`";

/// Fails if all databases of `schema` are empty, and no version of the application has served. After that, or for a dry run
/// without a cluster's `api`, it only warns on stderr.
pub async fn check(
    schema: &UnappliedSchema,
    name: &ApplicationName,
    api: Option<&ApplicationApi>,
    cluster: &NamespaceArgs,
) -> anyhow::Result<()> {
    let remedy = format!("{}; {DECLINE}", schema.remedy(&cluster.application_flags(&name.name)));
    let mut message = format!("nothing applies {schema}: {remedy}");
    if let Some(api) = api {
        let is_first = api.read().await?.and_then(|application| application.status?.version).is_none();
        match has_tables(api, schema).await {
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

async fn has_tables(api: &ApplicationApi, schema: &UnappliedSchema) -> Result<bool, Error> {
    let service = ApiService::new(api.client.clone(), &api.application.namespace);
    let Response::Databases(databases) =
        service.call(Request::ListDatabases(Some(api.application.name.clone()))).await?
    else {
        return Err(Error::unexpected_response());
    };
    // The first page has only SQLite's header and the list of tables.
    Ok(databases
        .iter()
        .any(|database| database.page_count > 1 && schema.databases.contains(&database.name.label)))
}
