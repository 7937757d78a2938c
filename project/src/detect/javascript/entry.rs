//! Finds the module with the handler, in a project that does not name it.
//!
//! Libraries, scripts for browsers and Node.js servers have default exports, too. They must be left to other kinds.

use std::path::{Path, PathBuf};

use serde_json::Value;

use crate::{
    advice::server_code::{LISTENERS, SCRIPT_EXTENSIONS},
    manifest::wrangler::Wrangler,
    tree::{has_extension, read_keys, read_text},
};

const STEMS: [&str; 7] = ["src/index", "src/worker", "index", "worker", "src/app", "src/server", "_worker"];
const EXTENSIONS: [&str; 6] = ["ts", "tsx", "mts", "js", "jsx", "mjs"];
/// The texts of which a module with a handler has one.
pub const SIGNS: [&str; 4] =
    ["export default", " as default", "export { default }", "addEventListener(\"fetch\""];
/// Routers that have a method `fetch`.
const ROUTERS: [&str; 2] = ["hono", "itty-router"];
/// Frameworks that need Node.js.
const NODE_FRAMEWORKS: [&str; 5] = ["@nestjs/core", "express", "fastify", "koa", "next"];
/// Packages for a runtime whose own APIs the project may use. Its Dockerfile is then the safer way.
const OTHER_RUNTIMES: [&str; 3] = ["@hono/node-server", "@types/bun", "bun-types"];

/// The entry that a script of the package gives to wrangler, as in `wrangler deploy --minify src/index.ts`.
pub fn in_scripts(package: &Value) -> Option<PathBuf> {
    let scripts = package["scripts"].as_object()?;
    ["wrangler deploy ", "wrangler publish ", "wrangler dev "].into_iter().find_map(|command| {
        scripts.values().find_map(|script| {
            let arguments = script.as_str()?.split_once(command)?.1.split(['&', '|', ';']).next()?;
            let words: Vec<_> =
                arguments.split_whitespace().map(|word| word.trim_matches(['"', '\''])).collect();
            // With another wrangler file, it is another Worker.
            if words.iter().any(|word| *word == "-c" || word.starts_with("--config")) {
                return None;
            }
            let mut paths = words.into_iter().filter(|word| !word.contains([':', '='])).map(PathBuf::from);
            paths.find(|path| has_extension(path, &SCRIPT_EXTENSIONS))
        })
    })
}

/// A file of Wrangler 1 has a `type`, and leaves the entry to the package's `main`.
pub fn of_wrangler_1(wrangler: &Wrangler, package: &Value) -> Option<PathBuf> {
    let keys = read_keys(&wrangler.path).ok()?;
    let is_script = matches!(keys.get("type")?.as_str()?, "javascript" | "webpack");
    package["main"].as_str().filter(|_| is_script).map(PathBuf::from)
}

/// The entry, relative to `dir`. Beside an `index.html`, scripts are taken to be for browsers, unless the project `has_settings`.
pub fn find(dir: &Path, package: &Value, has_settings: bool) -> Option<PathBuf> {
    let depends_on_any = |names: &[&str]| {
        let lists = [&package["dependencies"], &package["devDependencies"]];
        names.iter().any(|name| lists.iter().any(|list| list.get(name).is_some()))
    };
    if depends_on_any(&NODE_FRAMEWORKS)
        || (depends_on_any(&OTHER_RUNTIMES) && dir.join("Dockerfile").is_file())
        || (!has_settings && dir.join("index.html").is_file())
    {
        return None;
    }
    let has_router = depends_on_any(&ROUTERS);
    let usual = STEMS.iter().flat_map(|stem| EXTENSIONS.map(|extension| format!("{stem}.{extension}")));
    let named = ["module", "main"].into_iter().filter_map(|key| package[key].as_str().map(String::from));
    // The source comes first, since `main` may be the stale result of a build. The first file that exists decides.
    let (path, text) = usual.chain(named).find_map(|path| {
        let text = read_text(&dir.join(&path)).ok()?;
        Some((path, text))
    })?;
    let has_any = |texts: &[&str]| texts.iter().any(|part| text.contains(part));
    let is_handler = has_any(&["export default", " as default", "export { default }"])
        && (has_router || has_any(&ROUTERS) || has_any(&["fetch", "scheduled(", "queue("]))
        && !has_any(&LISTENERS);
    // A browser's service worker has such a listener, too.
    let is_listener = (has_settings || (package.is_null() && path == "index.js"))
        && !dir.join("index.html").is_file()
        && has_any(&["addEventListener(\"fetch\"", "addEventListener('fetch'"]);
    (is_handler || is_listener).then(|| path.into())
}
