//! The messages between `naru db` and SQLite's process, on its standard input and output: each is a length and postcard.

use std::{
    ffi::OsString,
    io::{self, Read},
};

use naru_data_client::databases::{DatabaseName, DatabaseOperation};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::migrations::MigrationFiles;

/// The files of [`Job::Normalize`], in the process's directory.
pub const SOURCE_FILE: &str = "source.db";
pub const TARGET_FILE: &str = "target.db";
/// The largest message from SQLite's process.
pub const MAX_REPORT_BYTES: usize = 256 << 20;
/// The variable with which a host that cannot confine processes runs them all the same, as it does workers.
pub const ALLOW_UNCONFINED: &str = "NARU_ALLOW_UNCONFINED_WORKER";

/// The first message to the process. All others are the results of its requests.
#[derive(Serialize, Deserialize)]
pub enum Job {
    Sql { name: DatabaseName, sql: String, scratch_dir: OsString },
    CompareMigrations { name: DatabaseName, migrations: MigrationFiles },
    Normalize { migrations: MigrationFiles },
}

/// A message from the process, which is not trusted.
#[derive(Serialize, Deserialize)]
pub enum Report {
    /// It names no database: the parent knows the only one.
    Request(DatabaseOperation),
    Rows(Rows),
    Progress(String),
    Migrations(MigrationReport),
    Finished(Result<(), String>),
}

/// See [`naru_wasi_shim::MigrationStatus`].
#[derive(Default, Serialize, Deserialize)]
pub struct MigrationReport {
    /// Their names.
    pub edited: Vec<String>,
    pub may_repeat: bool,
    /// Whether Naru's record has one of them, by its name or by its content. `None` if the database has no such record.
    pub has_had_one: Option<bool>,
}

/// Some rows of one statement.
#[derive(Serialize, Deserialize)]
pub struct Rows {
    pub columns: Vec<String>,
    pub values: Vec<Vec<String>>,
}

pub fn encode(message: &impl Serialize) -> Vec<u8> {
    let body = postcard::to_vec(message).expect("messages are plain data");
    [&(body.len() as u64).to_be_bytes()[..], &body].concat()
}

/// Reads a message of the parent.
pub fn read<T: DeserializeOwned>(input: &mut impl Read) -> io::Result<T> {
    let mut length = [0; 8];
    input.read_exact(&mut length)?;
    let mut body = vec![0; u64::from_be_bytes(length) as usize];
    input.read_exact(&mut body)?;
    postcard::from_bytes(&body).map_err(|error| io::Error::other(error.to_string()))
}
