//! An npm package whose script `build` writes a component, or a static site as Vite's does.

use std::path::{Path, PathBuf};

use anyhow::bail;
use serde_json::Value;

use super::{Detected, Recipe};
use crate::{
    advice::framework_config,
    manifest::naru_toml::{DEFAULT_OUTPUT, FILE_NAME, ProjectFile, named_assets, named_output},
    origin::{Decided, Origin, Place},
    tree::{Tree, read_json, read_lossy},
};

pub const MANIFEST: &str = "package.json";
/// The packages that make components of JavaScript.
const COMPONENT_BUILDERS: [&str; 3] =
    ["@bytecodealliance/jco", "@bytecodealliance/componentize-js", "@spinframework/build-tools"];
/// Servers for Node.js. As `devDependencies`, they are only a tool of the project.
const SERVERS: [&str; 8] = [
    "@nestjs/core",
    "@react-router/serve",
    "@remix-run/serve",
    "@hono/node-server",
    "@hapi/hapi",
    "express",
    "fastify",
    "koa",
];
/// Packages with which a build writes a server for Node.js.
const SERVER_BUILDERS: [&str; 3] = ["nuxt", "@astrojs/node", "@sveltejs/adapter-node"];

pub struct Npm {
    pub dir: PathBuf,
    pub manifest: PathBuf,
    /// The component, if the build is known to write one.
    pub module: Option<PathBuf>,
    /// The directory that `naru.toml` names.
    pub assets: Option<PathBuf>,
    /// See [`server`].
    pub server: Option<String>,
}

/// Whether `dir` has a `package.json` whose script `build` is known to write a component.
pub fn builds_wasm(dir: &Path) -> bool {
    let Ok(package) = read_json(&dir.join(MANIFEST)) else { return false };
    let mut scripts =
        package["scripts"].as_object().into_iter().flatten().filter_map(|(_, script)| script.as_str());
    package["scripts"]["build"].is_string()
        && (scripts.any(|script| script.contains(DEFAULT_OUTPUT))
            || COMPONENT_BUILDERS.iter().any(|name| depends_on(&package, name)))
}

pub fn detect_wasm(tree: &Tree, file: Option<&ProjectFile>) -> Detected {
    let dir = tree.dir();
    if builds_wasm(dir) { detect_any(tree, file) } else { Ok(None) }
}

/// Leaves a package without a build to the kinds that need none.
pub fn detect(tree: &Tree, file: Option<&ProjectFile>) -> Detected {
    let dir = tree.dir();
    let manifest = dir.join(MANIFEST);
    if !manifest.is_file() {
        return Ok(None);
    }
    let (package, has_assets) = (read_json(&manifest)?, named_assets(dir, file).is_some());
    let is_built = dir.join(DEFAULT_OUTPUT).is_file();
    if is_built || package["scripts"]["build"].is_string() {
        return detect_any(tree, file);
    }
    if has_assets || dir.join("index.html").is_file() {
        return Ok(None);
    }
    bail!(
        "{MANIFEST} has no script \"build\" that writes a site, and Naru finds neither a server nor a handler: in {FILE_NAME}, \
         give the command of a Node.js server, as in `start = \"node server.js\"`, or the module with `export default \
         {{ fetch }}`, as in `entry = \"src/api.ts\"`; or add a Dockerfile"
    )
}

/// Also finds a package without a build, which `naru.toml` may have.
pub fn detect_any(tree: &Tree, file: Option<&ProjectFile>) -> Detected {
    let dir = tree.dir();
    let manifest = dir.join(MANIFEST);
    if !manifest.is_file() {
        return Ok(None);
    }
    let module = named_output(dir, file).or_else(|| builds_wasm(dir).then(|| dir.join(DEFAULT_OUTPUT)));
    let package = read_json(&manifest)?;
    let server = server(tree, &package).map(|sign| sign.value);
    let has_script = package["scripts"]["build"].is_string();
    let origin = if has_script { Origin::key(MANIFEST, "scripts.build") } else { Origin::file(MANIFEST) };
    let assets = named_assets(dir, file);
    // Without this sign, the package would be a server.
    let is_open = module.is_none() && assets.is_none() && depends_on(&package, "next");
    let origin = framework_config::next_export(tree).filter(|_| is_open).map_or(origin, Origin::Guess);
    Ok(Some(origin.decides(Recipe::Npm(Npm { dir: dir.to_owned(), manifest, module, assets, server }))))
}

pub fn depends_on(package: &Value, name: &str) -> bool {
    !package["dependencies"][name].is_null() || !package["devDependencies"][name].is_null()
}

/// The sign that the package is a server for Node.js, for a message.
pub fn server(tree: &Tree, package: &Value) -> Option<Decided<String>> {
    let dependency = |name: &str| {
        let list = if package["dependencies"][name].is_null() { "devDependencies" } else { "dependencies" };
        Origin::key(MANIFEST, format!("{list}.{name}"))
    };
    if depends_on(package, "next") {
        if framework_config::next_export(tree).is_some() {
            return None;
        }
        let configs = ["js", "mjs", "ts"].map(|extension| format!("next.config.{extension}"));
        // No manifest says whether the build exports a site.
        let config = configs.iter().find(|config| tree.has(config));
        let origin = config.map_or_else(
            || dependency("next"),
            |file| Origin::Guess(Place { file: file.clone(), line: None }),
        );
        return Some(origin.decides("Next.js without `output: 'export'`".into()));
    }
    if package["scripts"]["build"].as_str().is_some_and(|script| script.ends_with("nuxt generate")) {
        return None;
    }
    let name = SERVERS.iter().find(|name| !package["dependencies"][**name].is_null());
    if let Some(name) = name.or_else(|| SERVER_BUILDERS.iter().find(|name| depends_on(package, name))) {
        return Some(dependency(name).decides(format!("the server {name}")));
    }
    let mut words = package["scripts"]["start"].as_str()?.rsplit(" && ").next()?.split(' ');
    // Older build tools start their development server in this way.
    let has_pages = tree.has("public/index.html")
        && package["scripts"]["build"].is_string()
        && !read_lossy(&tree.path("Procfile")).lines().any(|line| line.starts_with("web: node "));
    (words.any(|word| ["node", "nodemon", "ts-node", "tsx"].contains(&word)) && !has_pages)
        .then(|| Origin::key(MANIFEST, "scripts.start").decides("a script \"start\"".into()))
}

impl Npm {
    pub fn warnings(&self) -> Vec<String> {
        let server = self.server.iter().filter(|_| self.module().is_none());
        server
            .map(|server| format!("only the assets are deployed, although {MANIFEST} has {server}"))
            .collect()
    }

    /// The component that the build writes. A script may also write one without saying so.
    pub fn module(&self) -> Option<PathBuf> {
        self.module.clone().or_else(|| Some(self.dir.join(DEFAULT_OUTPUT)).filter(|path| path.is_file()))
    }
}
