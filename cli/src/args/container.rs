//! Flags that configure a program's container, for `naru run`, `naru dev` and `naru deploy`.

use std::{collections::BTreeMap, path::PathBuf};

use anyhow::{Context as _, bail};
use clap::Args;

use super::checks;
use crate::dotenv;

/// The settings that `naru dev`, `naru run` and `naru deploy` share. Each takes precedence over `naru.toml`.
#[derive(Debug, Clone, Default, Args)]
pub struct ProgramArgs {
    #[command(flatten)]
    pub environment: EnvironmentArgs,
    /// An environment variable that is kept in a Secret; a name alone takes its value from this shell. May be repeated.
    #[arg(long, value_name = "NAME[=VALUE]")]
    pub secret: Vec<String>,
    /// A directory of migrations for the SQLite database. Each is applied once, in the order of their numbers.
    #[arg(long, value_name = "DIR")]
    pub migrations: Option<PathBuf>,
    /// Spin's runtime configuration, which names backends such as Redis and S3. It is kept in a Secret.
    #[arg(long, value_name = "FILE")]
    pub runtime_config: Option<PathBuf>,
    /// The memory limit of a pod, such as 128Mi.
    #[arg(long, value_name = "SIZE", value_parser = checks::size)]
    pub memory: Option<String>,
    /// The CPU limit of a pod, such as 500m for half a core.
    #[arg(long, value_name = "CORES", value_parser = checks::cores)]
    pub cpu: Option<String>,
    /// How long a WebAssembly guest may take to begin a response.
    #[arg(long, value_name = "TIME", value_parser = checks::timeout)]
    pub request_timeout: Option<String>,
    /// The program's arguments.
    #[arg(last = true, value_name = "ARGS")]
    pub args: Vec<String>,
}

impl ProgramArgs {
    /// The files and directories that the flags name.
    pub fn files(&self) -> impl Iterator<Item = &PathBuf> {
        self.environment.env_file.iter().chain(&self.migrations).chain(&self.runtime_config)
    }
}

/// The environment of a program.
#[derive(Debug, Clone, Default, Args)]
pub struct EnvironmentArgs {
    /// An environment variable; a name alone takes its value from this shell. May be repeated.
    #[arg(short, long, value_name = "NAME[=VALUE]")]
    pub env: Vec<String>,
    /// A .env file, with a NAME=VALUE on each line. --env takes precedence. May be repeated.
    #[arg(long, value_name = "FILE")]
    pub env_file: Vec<PathBuf>,
}

impl EnvironmentArgs {
    /// The variables of all files and flags. The values of flags are literal.
    ///
    /// # Errors
    /// If a file cannot be read, a name is invalid, or a name without a value is not set in this process.
    pub fn variables(&self) -> anyhow::Result<BTreeMap<String, String>> {
        let mut variables = BTreeMap::new();
        for file in &self.env_file {
            variables.extend(dotenv::read(file).context("--env-file")?);
        }
        for text in &self.env {
            variables.extend([variable(text).context("--env")?]);
        }
        Ok(variables)
    }
}

/// Parses `NAME=VALUE`, or `NAME` for this process's value. Errors never contain a value, which may be secret.
pub fn variable(text: &str) -> anyhow::Result<(String, String)> {
    let (name, value) = text.split_once('=').map_or((text, None), |(name, value)| (name, Some(value)));
    if name.is_empty() || !name.bytes().all(|byte| byte.is_ascii_graphic()) {
        bail!("a variable must be NAME=VALUE, with no space in its name");
    }
    let value = value.map(str::to_owned).or_else(|| std::env::var(name).ok());
    Ok((name.to_owned(), value.with_context(|| format!("{name} is not set here: write {name}=VALUE"))?))
}

/// Parses the path of a directory in a container. Returns it without needless slashes and dots.
pub fn container_dir(text: &str) -> Result<String, String> {
    let names: Vec<_> = text.split('/').filter(|name| !matches!(*name, "" | ".")).collect();
    let is_valid = text.starts_with('/') && !names.is_empty() && !names.contains(&"..");
    is_valid
        .then(|| format!("/{}", names.join("/")))
        .ok_or_else(|| "must be an absolute path, such as /data".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn variables(file_text: &str, flags: &[&str]) -> anyhow::Result<Vec<String>> {
        let file = tempfile::NamedTempFile::new()?;
        std::fs::write(&file, file_text)?;
        let env = flags.iter().map(ToString::to_string).collect();
        let variables = EnvironmentArgs { env, env_file: vec![file.path().into()] }.variables()?;
        Ok(variables.into_iter().map(|(name, value)| format!("{name}={value}")).collect())
    }

    #[test]
    fn flags_take_precedence_over_files() {
        let found = variables("# A comment\n\nA=1\r\n  B=x=y\nC=\n", &["A=2"]).unwrap();
        assert_eq!(found, ["A=2", "B=x=y", "C="]);
    }

    #[test]
    fn a_bad_line_is_named_by_its_number_only() {
        let error = format!("{:#}", variables("A=1\nB=a secret\n", &[]).unwrap_err());
        assert!(error.starts_with("--env-file: line 2 of") && !error.contains("secret"), "{error}");
        assert!(variables("", &["NARU_TEST_NOT_SET"]).is_err());
    }
}
