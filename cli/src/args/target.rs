//! The flags with which every command chooses its cluster, namespace and application.

use std::path::{Path, PathBuf};

use clap::Args;
use naru_project::Plan;

use super::values::{name, non_empty};

/// Chooses an application.
#[derive(Debug, Clone, Args)]
pub struct TargetArgs {
    /// The application [default: that of the project in this directory].
    #[arg(long, value_name = "NAME", value_parser = non_empty)]
    pub app: Option<String>,
    #[command(flatten)]
    pub cluster: NamespaceArgs,
}

/// [`TargetArgs`] for a command that also takes the application as its argument.
#[derive(Debug, Args)]
pub struct NamedTargetArgs {
    /// The application, as with --app.
    #[arg(value_parser = non_empty, conflicts_with = "app")]
    name: Option<String>,
    #[command(flatten)]
    flags: TargetArgs,
}

/// Chooses a cluster and a namespace in it.
#[derive(Debug, Clone, Args)]
pub struct NamespaceArgs {
    /// The kubeconfig of the cluster [default: that of kubectl if it is Naru, else ~/.naru/kubeconfig].
    #[arg(long, value_name = "FILE")]
    pub kubeconfig: Option<PathBuf>,
    /// The namespace [default: that of the kubeconfig].
    #[arg(short, long, value_parser = name)]
    pub namespace: Option<String>,
    /// An environment of naru.toml or the wrangler file, such as staging. It is a namespace with its own data and secrets.
    #[arg(long, value_parser = non_empty)]
    pub environment: Option<String>,
}

impl NamespaceArgs {
    /// The namespace that the flags choose. `default` is that of the kubeconfig.
    pub fn namespace_or(&self, default: &str) -> anyhow::Result<String> {
        let base = self.namespace.as_deref().unwrap_or(default);
        Ok(naru_project::environment_namespace(base, self.environment.as_deref())?)
    }

    /// The flags that name an application in another command. Without the namespace or the kubeconfig, that command could
    /// change another cluster's data.
    pub fn application_flags(&self, name: &str) -> String {
        let namespace = self.namespace.iter().map(|namespace| format!("-n {namespace}"));
        let environment = self.environment.iter().map(|environment| format!("--environment {environment}"));
        let kubeconfig = self.kubeconfig.iter().map(|path| format!("--kubeconfig {}", path.display()));
        [format!("--app {name}")]
            .into_iter()
            .chain(namespace)
            .chain(environment)
            .chain(kubeconfig)
            .collect::<Vec<_>>()
            .join(" ")
    }
}

impl TargetArgs {
    /// The value of `--app`, or else the name of the project in the current directory.
    pub fn application(&self) -> anyhow::Result<String> {
        match &self.app {
            Some(name) => Ok(name.clone()),
            None => naru_project::default_application_name(self.cluster.environment.as_deref()),
        }
    }

    /// As [`TargetArgs::application`], but `None` if no flag names one, and the directory has no single project.
    pub fn optional_application(&self) -> anyhow::Result<Option<String>> {
        // A project that cannot be read is an error: the command would otherwise act on something else.
        let here = Path::new(".");
        let is_unnamed =
            self.app.is_none() && (naru_project::has_members(here) || matches!(Plan::detect(here), Ok(None)));
        (!is_unnamed).then(|| self.application()).transpose()
    }
}

impl NamedTargetArgs {
    /// The same choice, with the argument as `--app`.
    pub fn flags(&self) -> TargetArgs {
        TargetArgs {
            app: self.name.clone().or_else(|| self.flags.app.clone()),
            cluster: self.flags.cluster.clone(),
        }
    }
}
