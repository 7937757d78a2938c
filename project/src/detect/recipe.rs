//! The ways in which a project is built, and what the manifests of each declare.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
};

use toml::Table;

use super::{
    cargo::Cargo,
    custom::{Component, Image},
    dockerfile::Dockerfile,
    javascript::JavaScript,
    npm::Npm,
    pyproject::Pyproject,
    python::Python,
    server::{Language, Server},
    site::Site,
    spin::Spin,
    wash::Wash,
};
use crate::{
    manifest::{
        compose::Service,
        declared::DeclaredBindings,
        naru_toml::{FILE_NAME, Kind},
        package_name, text_at,
    },
    origin::{Decided, Origin},
    tree::{Tree, read_json, read_toml},
};

/// How a project becomes a program.
pub enum Recipe {
    Image(Image),
    Dockerfile(Dockerfile),
    Component(Component),
    Pyproject(Pyproject),
    Cargo(Cargo),
    Npm(Npm),
    Spin(Spin),
    Wash(Box<Wash>),
    JavaScript(Box<JavaScript>),
    Python(Python),
    Server(Box<Server>),
    Site(Site),
}

impl Recipe {
    /// The value of `kind` that chooses it.
    pub fn kind(&self) -> Kind {
        match self {
            Self::Image(_) => Kind::Image,
            Self::Dockerfile(_) => Kind::Dockerfile,
            Self::Component(_) | Self::Pyproject(_) => Kind::Component,
            Self::Cargo(_) => Kind::Rust,
            Self::Npm(_) => Kind::Npm,
            Self::Spin(_) => Kind::Spin,
            Self::Wash(_) => Kind::Wash,
            Self::JavaScript(_) => Kind::JavaScript,
            Self::Python(_) => Kind::Python,
            Self::Server(server) => match server.language {
                Language::Node(_) => Kind::Node,
                Language::Python(_) => Kind::PythonLinux,
                Language::Go(_) => Kind::Go,
            },
            Self::Site(_) => Kind::Site,
        }
    }

    /// The file by which the project was recognized. `naru dev` makes a new plan when it changes.
    pub fn manifest(&self) -> &Path {
        match self {
            Self::Image(Image { manifest, .. })
            | Self::Dockerfile(Dockerfile { manifest, .. })
            | Self::Component(Component { manifest, .. })
            | Self::Pyproject(Pyproject { manifest, .. })
            | Self::Cargo(Cargo { manifest, .. })
            | Self::Npm(Npm { manifest, .. })
            | Self::Spin(Spin { manifest, .. })
            | Self::Python(Python { manifest, .. })
            | Self::Site(Site { manifest, .. }) => manifest,
            Self::Wash(wash) => &wash.manifest,
            Self::JavaScript(javascript) => &javascript.manifest,
            Self::Server(server) => match &server.language {
                Language::Node(node) => &node.manifest,
                Language::Python(python) => &python.manifest,
                Language::Go(go) => &go.manifest,
            },
        }
    }

    /// The name in its manifests, which need not be valid for a Service.
    pub fn declared_name(&self, tree: &Tree) -> anyhow::Result<Option<Decided<String>>> {
        let in_toml = |path: &Path, keys: &[&[&str]]| -> anyhow::Result<_> {
            let (table, file) = (read_toml(path)?, tree.relative(path).display().to_string());
            Ok(keys
                .iter()
                .find_map(|key| Some(Origin::key(&file, key.join(".")).decides(text_at(&table, key)?))))
        };
        let pyproject = tree.path("pyproject.toml");
        match self {
            Self::Cargo(cargo) => in_toml(&cargo.manifest, &[&["package", "name"]]),
            Self::Spin(spin) => in_toml(&spin.manifest, &[&["application", "name"], &["name"]]),
            Self::Wash(wash) => Ok(wash.declared_name()),
            Self::JavaScript(javascript) => javascript.declared_name(),
            Self::Npm(_) | Self::Server(_) if self.manifest().ends_with("package.json") => {
                let name = package_name(&read_json(self.manifest())?);
                Ok(name.map(|name| Origin::key("package.json", "name").decides(name)))
            }
            Self::Pyproject(_) | Self::Python(_) | Self::Server(_)
                if self.kind() != Kind::Go && pyproject.is_file() =>
            {
                in_toml(&pyproject, &[&["project", "name"]])
            }
            _ => Ok(None),
        }
    }

    /// Its value for the key `entry`. `None` if it has none, or if the build finds it.
    pub fn entry(&self) -> Option<Decided<String>> {
        match self {
            Self::JavaScript(javascript) => Some(
                javascript.entry_origin.clone().decides(javascript.entry.as_ref()?.display().to_string()),
            ),
            Self::Python(python) => Some(python.entry.clone()),
            Self::Server(server) => match &server.language {
                Language::Node(_) => None,
                Language::Python(python) => Some(python.entry.clone()),
                Language::Go(go) => Some(Origin::key(FILE_NAME, "entry").decides(go.entry.clone()?)),
            },
            _ => None,
        }
    }

    /// The service of a Compose file that gives its image volumes and a port.
    pub fn compose_service(&self) -> Option<&Service> {
        let Self::Dockerfile(dockerfile) = self else { return None };
        dockerfile.service.as_ref()
    }

    /// Its value for the key `start`. `None` if it has none, or if the build finds it.
    pub fn start(&self) -> Option<Decided<String>> {
        let Self::Server(server) = self else { return None };
        let Language::Node(node) = &server.language else { return None };
        node.planned_start()
    }

    /// Defaults for the keys of `naru.toml`, spelled as there. They are checked like the file's own, which replace them:
    /// entry by entry in a table such as `env`, and otherwise whole.
    pub fn settings(&self) -> anyhow::Result<Table> {
        match self {
            Self::Wash(wash) => wash.settings(),
            Self::JavaScript(javascript) => Ok(javascript.settings()),
            _ => Ok(Table::new()),
        }
    }

    /// The key of its manifest from which one of its [`Recipe::settings`] comes.
    pub fn source_key(&self, setting: &[&str]) -> String {
        match (self, setting) {
            (Self::JavaScript(_), ["env", name]) => format!("vars.{name}"),
            (Self::JavaScript(_), ["migrations"]) => "d1_databases".into(),
            (Self::JavaScript(_), ["queues"]) => "queues.consumers".into(),
            (Self::JavaScript(_), ["send-to"]) => "queues.producers".into(),
            (Self::JavaScript(_), ["schedules"]) => "triggers.crons".into(),
            (Self::Wash(_), ["storage", ..]) => "dev.volumes".into(),
            (Self::Wash(_), ["scaling", ..]) => "dev.service".into(),
            _ => setting.join("."),
        }
    }

    /// The bindings and keys of its manifest that a deployment must check.
    pub fn declared_bindings(&self) -> DeclaredBindings {
        match self {
            Self::Dockerfile(dockerfile) => (*dockerfile.bindings).clone(),
            Self::Spin(spin) => spin.declared_bindings(),
            Self::Wash(wash) => wash.declared_bindings(),
            Self::JavaScript(javascript) => javascript.declared_bindings(),
            _ => DeclaredBindings::default(),
        }
    }

    /// The labels of the SQLite databases that its manifest declares.
    pub fn databases(&self) -> BTreeSet<String> {
        match self {
            Self::Spin(spin) => spin.databases(),
            Self::JavaScript(javascript) => javascript.databases(),
            _ => BTreeSet::new(),
        }
    }

    /// The file from which `naru dev` reads secrets. It need not exist.
    pub fn local_secrets(&self) -> Option<PathBuf> {
        let Self::JavaScript(javascript) = self else { return None };
        javascript.local_secrets()
    }

    /// Whether the build takes care of a directory `public`.
    pub fn takes_public_dir(&self) -> bool {
        match self {
            Self::Image(_) | Self::Dockerfile(_) | Self::Server(_) | Self::Site(_) => true,
            Self::Npm(npm) => npm.module().is_none(),
            Self::JavaScript(javascript) => javascript.assets_dir.is_some(),
            Self::Component(_)
            | Self::Pyproject(_)
            | Self::Cargo(_)
            | Self::Spin(_)
            | Self::Wash(_)
            | Self::Python(_) => false,
        }
    }

    /// A sentence for each setting of its manifest that has no effect in Naru.
    pub fn warnings(&self) -> Vec<String> {
        match self {
            Self::Dockerfile(dockerfile) => dockerfile.warnings.clone(),
            Self::Npm(npm) => npm.warnings(),
            Self::Wash(wash) => wash.warnings(),
            Self::JavaScript(javascript) => javascript.wrangler.warnings(),
            Self::Site(site) => site.warnings(),
            _ => Vec::new(),
        }
    }
}
