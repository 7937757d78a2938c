//! The flags of a session, with the files that they name read and checked.

use std::{collections::BTreeMap, path::PathBuf};

use anyhow::Context as _;
use naru_project::ProgramArgs;

use crate::args::{SessionArgs, Volume};

#[derive(Debug, Clone, Default)]
pub struct Settings {
    pub kubeconfig: Option<PathBuf>,
    /// The names of all members, if the program is one. They have a cluster of their own.
    pub members: Vec<String>,
    pub local_port: Option<u16>,
    pub container_port: Option<u16>,
    /// The files that these name are read again for each version.
    pub program: ProgramArgs,
    /// With absolute sources, which exist.
    pub volumes: Vec<Volume>,
    /// The SQL of each `--sqlite`, under file names that sort in the order of the flags.
    pub migrations: BTreeMap<String, String>,
}

impl Settings {
    pub fn is_member(&self) -> bool {
        !self.members.is_empty()
    }

    pub fn read(args: SessionArgs) -> anyhow::Result<Self> {
        let absolute = |volume: Volume| {
            let source = volume.source.canonicalize().with_context(|| {
                format!("cannot use {} for --volume; create it first", volume.source.display())
            })?;
            source.to_str().with_context(|| format!("the path {} is not UTF-8", source.display()))?;
            anyhow::Ok(Volume { source, ..volume })
        };
        args.program.environment.variables()?;
        Ok(Self {
            kubeconfig: args.kubeconfig,
            members: Vec::new(),
            local_port: args.port.map(|ports| ports.local),
            container_port: args.port.and_then(|ports| ports.container),
            volumes: args.volume.into_iter().map(absolute).collect::<Result<_, _>>()?,
            migrations: read_migrations(&args.sqlite)?,
            program: args.program,
        })
    }
}

fn read_migrations(values: &[String]) -> anyhow::Result<BTreeMap<String, String>> {
    let mut migrations = BTreeMap::new();
    for (number, value) in (1..).zip(values) {
        let sql = match value.strip_prefix('@') {
            Some(path) => naru_project::read_text(path.as_ref()).context("cannot use a file for --sqlite")?,
            None => value.clone(),
        };
        migrations.insert(format!("{number:04}.sql"), sql);
    }
    Ok(migrations)
}
