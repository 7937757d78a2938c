use std::{fs, os::unix::fs::symlink, path::PathBuf};

use serde_json::json;
use tempfile::TempDir;

use super::{node_modules::Dependencies, *};
use crate::{
    Plan,
    advice::code::Code,
    detect::{Recipe, server::node::Node},
    program::{LayerEntries, LayerEntry},
    tree::Tree,
};

const EXPRESS: (&str, &str) = ("package.json", r#"{"dependencies": {"express": "5"}}"#);
const FASTAPI: (&str, &str) = ("main.py", "from fastapi import FastAPI\napp = FastAPI()");

fn project(files: &[(&str, &str)]) -> (TempDir, PathBuf) {
    let parent = tempfile::tempdir().unwrap();
    let dir = parent.path().canonicalize().unwrap().join("shop");
    for (name, text) in files {
        fs::create_dir_all(dir.join(name).parent().unwrap()).unwrap();
        fs::write(dir.join(name), text).unwrap();
    }
    (parent, dir)
}

/// The files and links, relative to `/app`.
fn names(layer: &LayerEntries) -> Vec<&str> {
    let entries = layer.iter().filter(|(_, entry)| **entry != LayerEntry::Directory);
    entries.map(|(path, _)| path.to_str().unwrap().trim_start_matches("/app/")).collect()
}

#[test]
fn a_server_is_found_unless_another_kind_is_asked_for() {
    let hono = ("package.json", r#"{"dependencies": {"hono": "4", "@hono/node-server": "1"}}"#);
    let (handler, flask) = (("src/index.tsx", "export default app"), ("app.py", "app = Flask()"));
    for (files, expected) in [
        (vec![EXPRESS, ("index.html", "")], Some("package.json has the server express")),
        (vec![EXPRESS, ("naru.toml", "build.command = 'tsc'")], Some("package.json has the server express")),
        (vec![EXPRESS, ("Dockerfile", "")], None),
        (vec![hono, handler], None),
        (
            vec![hono, handler, ("vite.config.ts", "@hono/vite-build/node")],
            Some("package.json has the server @hono/node-server"),
        ),
        (vec![FASTAPI], Some("FastAPI needs native code")),
        (vec![flask], None),
        (vec![flask, ("naru.toml", "build.base = 'python:3'")], Some("naru.toml names a base image")),
        (vec![("go.mod", ""), ("main.go", "package main\nhttp.ListenAndServe()")], Some("it is a Go server")),
    ] {
        let (_parent, dir) = project(&files);
        assert_eq!(Plan::detect(&dir).unwrap().unwrap().linux_reason(), expected, "{files:?}");
    }
    let (_parent, dir) = project(&[EXPRESS, ("wrangler.toml", "main =")]);
    assert!(Plan::detect(&dir).is_err(), "a Worker that is refused is no server");
}

#[test]
fn the_stores_and_the_port_of_a_server_are_read_from_its_code() {
    let check = |file: (&str, &str)| {
        let (_parent, dir) = project(&[FASTAPI, file]);
        let plan = Plan::detect(&dir).unwrap().unwrap();
        let Recipe::Server(server) = plan.recipe() else { panic!("no server") };
        let code = Code::read(&dir).unwrap();
        server
            .check_stores(&code)
            .map(|()| code.sqlite().map(String::from))
            .map_err(|error| error.to_string())
    };
    assert_eq!(check(("db.js", "require('better-sqlite3')")), Ok(Some("db.js".into())));
    assert!(check(("package.json", r#"{"dependencies": {"sqlite3": "5"}}"#)).unwrap().is_some());
    assert_eq!(check(("tests/db.py", "import sqlite3")), Ok(None));
    assert_eq!(check(("db.py", "# sqlite:///a.db")), Ok(None));
    assert!(check(("db.py", "from spin_sdk import key_value")).unwrap_err().contains("db.py uses spin_sdk"));
    for (code, expected) in [
        ("a.listen(5000)", Some(5000)),
        ("a.listen(5000); b.listen(9090)", None),
        ("a.listen(process.env.PORT); b.listen(9090)", None),
    ] {
        let (_parent, dir) = project(&[("a.js", code)]);
        assert_eq!(Code::read(&dir).unwrap().fixed_port(&[".listen("], &[".listen("]), expected, "{code}");
    }
}

#[test]
fn the_server_itself_becomes_the_first_process() {
    for (scripts, expected) in [
        (json!({}), "exec env node server.js"),
        (json!({ "start": "vite" }), "exec env node server.js"),
        (json!({ "start": "A=1 node a" }), "exec env A=1 node a"),
        (json!({ "start": "nest start", "start:prod": "node a" }), "exec env node a"),
        (
            json!({ "prestart": "b", "start": "npm run build && pnpm a", "build": "c", "a": "nodemon a.js" }),
            "b && exec env node a.js",
        ),
        (
            json!({ "dev": "nodemon src/a.js --exec babel-node --ignore db.json" }),
            "exec env babel-node src/a.js",
        ),
        (json!({ "dev": "nodemon --inspect a.js" }), "exec env node server.js"),
        (json!({ "start": "sh -c 'a && b'" }), "sh -c 'a && b'"),
    ] {
        let package = json!({ "scripts": scripts }).to_string();
        let (_parent, dir) = project(&[("package.json", package.as_str()), ("server.js", "")]);
        let command = Node::find(&Tree::new(&dir), None).unwrap().unwrap().start_command().unwrap();
        assert_eq!(node::with_exec(&command), expected);
    }
}

#[test]
fn a_layer_has_the_results_of_the_build_and_no_secrets() {
    let paths = ".env .git/config .npmrc .next/BUILD_ID .next/cache/a .next/standalone/.env .sequelizerc a.js dist/a.js key.pem \
                 naru.toml public/.well-known/a ../outside dist/prod.env dist/.dev.vars.staging build/secrets/key";
    let mut files: Vec<_> = paths.split(' ').map(|path| (path, "")).collect();
    files.extend([(".gitignore", "*.pem\ndist\n.next\nsecrets"), (".naruignore", "!.sequelizerc\n!.env")]);
    let (_parent, dir) = project(&files);
    symlink("../outside", dir.join("link")).unwrap();
    let layer = files::Mapping::new(&dir, files::APP_DIR).project_layer(&dir).unwrap();
    assert_eq!(
        names(&layer),
        [".next/BUILD_ID", ".sequelizerc", "a.js", "dist/a.js", "public/.well-known/a"]
    );
}

#[tokio::test]
async fn packages_are_followed_through_links_and_must_fit_the_nodes() {
    let add_on = format!("\x7fELF{}>\0", "\0".repeat(14));
    let (_parent, dir) = project(&[
        ("web/package.json", r#"{"dependencies": {"a": ""}, "devDependencies": {"lint": "", "tsx": ""}}"#),
        (
            "node_modules/.pnpm/a@1/node_modules/a/package.json",
            r#"{"name": "a", "optionalDependencies": {"x": ""}}"#,
        ),
        ("node_modules/x/package.json", r#"{"cpu": ["x64"]}"#),
        ("node_modules/x/x.node", add_on.as_str()),
        ("node_modules/lint/package.json", "{}"),
        ("node_modules/tsx/package.json", r#"{"name": "tsx", "bin": "cli.js"}"#),
        ("node_modules/tsx/cli.js", ""),
    ]);
    symlink(".pnpm/a@1/node_modules/a", dir.join("node_modules/a")).unwrap();
    let found = Dependencies::find(&dir.join("web"), "tsx a.ts", "amd64").unwrap();
    let layers = found.layers(&found.mapping()).await.unwrap();
    assert_eq!(
        names(&layers[0]).join(" ").replace("node_modules", "~"),
        "~/.pnpm/a@1/~/a/package.json ~/a ~/tsx/cli.js ~/tsx/package.json ~/x/package.json ~/x/x.node web/~/.bin/tsx"
    );
    assert_eq!(names(&layers[1]), ["web/package.json"]);
    node_modules::check_add_ons(&layers, "amd64").unwrap();
    assert!(node_modules::check_add_ons(&layers, "arm64").unwrap_err().to_string().contains("add-on of x"));

    let found = Dependencies::find(&dir.join("web"), "", "arm64").unwrap();
    let error = found.layers(&found.mapping()).await.unwrap_err().to_string();
    assert!(error.contains("the package a is not installed for the nodes' processor"), "{error}");
}
