//! The flags of `naru run`, `naru dev` and `naru deploy` that override `naru.toml`.

use std::{collections::BTreeMap, path::PathBuf};

use anyhow::{Context as _, bail};
use clap::{Args, ValueEnum, value_parser};
use serde::{Deserialize, Serialize};

use crate::{checks, dotenv};

/// The settings of `naru deploy`.
#[derive(Debug, Default, PartialEq, Eq, Args)]
pub struct DeploymentArgs {
    #[command(flatten)]
    pub program: ProgramArgs,
    /// Remove a variable or a secret; or else a setting, by its key in naru.toml, such as limits.memory. May be repeated.
    #[arg(long, value_name = "NAME")]
    pub unset: Vec<String>,
    /// The clients that can reach the application [default: public, or none for a program without HTTP].
    #[arg(long, value_name = "HOW", value_enum)]
    pub expose: Option<Expose>,
    /// A host name of the application, perhaps with a path, as in shop.example.com/api. May be repeated [default: a name under the cluster's domain, or under .localhost].
    #[arg(long, value_parser = checks::host)]
    pub host: Vec<String>,
    /// A Secret of the type kubernetes.io/tls with your own certificate for the hosts.
    #[arg(long, value_name = "NAME", value_parser = checks::object_name)]
    pub tls_secret: Option<String>,
    /// Run this many pods [default: 1, or 2 on several nodes for an HTTP service without a volume].
    #[arg(long, value_name = "N", value_parser = value_parser!(u16).range(1..))]
    pub replicas: Option<u16>,
    /// After this time without requests, unload a WebAssembly service, and scale any other server to zero [default: 1m for a
    /// WebAssembly service; others keep running].
    #[arg(long, value_name = "TIME", value_parser = checks::idle_timeout)]
    pub idle_timeout: Option<String>,
    /// Delete the pods of an idle application. Its next request then needs the control plane.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub scale_to_zero: Option<bool>,
    /// The port on which a Linux container or a WebAssembly command listens [default: the image's EXPOSE, or 8080].
    #[arg(long, value_parser = value_parser!(u16).range(1..))]
    pub port: Option<u16>,
    /// A path that must respond with success before a pod gets requests, such as /healthz.
    #[arg(long, value_name = "PATH", value_parser = checks::url_path)]
    pub health_path: Option<String>,
    /// The size of the claim for kept directories [default: 1Gi].
    #[arg(long, value_name = "SIZE", value_parser = checks::size)]
    pub storage: Option<String>,
    /// A directory of the container that the claim keeps, beside each VOLUME of the image. May be repeated.
    #[arg(long, value_name = "PATH", value_parser = checks::container_dir)]
    pub storage_path: Vec<String>,
    /// Add nothing to the claim, since neither a VOLUME nor the files that a server writes need to last. Give it for each version.
    #[arg(long, conflicts_with_all = ["storage", "storage_path"])]
    pub no_storage: bool,
    /// Deploy although Naru does not provide this import or binding, such as acme:mail/send or AI. A call of it fails. May be repeated.
    #[arg(long, value_name = "NAME")]
    pub allow_missing: Vec<String>,
    /// Deploy a project although the application changes from WebAssembly to a Linux container, from the interpreter to workerd, or back.
    #[arg(long)]
    pub change_kind: bool,
}

/// The value of `--expose`. It is read as users write it, and serialized as an Application has it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all(deserialize = "lowercase"))]
pub enum Expose {
    /// HTTP at its hosts, and in the cluster.
    Public,
    /// HTTP in the cluster only.
    Private,
    /// Plain TCP in the cluster only.
    #[serde(rename(serialize = "TCP", deserialize = "tcp"))]
    Tcp,
    /// No port, as for a worker.
    None,
}

/// The settings that `naru dev`, `naru run` and `naru deploy` share. Each takes precedence over `naru.toml`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Args)]
pub struct ProgramArgs {
    #[command(flatten)]
    pub environment: EnvironmentArgs,
    /// An environment variable that is kept in a Secret; a name alone takes its value from this shell. May be repeated.
    #[arg(long, value_name = "NAME[=VALUE]")]
    pub secret: Vec<String>,
    /// A directory of migrations for the SQLite database, or one .sql file. Each is applied once, in the order of their numbers.
    #[arg(long, value_name = "PATH")]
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
#[derive(Debug, Clone, Default, PartialEq, Eq, Args)]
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
    /// If a file cannot be read, a name or a value is invalid, or a name without a value is not set in this process.
    pub fn variables(&self) -> anyhow::Result<BTreeMap<String, String>> {
        let mut variables = BTreeMap::<String, String>::new();
        for file in &self.env_file {
            variables.extend(dotenv::read(file).context("--env-file")?);
        }
        if let Some((name, _)) = variables.iter().find(|(_, value)| value.contains('\0')) {
            bail!(
                "--env-file: the value of {name} cannot have a zero byte: encode it, for example in Base64"
            );
        }
        for text in &self.env {
            // For Wrangler, this flag chooses an environment.
            if crate::environment::label(text).is_ok_and(|label| label == *text)
                && std::env::var_os(text).is_none()
            {
                bail!(
                    "--env sets a variable: write {text}=VALUE, or choose an environment with --environment {text}"
                );
            }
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

    #[test]
    fn a_zero_byte_is_refused() {
        let error = variables("A=hunter2\0x\n", &[]).unwrap_err().to_string();
        assert!(error.contains("A cannot have a zero byte") && !error.contains("hunter2"), "{error}");
    }
}
