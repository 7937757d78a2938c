//! A server for Node.js, Python or Go, which becomes a Linux image without a Dockerfile.

pub mod go;
pub mod node;

use std::path::Path;

use anyhow::{anyhow, bail, ensure};
use go::Go;
use node::Node;

use super::{Detected, Recipe, dockerfile, npm, python::Python};
use crate::{
    advice::{code::Code, framework_config},
    manifest::naru_toml::{DEFAULT_OUTPUT, FILE_NAME, Kind, ProjectFile, named_assets, named_output},
    origin::{Decided, Origin},
    tree::Tree,
};

pub const PYTHON_PORT: u16 = 8000;

pub struct Server {
    pub language: Language,
    /// Why it needs Linux: a clause that can follow "because".
    pub reason: String,
    /// The image that `naru.toml` names.
    pub base: Option<String>,
}

pub enum Language {
    Node(Node),
    Python(Python),
    Go(Go),
}

/// Finds a project whose settings ask for Linux, although it may look like WebAssembly.
pub fn detect_chosen(tree: &Tree, file: Option<&ProjectFile>) -> Detected {
    if file.is_some_and(|file| file.start.is_some()) {
        let reason = format!("{FILE_NAME} has the command that starts a server");
        let node = Node::find(tree, file)?.map(|node| Server::recipe(file, Language::Node(node), reason));
        return Ok(node.map(|recipe| Origin::key(FILE_NAME, "start").decides(recipe)));
    }
    let Some(build) = file.map(|file| &file.build).filter(|build| build.base.is_some()) else {
        let has_dockerfile = dockerfile::FILE_NAMES.iter().any(|name| tree.has(name));
        let Some(place) = framework_config::hono_server(tree).filter(|_| !has_dockerfile) else {
            return Ok(None);
        };
        return Ok(detect_node(tree, file)?.map(|found| Origin::Guess(place).decides(found.value)));
    };
    ensure!(
        build.output.is_none(),
        "a project with a `base` has no `output`: remove one of the two from {FILE_NAME}"
    );
    let language = if let Some(python) = Python::find(tree, file)? {
        Language::Python(python)
    } else if let Some(go) = Go::find(tree, file) {
        Language::Go(go)
    } else {
        Language::Node(Node::find(tree, file)?.ok_or_else(|| {
            anyhow!("`base` is for Node.js, Python and Go: remove it from {FILE_NAME}, and add a Dockerfile")
        })?)
    };
    let recipe = Server::recipe(file, language, format!("{FILE_NAME} names a base image"));
    Ok(Some(Origin::key(FILE_NAME, "build.base").decides(recipe)))
}

/// The server of the `kind` that `naru.toml` names.
pub fn of_kind(tree: &Tree, file: &ProjectFile, kind: Kind) -> anyhow::Result<Option<Recipe>> {
    let language = match kind {
        Kind::Node => Node::find(tree, Some(file))?.map(Language::Node),
        Kind::Go => Go::find(tree, Some(file)).map(Language::Go),
        _ => Python::find(tree, Some(file))?.map(Language::Python),
    };
    let reason = match file.build.base {
        Some(_) => format!("{FILE_NAME} names a base image"),
        None => format!("{FILE_NAME} has `kind = \"{kind}\"`"),
    };
    Ok(language.map(|language| Server::recipe(Some(file), language, reason)))
}

/// Other native packages are found when they are installed. This one is too common to wait for that.
pub fn detect_fastapi(tree: &Tree, file: Option<&ProjectFile>) -> Detected {
    let python = Python::find(tree, file)?.filter(|_| !names_component(tree.dir(), file));
    Ok(python.and_then(|python| {
        let origin = Origin::Guess(python.fastapi_import.clone()?);
        Some(origin.decides(Server::recipe(
            file,
            Language::Python(python),
            "FastAPI needs native code".into(),
        )))
    }))
}

pub fn detect_node(tree: &Tree, file: Option<&ProjectFile>) -> Detected {
    let dir = tree.dir();
    if names_component(dir, file) || npm::builds_wasm(dir) || named_assets(dir, file).is_some() {
        return Ok(None);
    }
    let Some(node) = Node::find(tree, file)? else { return Ok(None) };
    let Some(sign) = npm::server(tree, &node.package) else { return Ok(None) };
    Ok(Some(sign.map(|sign| Server::recipe(file, Language::Node(node), format!("package.json has {sign}")))))
}

/// Finds a Go server whose package `entry` names, although the project may also have a server in another language.
pub fn detect_named_go(tree: &Tree, file: Option<&ProjectFile>) -> Detected {
    if Go::find(tree, file).is_some_and(|go| go.entry.is_some()) { detect_go(tree, file) } else { Ok(None) }
}

pub fn detect_go(tree: &Tree, file: Option<&ProjectFile>) -> Detected {
    let Some(go) = Go::find(tree, file).filter(|_| named_assets(tree.dir(), file).is_none()) else {
        return Ok(None);
    };
    let sign = go.server_sign()?;
    Ok(sign.map(|sign| sign.decides(Server::recipe(file, Language::Go(go), "it is a Go server".into()))))
}

fn names_component(dir: &Path, file: Option<&ProjectFile>) -> bool {
    let command = file.and_then(|file| file.build.command.as_ref());
    named_output(dir, file).is_some()
        || dir.join(DEFAULT_OUTPUT).is_file()
        || command.is_some_and(|command| command.contains(DEFAULT_OUTPUT))
}

impl Server {
    pub fn recipe(file: Option<&ProjectFile>, language: Language, reason: String) -> Recipe {
        let base = file.and_then(|file| file.build.base.clone());
        Recipe::Server(Box::new(Self { language, reason, base }))
    }

    /// The port on which it listens, as far as `code` shows that before a build.
    pub fn port(&self, code: &Code) -> Decided<u16> {
        match &self.language {
            Language::Node(node) => {
                node.port(&node.planned_start().map(|start| start.value).unwrap_or_default(), code)
            }
            Language::Python(_) => Origin::Default.decides(PYTHON_PORT),
            Language::Go(go) => go.port(code),
        }
    }

    /// Fails if its `code` uses a store that a Linux container cannot reach.
    pub fn check_stores(&self, code: &Code) -> anyhow::Result<()> {
        if let Some((file, store)) = code.store() {
            bail!(
                "the project needs Linux, because {}, but {file} uses {store}, which only WebAssembly has: remove one of the \
                 two, and keep a Linux container's data in PostgreSQL, Redis or S3; a Dockerfile skips this check",
                self.reason
            );
        }
        Ok(())
    }
}
