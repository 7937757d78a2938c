//! `naru db`: the SQLite databases in the cluster's data store.
//!
//! **Invariant:** this process never opens a database or a file with SQLite. A tenant can write any bytes to its database, and
//! this process has the credentials of an administrator, so SQLite runs in a confined child.

mod child; // SQLite's process.
mod confinement;
mod database; // One database, as the flags name it.
mod files; // Import and export.
mod history; // Restore points.
mod migrations; // Compares them with a database's record.
mod parent; // Starts SQLite's process, and relays its requests.
mod pipe; // The messages between the two.
mod rows; // Prints the rows of queries.

use std::io::{self, IsTerminal as _};

use anyhow::{Context as _, bail};
use naru_data_client::{
    DataService, Error, Request, Response,
    databases::{DatabaseName, DatabaseOperation},
};

use self::database::{Database, size, time};
use crate::{
    args::{DatabaseArgs, DbCommand, TargetArgs},
    output,
    progress::human_size,
};

pub use child::run_process;
pub use migrations::{check_migrations, has_had_one};

pub async fn run(command: DbCommand) -> anyhow::Result<()> {
    match command {
        DbCommand::Ls { target } => list(&target).await,
        DbCommand::Sql { sql, database } => run_sql(&database, sql).await,
        DbCommand::Import { file, database } => {
            files::import(&Database::connect(&database).await?, &file).await
        }
        DbCommand::Export { file, force, database } => {
            files::export(&Database::connect(&database).await?, &file, force).await
        }
        DbCommand::History { database } => history::list(&Database::connect(&database).await?).await,
        DbCommand::Restore { at, to, database } => {
            history::restore(&Database::connect(&database).await?, at, to.as_deref()).await
        }
        DbCommand::Rm { yes, database } => remove(&Database::connect(&database).await?, yes).await,
    }
}

/// The first value of a query's first row. It is not trusted.
pub async fn first_value(
    service: &(dyn DataService + 'static),
    name: &DatabaseName,
    sql: String,
) -> anyhow::Result<Option<String>> {
    let mut value: Option<String> = None;
    let on_rows = |rows: pipe::Rows| -> anyhow::Result<()> {
        if value.is_none() {
            value = rows.values.into_iter().flatten().next();
        }
        Ok(())
    };
    parent::run_sql(service, name, sql, on_rows).await?;
    Ok(value)
}

async fn list(target: &TargetArgs) -> anyhow::Result<()> {
    let (cluster, owner) = (target.connect().await?, target.optional_application()?);
    let listed = cluster.service.call(Request::ListDatabases(owner.clone())).await;
    let Response::Databases(databases) = listed.context("cannot list the databases")? else {
        bail!(Error::unexpected_response());
    };
    if databases.is_empty() {
        let subject = owner.unwrap_or_else(|| format!("the namespace {}", cluster.namespace));
        eprintln!("naru: {subject} has no databases");
        return Ok(());
    }
    let rows = databases.into_iter().map(|database| {
        let (stored, written) = (human_size(database.stored_bytes), time(database.written));
        [database.name.owner, database.name.label, size(database.page_count), stored, written]
    });
    output::say(output::table(["APPLICATION", "DATABASE", "SIZE", "STORED", "WRITTEN"], rows))
}

async fn run_sql(args: &DatabaseArgs, sql: Option<String>) -> anyhow::Result<()> {
    let database = Database::connect(args).await?;
    if database.head().await?.page_count == 0 {
        // Any other name is more likely a mistake than the wish for a new database.
        if !(database.is_deployed && database.name.label == "default") {
            return Err(database.not_found());
        }
        eprintln!("naru: the database {} is empty so far", database.name);
    }
    let sql = match sql {
        Some(sql) => sql,
        None => {
            if io::stdin().is_terminal() {
                eprintln!("naru: type the statements, and then Ctrl-D");
            }
            crate::stdin::read_text()?
        }
    };
    // Both `sqlite3 .dump` and `wrangler d1 export` begin with a pragma about foreign keys.
    let is_dump = sql.lines().next().is_some_and(|line| line.contains("foreign_keys="));
    let mut printer = rows::Printer::new(io::stdout().is_terminal(), output::say);
    let result =
        parent::run_sql(&*database.cluster.service, &database.name, sql, |rows| printer.print(rows)).await;
    printer.flush()?;
    let hint = if is_dump { " (to load a dump, use `naru db import`)" } else { "" };
    result.with_context(|| format!("cannot run the statements on {}{hint}", database.name))
}

async fn remove(database: &Database<'_>, is_confirmed: bool) -> anyhow::Result<()> {
    let Some(latest) = database.history(None).await?.into_iter().next() else {
        return Err(database.not_found());
    };
    let subject =
        format!("the database {} ({}) with all its history", database.name, size(latest.page_count));
    if !is_confirmed {
        output::confirm_deletion(&subject)?;
    }
    database
        .call(DatabaseOperation::Delete)
        .await
        .with_context(|| format!("cannot delete {}", database.name))?;
    output::say(format_args!("deleted {subject}"))
}
