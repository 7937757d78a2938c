use super::{BuildMode, Builder, assets, built::Built, toolchain};
use crate::{assets::Fallback, plan::Plan, program::Program};

impl Plan {
    async fn build(&self) -> anyhow::Result<Built> {
        Builder::default().run(self, "amd64", BuildMode::Full).await
    }
}

const VITE: (&str, &str) = ("package.json", r#"{"scripts": {"build": "vite build"}}"#);
const INDEX: (&str, &str) = ("index.html", "");

fn project(files: &[(&str, &str)]) -> (tempfile::TempDir, anyhow::Result<Option<Plan>>) {
    let parent = tempfile::tempdir().unwrap();
    let dir = parent.path().join("My_Dir");
    std::fs::create_dir_all(dir.join("web")).unwrap();
    for (name, text) in files {
        std::fs::create_dir_all(dir.join(name).parent().unwrap()).unwrap();
        std::fs::write(dir.join(name), text).unwrap();
    }
    let project = Plan::detect(&dir);
    (parent, project)
}

#[test]
fn the_manifest_decides_the_kind_and_the_name() {
    let check = |files: &[(&str, &str)], expected: Option<(&str, &str)>| {
        let found = project(files).1.unwrap();
        let found = found
            .as_ref()
            .map(|project| (project.manifest().file_name().unwrap().to_str().unwrap(), project.name()));
        assert_eq!(found, expected.map(|(manifest, name)| (manifest, name.to_owned())));
    };
    let cargo = ("Cargo.toml", "package.name = 'web_shop'");
    check(&[cargo], Some(("Cargo.toml", "web-shop")));
    check(&[cargo, ("spin.toml", "application.name = 'cart'")], Some(("spin.toml", "cart")));
    check(
        &[("package.json", r#"{"name": "@team/shop", "scripts": {"build": "a"}}"#)],
        Some(("package.json", "shop")),
    );
    check(&[("pyproject.toml", "tool.naru.build = 'make'")], Some(("pyproject.toml", "my-dir")));
    check(&[("notes.txt", "")], None);
    check(&[INDEX, ("package.json", "{}")], Some(("index.html", "my-dir")));
    check(&[INDEX, VITE], Some(("package.json", "my-dir")));
    check(&[INDEX, VITE, ("Dockerfile", "")], Some(("Dockerfile", "my-dir")));
    check(&[("go.mod", ""), ("Containerfile", "")], Some(("Containerfile", "my-dir")));
    check(&[cargo, ("naru.toml", "name = 'shop'")], Some(("Cargo.toml", "shop")));
    check(&[cargo, ("naru.toml", "image = 'web:v1'")], Some(("naru.toml", "my-dir")));
    check(&[("naru.toml", "build.command = 'make'")], Some(("naru.toml", "my-dir")));
    assert!(project(&[("naru.toml", "")]).1.err().unwrap().to_string().contains("names no program"));
}

#[test]
fn a_shortened_name_chooses_no_application() {
    let package = ("package.json", r#"{"name": "2026-report", "scripts": {"build": "a"}}"#);
    let check = |files: &[(&str, &str)]| project(files).1.unwrap().unwrap().check_name();
    assert!(check(&[package]).is_err());
    check(&[package, ("naru.toml", "name = 'report'")]).unwrap();
}

#[tokio::test]
async fn a_spin_manifest_of_another_name_is_built() {
    let (_parent, found) =
        project(&[("spin.toml", ""), ("prod.toml", "component.a.build.command = 'false'")]);
    let manifest = found.unwrap().unwrap().dir.join("prod.toml");
    let project = Plan::detect(&manifest).unwrap().unwrap();
    assert!(format!("{:#}", project.build().await.unwrap_err()).contains("`false` failed"));
    assert_eq!(project.built().await.unwrap(), Built::File(manifest));
}

#[tokio::test]
async fn the_file_replaces_the_usual_build() {
    let file = "build = { command = 'touch web/a.wasm', output = 'web/a.wasm', watch = ['./src/*'] }";
    let (_parent, project) = project(&[("package.json", "{}"), ("naru.toml", file)]);
    let project = project.unwrap().unwrap();
    assert!(project.built().await.unwrap_err().to_string().contains("my-dir is not built"));
    assert_eq!(project.build().await.unwrap(), Built::File(project.dir.join("web/a.wasm")));
    assert_eq!(project.built().await.unwrap(), Built::File(project.dir.join("web/a.wasm")));
    assert_eq!(project.watch_patterns().unwrap(), ["src/*", "naru.toml", "package.json"]);
}

#[test]
fn a_broken_manifest_is_named_with_its_line() {
    let error = project(&[("Cargo.toml", "[package]\nname =\n")]).1.err().unwrap().to_string();
    assert!(error.contains("Cargo.toml, line 2: ") && !error.contains('\n'), "{error}");
}

#[tokio::test]
async fn a_spin_build_stops_at_the_first_command_that_fails() {
    let manifest = "component.a.build = { workdir = 'web', command = ['touch one', 'exit 3', 'touch two'] }";
    let (_parent, project) = project(&[("spin.toml", manifest)]);
    let project = project.unwrap().unwrap();
    let error = format!("{:#}", project.build().await.unwrap_err());
    assert!(error.starts_with("cannot build my-dir: `exit 3` failed"), "{error}");
    assert!(project.dir.join("web/one").exists() && !project.dir.join("web/two").exists());
}

#[tokio::test]
async fn a_spin_build_needs_the_packages_of_npm_unless_it_installs_them() {
    for (commands, expected) in
        [("'npm run build'", "which Naru does not know"), ("'npm -v; exit 3', 'npm ci'", "exit 3` failed")]
    {
        let manifest = format!("component.a.build = {{ workdir = 'web', command = [{commands}] }}");
        let (_parent, found) = project(&[
            ("spin.toml", manifest.as_str()),
            ("web/package.json", r#"{"packageManager": "other"}"#),
        ]);
        let error =
            found.unwrap().unwrap().run_build("amd64", BuildMode::Full).await.unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[tokio::test]
async fn a_spin_component_in_python_is_built_in_its_virtual_environment() {
    let manifest = "component.a.build = { workdir = 'web', command = 'componentize-py app' }";
    let (_parent, found) = project(&[
        ("spin.toml", manifest),
        ("web/app.py", "KEY = os.getenv('KEY')"),
        ("web/app", "touch ${VIRTUAL_ENV:?}/built"),
        ("web/.venv/bin/activate", ""),
    ]);
    let project = found.unwrap().unwrap();
    assert_eq!(project.build_time_variables().unwrap()["KEY"], "app.py, line 1");
    // The developer's own would be preferred.
    if !toolchain::is_installed(toolchain::COMPONENTIZE_PY) {
        assert!(project.build().await.unwrap_err().to_string().ends_with("web/requirements.txt"));
        std::os::unix::fs::symlink("/bin/sh", project.dir.join("web/.venv/bin/componentize-py")).unwrap();
        project.build().await.unwrap();
        assert!(project.dir.join("web/.venv/built").exists());
    }
}

#[tokio::test]
async fn rust_for_a_browser_is_not_built_with_cargo_alone() {
    for (manifest, step) in [
        ("dependencies.leptos = '0.8'", "trunk build"),
        ("[package.metadata.leptos]", "add a Dockerfile"),
        ("dependencies.wasi = '0.14'\n[package.metadata.leptos]", "as `assets`"),
    ] {
        let (_parent, found) = project(&[("Cargo.toml", manifest), INDEX]);
        let error = Builder::default().check_tools(&found.unwrap().unwrap()).await.unwrap_err().to_string();
        assert!(error.contains(step), "{error}");
    }
}

/// The result of the last build, as its module and its assets by their relative paths, and its fallback.
async fn built(files: &[(&str, &str)]) -> Result<(String, Option<Fallback>), String> {
    let (_parent, project) = project(files);
    let project = project.map_err(|error| format!("{error:#}"))?.unwrap();
    let Built::Parts(parts) = project.built().await.map_err(|error| format!("{error:#}"))? else {
        panic!("no parts")
    };
    let assets = parts.assets.unwrap();
    let paths = parts.module.iter().chain([&assets.dir]);
    let paths: Vec<_> =
        paths.map(|path| path.strip_prefix(&project.dir).unwrap().to_str().unwrap()).collect();
    Ok((paths.join(" "), assets.fallback))
}

#[tokio::test]
async fn a_site_gets_its_directory_and_fallback_from_its_files_or_the_settings() {
    let (single_page, not_found) = (Some(Fallback::SinglePageApplication), Some(Fallback::NotFoundPage));
    let (dist, file) = (("dist/index.html", ""), |text: &'static str| ("naru.toml", text));
    let next = ("package.json", r#"{"scripts": {"build": "next build"}, "dependencies": {"next": "16"}}"#);
    for (files, paths, fallback) in [
        (vec![INDEX], "", None),
        (vec![INDEX, ("404.html", "")], "", not_found),
        (vec![INDEX, VITE, dist], "dist", single_page),
        (vec![VITE, dist, ("dist/404.html", "")], "dist", not_found),
        (vec![VITE, dist, file("assets.fallback = 'none'")], "dist", None),
        (vec![VITE, dist, file("build.command = 'pnpm build'")], "dist", single_page),
        (vec![VITE, ("dist/shop/browser/index.html", "")], "dist/shop/browser", single_page),
        (vec![next, ("next.config.js", "output: 'export'"), ("out/index.html", "")], "out", single_page),
        (vec![("go.mod", ""), file("assets = 'web'\nbuild.command = 'hugo'")], "web", None),
        (vec![("a.wasm", ""), file("assets = 'web'\nbuild.output = 'a.wasm'")], "a.wasm web", None),
        (vec![("app.wasm", ""), file("assets = 'web'\nbuild.command = 'make'")], "app.wasm web", None),
    ] {
        assert_eq!(built(&files).await, Ok((paths.into(), fallback)), "{files:?}");
    }
}

#[tokio::test]
async fn the_directory_that_another_host_publishes_is_followed_or_refused() {
    let (public, netlify) = (("public/index.html", ""), ("netlify.toml", "build.publish = 'public'"));
    for config in [
        netlify,
        ("netlify.toml", "build = { base = 'public', publish = '.' }"),
        ("../netlify.toml", "build = { base = 'My_Dir', publish = 'public' }"),
        ("../netlify.toml", "build = { base = 'My_Dir', publish = 'My_Dir/public' }"),
        ("firebase.json", r#"{"hosting": {"public": "./public/"}}"#),
        ("vercel.json", r#"{"outputDirectory": "public"}"#),
        ("vercel.json", "{}"),
        ("wrangler.toml", "pages_build_output_dir = 'public'"),
    ] {
        assert_eq!(built(&[INDEX, public, config]).await, Ok(("public".into(), None)), "{config:?}");
    }
    let (dist, out) = (("dist/index.html", ""), ("out/index.html", ""));
    assert_eq!(
        built(&[VITE, dist, out, ("netlify.toml", "build.publish = 'dist'")]).await.unwrap().0,
        "dist"
    );
    assert_eq!(built(&[INDEX, public, netlify, ("naru.toml", "assets = 'web'")]).await.unwrap().0, "web");
    for (files, cause) in [
        (vec![INDEX, netlify], "has no index.html"),
        (vec![INDEX, ("netlify.toml", "build.publish = '..'")], "outside the project"),
        (vec![INDEX, public, netlify, ("vercel.json", r#"{"outputDirectory": "."}"#)], "but vercel.json"),
        (vec![VITE, dist, public, netlify], "may not be the result of the build"),
    ] {
        let error = built(&files).await.unwrap_err();
        assert!(error.contains(cause), "{error}");
    }
}

#[test]
fn the_rules_above_a_project_apply_unless_they_are_for_another_directory() {
    let keys = |files: &[(&str, &str)]| {
        let (_parent, found) = project(&[vec![VITE, ("../.git/HEAD", "")], files.to_vec()].concat());
        let bindings = found.unwrap().unwrap().declared_bindings().unwrap();
        bindings.unsupported_keys.into_keys().collect::<Vec<_>>()
    };
    let guard = ("../netlify/edge-functions/guard.ts", "");
    let both = ["../netlify.toml:headers.values.Basic-Auth:/*", guard.0];
    for (build, applies) in [
        ("", true),
        ("base = 'My_Dir', publish = 'dist'", true),
        ("publish = 'My_Dir/dist'", true),
        ("publish = 'dist', command = 'cp -r My_Dir/dist .'", true),
        ("publish = 'dist', command = 'vite build'", false),
        ("base = 'other'", false),
    ] {
        let text = format!("build = {{ {build} }}\nheaders = [{{ for = '/*', values.Basic-Auth = 'a:b' }}]");
        assert_eq!(
            keys(&[("../netlify.toml", text.as_str()), guard]),
            both[..if applies { 2 } else { 0 }],
            "{build}"
        );
    }
    assert!(keys(&[guard, (".git/HEAD", "")]).is_empty());
    let site = |dir: &str| serde_json::json!({ "public": dir, "headers": [{ "source": dir, "headers": [{ "key": "Basic-Auth" }] }] });
    let text = serde_json::json!({ "hosting": [site("other/dist"), site("My_Dir/dist")] }).to_string();
    assert_eq!(
        keys(&[("../firebase.json", text.as_str())]),
        ["../firebase.json:hosting.headers.Basic-Auth:My_Dir/dist"]
    );
}

#[tokio::test]
async fn the_rules_above_a_project_cover_its_assets() {
    let (_parent, found) = project(&[
        ("naru.toml", "assets = 'web'"),
        ("web/admin/index.html", ""),
        ("../netlify.toml", "redirects = [{ from = '/admin/*', force = true }]"),
        ("../.htaccess", "Require valid-user"),
    ]);
    let Built::Parts(parts) = found.unwrap().unwrap().built().await.unwrap() else { panic!("no parts") };
    let program = Program::of_parts(&parts, "web", &[]).unwrap();
    let keys: Vec<_> = program.access_keys.keys().collect();
    assert!(keys[0].starts_with("../.htaccess:"), "{keys:?}");
    assert_eq!(keys[1..], ["../netlify.toml:redirects.force:/admin/*"]);
}

#[tokio::test]
async fn a_refusal_names_its_cause_and_a_next_step() {
    let (package, file) =
        (|text: &'static str| ("package.json", text), |text: &'static str| ("naru.toml", text));
    for (files, cause, step) in [
        (vec![("go.mod", ""), ("wasmcloud.toml", "")], "builds this component", "under [build]"),
        (vec![("go.mod", ""), INDEX], "go.mod (Go)", "add a Dockerfile"),
        (vec![package(r#"{"dependencies": {"next": "16"}}"#)], "Next.js", "use `naru deploy`"),
        (vec![package(r#"{"scripts": {"start": "A=1 node a.js"}}"#)], "Linux container", "use `naru deploy`"),
        (vec![VITE, ("svelte.config.js", "@sveltejs/adapter-auto")], "builds no server", "adapter:node"),
        (vec![package("{}")], "no script \"build\"", "add a Dockerfile"),
        (vec![INDEX, ("config.php", "")], "publish config.php", "as `assets`"),
        (vec![INDEX, ("app.js", "server.listen(80)")], "publish app.js", "as `assets`"),
        (vec![VITE], "index.html in dist", "`assets` in naru.toml"),
        (vec![("spin.toml", ""), file("assets = 'web'")], "Spin application cannot have `assets`", "remove"),
        (vec![file("build.output = 'web'")], "is a directory", "as `assets`"),
        (vec![("a.wasm", ""), file("build.output = 'a.wasm'\n[assets]")], "names no files", "`directory`"),
    ] {
        let error = built(&files).await.unwrap_err();
        assert!(error.contains(cause) && error.contains(step), "{error}");
    }
}

#[tokio::test]
async fn a_site_behind_a_link_that_leaves_the_project_is_refused() {
    let (parent, project) = project(&[VITE, ("../index.html", "")]);
    let project = project.unwrap().unwrap();
    std::os::unix::fs::symlink(parent.path(), project.dir.join("dist")).unwrap();
    assert!(project.built().await.unwrap_err().to_string().contains("a link that leaves the project"));
}

#[tokio::test]
async fn one_command_at_a_time_uses_the_build_directory() {
    use futures::FutureExt as _;

    let (_parent, found) = project(&[INDEX, (".naru/build/.gitignore", "*")]);
    let site = found.unwrap().unwrap();
    let held = site.lock_build().await.unwrap();
    assert!(site.lock_build().now_or_never().is_none());
    drop(held);
    assert!(site.lock_build().await.is_some());
}

#[tokio::test]
async fn ignored_files_are_published_only_where_a_build_may_have_written_them() {
    let (named, wrangler) = (("naru.toml", "assets = 'web'"), ("wrangler.toml", "assets.directory = 'web'"));
    for (files, is_published) in [
        (vec![INDEX], false),
        (vec![named], false),
        (vec![wrangler], false),
        (vec![VITE, ("naru.toml", "assets = '.'")], false),
        (vec![VITE, named], true),
        (vec![("naru.toml", "assets = 'web'\nbuild.command = 'hugo'")], true),
        (vec![("wrangler.toml", "assets.directory = 'web'\nbuild.command = 'hugo'")], true),
    ] {
        let (_parent, found) = project(&files);
        let Built::Parts(parts) = found.unwrap().unwrap().built().await.unwrap() else { panic!("no parts") };
        assert_eq!(parts.assets.unwrap().has_build_output, is_published, "{files:?}");
    }
}

#[tokio::test]
async fn no_kind_of_site_is_deployed_without_its_functions() {
    let sites =
        [INDEX, VITE, ("naru.toml", "assets = 'dist'"), ("wrangler.toml", "assets.directory = 'dist'")];
    let dist = ("dist/index.html", "");
    for site in sites {
        for code in [
            vec![("functions/_middleware.js", "export * from '../guard.js'")],
            vec![("functions/api/hello.ts", "export const onRequestGet = hello")],
            vec![("api/user.js", "export default (req, res) => {}")],
            vec![("api/v1/user.py", ""), ("vercel.json", "{}")],
            vec![("middleware.ts", "export default function middleware(request) {}")],
            vec![("middleware.js", "export { default } from './auth.js'")],
            vec![("netlify/edge-functions/guard.ts", "")],
            vec![("lambda/a.js", ""), ("netlify.toml", "functions.directory = 'lambda'")],
            vec![(if site == INDEX { "_worker.js" } else { "dist/_worker.js" }, "")],
        ] {
            let error = built(&[vec![site, dist], code.clone()].concat()).await.unwrap_err();
            assert!(error.contains(&format!("{} is server code", code[0].0)), "{site:?}: {error}");
        }
        let client =
            ("api/client.js", "export default (request) => fetch(request).then((res) => res.json())");
        built(&[
            site,
            dist,
            client,
            ("api/cache.js", "cache.put(url, new Response(text))"),
            ("functions/index.html", "onRequest"),
        ])
        .await
        .unwrap();
    }
}

#[test]
fn server_code_that_may_be_in_use_gets_a_warning_unless_it_is_among_the_assets() {
    let check = |code: (&str, &str), has_handler| {
        let (_parent, found) = project(&[VITE, INDEX, code]);
        let dir = found.unwrap().unwrap().dir;
        assets::check_server_code(&dir, &dir.join("web"), has_handler).map(Option::unwrap_or_default)
    };
    let entry = ("worker/index.ts", "export default new Hono()");
    assert!(check(entry, false).unwrap().starts_with("worker/index.ts seems to be a server's entry"));
    assert_eq!(check(entry, true).unwrap(), "");
    assert!(check(("functions/a.js", "onRequest"), true).unwrap().starts_with("functions/a.js runs only if"));
    assert!(
        check(("web/functions/a.js", "onRequest"), true)
            .unwrap_err()
            .to_string()
            .contains("would be published")
    );
}

#[tokio::test]
async fn a_site_is_deployed_without_its_server_only_if_its_assets_are_named() {
    let entry = ("worker/index.ts", "import { Hono } from 'hono'\nexport default new Hono()");
    let files = [VITE, ("dist/index.html", ""), entry, ("naru.toml", "assets = 'dist'")];
    assert!(built(&files[..3]).await.unwrap_err().starts_with("worker/index.ts is a server's entry"));
    built(&files).await.unwrap();
}

#[tokio::test]
async fn assets_that_contain_a_handler_s_project_need_a_list_of_private_files() {
    let files =
        [("naru.toml", "assets = '.'\nbuild.output = 'a.wasm'"), ("a.wasm", ""), (".assetsignore", "src")];
    assert!(built(&files[..2]).await.unwrap_err().contains("source code would be public"));
    built(&files).await.unwrap();
}
