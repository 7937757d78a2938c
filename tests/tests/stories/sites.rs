//! Projects with static files, from their directory to a response.

use std::{fs, path::Path};

use naru_tests::{DEADLINE, Foreground, Namespace, naru_command, needs_tools, sample, tool};

fn write(dir: &Path, files: &[(&str, &str)]) {
    for (path, text) in files {
        let path = dir.join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        // The watcher must not see half a file.
        fs::write(dir.join(".new"), text).unwrap();
        fs::rename(dir.join(".new"), path).unwrap();
    }
}

/// The status and the body of a page below the URL that a command has printed.
async fn get(url: &str, path: &str) -> String {
    let url = reqwest::Url::parse(url.trim()).unwrap().join(path).unwrap();
    let client = reqwest::Client::builder().no_proxy().tls_certs_only([]).timeout(DEADLINE);
    let client = client.resolve(url.host_str().unwrap(), ([127, 0, 0, 1], 0).into()).build().unwrap();
    let response = client.get(url).header("accept", "text/html").send().await.unwrap();
    let status = response.status().as_u16();
    format!("{status} {}", response.text().await.unwrap().trim_end())
}

#[tokio::test]
async fn a_directory_of_html_is_deployed_and_then_gets_a_handler_behind_it() {
    let namespace = Namespace::create();
    let dir = namespace.temp_dir().join("site");
    let deploy = |flags: &[&str]| namespace.naru(&[&["deploy", dir.to_str().unwrap()], flags].concat());
    let private =
        [(".env", "KEY=1"), ("naru.toml", "name = 'blog'"), ("package.json", "{}"), ("migrations/1.sql", "")];
    write(&dir, &private);
    write(
        &dir,
        &[("index.html", "home"), ("404.html", "lost"), ("public/a.txt", "a"), (".well-known/b.txt", "b")],
    );
    // A module for the browser is a file like any other.
    fs::copy(sample("hello"), dir.join("hello.wasm")).unwrap();
    std::os::unix::fs::symlink(namespace.kubeconfig(), dir.join("link")).unwrap();

    assert!(deploy(&["--env", "A=1"]).refused().contains("blog is a static site"));
    let url = deploy(&[]).ok();
    for (path, expected) in [("/", "200 home"), ("/public/a.txt", "200 a"), ("/.well-known/b.txt", "200 b")] {
        assert_eq!(get(&url, path).await, expected, "{path}");
    }
    for path in private.iter().map(|(path, _)| *path).chain(["link", "missing"]) {
        assert_eq!(get(&url, path).await, "404 lost", "{path}");
    }

    write(&dir, &[("naru.toml", "name = 'blog'\nassets = 'public'\nbuild.output = 'hello.wasm'")]);
    let url = deploy(&["--no-build", "--env", "GREETING=handler"]).ok();
    assert_eq!(get(&url, "/a.txt").await, "200 a");
    assert_eq!(get(&url, "/").await, "200 handler");
    assert_eq!(get(&url, "/index.html").await, "404 nothing at /index.html");
}

mod system {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_vite_project_is_developed_and_deployed() {
        naru_test_needs::programs(&["node", "npm"]);
        needs_tools(&["vite/.version"]);
        let namespace = Namespace::create();
        let dir = namespace.temp_dir().join("shop");
        let page = |title: &str| {
            format!(r#"<title>{title}</title><script type="module" src="/src/main.js"></script>"#)
        };
        write(
            &dir,
            &[
                ("package.json", r#"{"name": "shop", "type": "module", "scripts": {"build": "vite build"}}"#),
                ("index.html", &page("one")),
                ("src/main.js", "document.body.append('from the script');"),
                ("public/robots.txt", "robots"),
            ],
        );
        let path = format!(
            "{}:{}",
            tool("vite").join("node_modules/.bin").display(),
            std::env::var("PATH").unwrap()
        );
        let mut command = naru_command();
        command.args(["dev", "--port", "0"]).current_dir(&dir).env("KUBECONFIG", namespace.kubeconfig());
        let mut dev = Foreground::start(command.env("PATH", path).env("npm_config_offline", "true"));
        let url = format!("http://{}", dev.address().await);
        assert!(get(&url, "/").await.contains("<title>one"));

        write(&dir, &[("index.html", &page("two"))]);
        dev.address().await;
        assert!(get(&url, "/").await.contains("<title>two"));
        assert_eq!(dev.stop(), Some(0));
        // No .gitignore names dist, whose changes must start no build all the same.
        let output = dev.output();
        assert!(
            output.matches("naru: building shop").count() == 2 && !output.contains("naru: warning"),
            "{output}"
        );

        let url = namespace.naru(&["deploy", dir.to_str().unwrap(), "--no-build"]).ok();
        let page = get(&url, "/cart/7").await;
        assert!(page.starts_with("200 ") && page.contains("<title>two"), "{page}");
        let script = page.split('"').find(|text| text.starts_with("/assets/")).unwrap();
        assert!(get(&url, script).await.contains("from the script"));
        assert_eq!(get(&url, "/robots.txt").await, "200 robots");
    }
}
