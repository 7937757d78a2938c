//! Flags of `naru run`, `naru dev` and `naru new`.

use std::{path::PathBuf, str::FromStr};

use clap::Args;
use naru_project::{Language, ProgramArgs};

#[derive(Debug, Args)]
pub struct RunArgs {
    /// A .wasm file, the directory of a project that is built, or the name of an image.
    #[arg(value_name = "FILE|DIR|IMAGE")]
    pub source: String,
    #[command(flatten)]
    pub session: SessionArgs,
}

#[derive(Debug, Args)]
pub struct DevArgs {
    /// The project's directory, or a .wasm file that another tool builds.
    #[arg(value_name = "DIR", default_value = ".")]
    pub dir: PathBuf,
    #[command(flatten)]
    pub session: SessionArgs,
}

/// The flags that `naru run` and `naru dev` share.
#[derive(Debug, Args)]
pub struct SessionArgs {
    /// The port on localhost; 0 chooses a free one. CONTAINER is the port on which the program listens, if that is not
    /// 8080 or the port in naru.toml. A wasi:http component needs none [default: the first free port from 8080].
    #[arg(short, long, value_name = "LOCAL[:CONTAINER]")]
    pub port: Option<PortMapping>,
    #[command(flatten)]
    pub program: ProgramArgs,
    /// An environment of naru.toml or the wrangler file, whose settings are used.
    #[arg(long)]
    pub environment: Option<String>,
    /// Show a directory or file of this host to the program at PATH; with :ro, read-only. May be repeated.
    #[arg(long, value_name = "DIR:PATH[:ro]")]
    pub volume: Vec<Volume>,
    /// SQL, or @ and a file of it, to apply to the default SQLite database before the program starts. May be repeated.
    #[arg(long, value_name = "SQL|@FILE", conflicts_with = "migrations")]
    pub sqlite: Vec<String>,
    /// The kubeconfig of the cluster [default: a Naru cluster that is running, else a temporary one].
    #[arg(long, value_name = "FILE")]
    pub kubeconfig: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub struct NewArgs {
    /// The name of the service, and of the directory to create.
    #[arg(value_name = "NAME")]
    pub name: PathBuf,
    /// The programming language.
    #[arg(short, long, value_enum, default_value_t = Language::Rust)]
    pub language: Language,
}

/// The value of `--port`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PortMapping {
    pub local: u16,
    pub container: Option<u16>,
}

impl FromStr for PortMapping {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parsed = || match text.split_once(':') {
            None => Some(Self { local: text.parse().ok()?, container: None }),
            Some((local, container)) => {
                let container = container.parse().ok().filter(|port| *port != 0)?;
                Some(Self { local: local.parse().ok()?, container: Some(container) })
            }
        };
        parsed().ok_or("must be one port or two, such as 3000 or 3000:80")
    }
}

/// The value of `--volume`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Volume {
    /// The path on this host.
    pub source: PathBuf,
    /// The path in the container.
    pub path: String,
    pub is_read_only: bool,
}

impl FromStr for Volume {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let read_only = text.strip_suffix(":ro");
        match read_only.unwrap_or(text).rsplit_once(':') {
            Some((source, path)) if !source.is_empty() && path.starts_with('/') => {
                Ok(Self { source: source.into(), path: path.into(), is_read_only: read_only.is_some() })
            }
            _ => Err("must be a directory and an absolute path, such as ./data:/data or ./data:/data:ro"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_and_volumes_are_written_as_for_docker() {
        assert_eq!("0".parse(), Ok(PortMapping { local: 0, container: None }));
        assert_eq!("3000:80".parse(), Ok(PortMapping { local: 3000, container: Some(80) }));
        assert!(
            ["", "80:0", "80:", "70000", "1:2:3"].iter().all(|text| text.parse::<PortMapping>().is_err())
        );
        let volume = Volume { source: "a:b".into(), path: "/data".into(), is_read_only: true };
        assert_eq!("a:b:/data:ro".parse(), Ok(volume));
        assert!(["data", "a:data", ":/data", "a:/data:z"].iter().all(|text| text.parse::<Volume>().is_err()));
    }
}
