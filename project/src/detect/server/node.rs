//! A server for Node.js, and the command that starts it.

use std::path::PathBuf;

use anyhow::{Context as _, bail};
use serde_json::Value;

use crate::{
    advice::{code::Code, framework_config, server_code::LISTENERS},
    detect::npm::{MANIFEST, depends_on},
    manifest::naru_toml::{FILE_NAME, ProjectFile},
    origin::{Decided, Origin},
    shell::shell_word,
    tree::{Tree, read_json},
};

const DEFAULT_PORT: u16 = 3000;
/// Nitro, which builds Nuxt's server, copies all that this needs into `.output`.
pub const NITRO_COMMAND: &str = "node .output/server/index.mjs";
/// Packages whose build writes a server, each with the file that it writes, and the command that starts it.
const FRAMEWORKS: [(&str, &str, &str); 5] = [
    ("nuxt", ".output/server/index.mjs", NITRO_COMMAND),
    ("next", ".next/BUILD_ID", "next start"),
    ("@sveltejs/adapter-node", "build/index.js", "node build/index.js"),
    ("@astrojs/node", "dist/server/entry.mjs", "node dist/server/entry.mjs"),
    // It looks for static files in the current directory.
    ("@hono/vite-build", "dist/index.js", "cd dist && node index.js"),
];
/// Commands that serve a project only while it is developed.
const DEVELOPMENT_SERVERS: [&str; 9] = [
    "astro dev",
    "astro preview",
    "next dev",
    "ng serve",
    "nuxi",
    "nuxt",
    "react-scripts",
    "vite",
    "wrangler",
];
const USUAL_ENTRIES: [&str; 5] = ["server.js", "index.js", "app.js", "src/server.js", "src/index.js"];
/// The deepest nesting of scripts that call scripts.
const MAX_SCRIPT_DEPTH: usize = 4;

pub struct Node {
    pub dir: PathBuf,
    pub manifest: PathBuf,
    pub package: Value,
    /// Whether the command of `naru.toml` replaces the script `build`.
    pub has_own_command: bool,
    /// `start` of `naru.toml`.
    own_start: Option<String>,
}

impl Node {
    /// # Errors
    /// If the project is SvelteKit's, and its build would write nothing.
    pub fn find(tree: &Tree, file: Option<&ProjectFile>) -> anyhow::Result<Option<Self>> {
        let (dir, manifest) = (tree.dir(), tree.path(MANIFEST));
        if !manifest.is_file() {
            return Ok(None);
        }
        let package = read_json(&manifest)?;
        if file.is_none_or(|file| file.start.is_none())
            && let Some(place) = framework_config::svelte_adapter_auto(tree)
        {
            bail!(
                "SvelteKit's adapter-auto builds no server for Naru ({place}): run `npx sv add sveltekit-adapter=adapter:node`; \
                 if the build uses another adapter, give its server's command as `start` in {FILE_NAME}"
            );
        }
        let has_own_command = file.is_some_and(|file| file.build.command.is_some());
        let own_start = file.and_then(|file| file.start.clone());
        Ok(Some(Self { dir: dir.to_owned(), manifest, package, has_own_command, own_start }))
    }

    /// The shell command that starts the server, unless that depends on the files that a build writes.
    pub fn planned_start(&self) -> Option<Decided<String>> {
        let has_build = self.has_own_command || self.package["scripts"]["build"].is_string();
        self.declared_start().or_else(|| self.start_by_files().filter(|_| !has_build))
    }

    /// The shell command that starts the built server.
    pub fn start_command(&self) -> anyhow::Result<String> {
        let command = self.declared_start().or_else(|| self.start_by_files()).map(|command| command.value);
        command.context(
            "package.json has no script \"start\" that runs its server in production: add one, such as `node server.js`, give \
             that command as `start` in naru.toml, or add a Dockerfile",
        )
    }

    /// The port on which `command` makes the server listen.
    pub fn port(&self, command: &str, code: &Code) -> Decided<u16> {
        let option = [" --port ", " --port=", " -p ", "PORT="]
            .into_iter()
            .find_map(|option| command.split_once(option)?.1.split(' ').next()?.parse::<u16>().ok());
        match option.zip(self.declared_start()) {
            Some((port, start)) => start.origin.decides(port),
            None => code.port(
                &Tree::new(&self.dir),
                &LISTENERS,
                &[".listen(", "({ port: ", " port = ", " PORT = "],
                DEFAULT_PORT,
            ),
        }
    }

    fn declared_start(&self) -> Option<Decided<String>> {
        if let Some(command) = &self.own_start {
            return Some(Origin::key(FILE_NAME, "start").decides(command.clone()));
        }
        let is_for_development = |step: &String| {
            DEVELOPMENT_SERVERS.iter().any(|server| format!(" {step} ").contains(&format!(" {server} ")))
        };
        // The script `start` of NestJS compiles the project again.
        let mut scripts = ["start:prod", "start"].into_iter().map(|name| (name, self.steps(name, 0)));
        let (name, steps) =
            scripts.find(|(_, steps)| steps.last().is_some_and(|step| !is_for_development(step)))?;
        Some(Origin::key(MANIFEST, format!("scripts.{name}")).decides(steps.join(" && ")))
    }

    fn start_by_files(&self) -> Option<Decided<String>> {
        let exists = |path: &str| self.dir.join(path).is_file();
        if let Some((_, file, command)) =
            FRAMEWORKS.into_iter().find(|(name, file, _)| depends_on(&self.package, name) && exists(file))
        {
            return Some(Origin::file(file).decides(command.into()));
        }
        let main = self.package["main"].as_str().map(|path| Origin::key(MANIFEST, "main").decides(path));
        let run = |entry: Decided<&str>| entry.map(|path| format!("node {}", shell_word(path)));
        let watched = self.package["scripts"]["dev"].as_str().and_then(without_nodemon);
        let usual = USUAL_ENTRIES.into_iter().find(|path| exists(path));
        (main.filter(|path| exists(path.value)).map(run))
            .or_else(|| Some(Origin::key(MANIFEST, "scripts.dev").decides(watched?)))
            .or_else(|| usual.map(|path| run(Origin::file(path).decides(path))))
    }

    /// The commands of a script, with those of the scripts that it calls: the image may lack the package manager, and that
    /// would not pass signals on. The build is left out, since it has run.
    fn steps(&self, name: &str, depth: usize) -> Vec<String> {
        let scripts = &self.package["scripts"];
        let Some(script) = scripts[name].as_str().filter(|_| name != "build") else { return Vec::new() };
        let lines = scripts[format!("pre{name}")].as_str().into_iter().chain([script]);
        let steps = lines.flat_map(|line| line.split(" && ")).filter(|step| scripts["build"] != *step);
        let expand = |step: &str| match step.split_whitespace().collect::<Vec<_>>()[..] {
            ["npm" | "pnpm" | "yarn", "run", called] | ["npm" | "pnpm" | "yarn", called]
                if scripts[called].is_string() && depth < MAX_SCRIPT_DEPTH =>
            {
                self.steps(called, depth + 1)
            }
            _ => vec![without_nodemon(step).unwrap_or_else(|| step.to_owned())],
        };
        steps.flat_map(expand).collect()
    }
}

/// The command that nodemon would run, if that is known. After a crash, nodemon would wait for a change, and the container would
/// never be restarted.
fn without_nodemon(command: &str) -> Option<String> {
    let (mut words, mut runner, mut file) =
        (command.strip_prefix("nodemon ")?.split_whitespace(), "node", None);
    while let Some(word) = words.next() {
        match word {
            "--exec" | "-x" => runner = words.next().filter(|name| matches!(*name, "node" | "babel-node"))?,
            "--delay" | "--ext" | "-e" | "--ignore" | "-i" | "--watch" | "-w" => _ = words.next(),
            _ if file.is_none() && word.ends_with("js") && !word.starts_with('-') => file = Some(word),
            _ => return None,
        }
    }
    Some(format!("{runner} {}", file?))
}
