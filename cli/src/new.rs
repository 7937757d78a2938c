//! `naru new`: writes a small project from the files in `cli/templates/`.

use std::{fs, io, path::Path};

use anyhow::{Context as _, ensure};

use crate::{
    args::{Language, NewArgs},
    output,
    program::service_name,
    project::Project,
    signals,
};

/// The project's name in the templates. It is a valid one, so that they can be built where they are.
const PLACEHOLDER: &str = "my-service";
const README: &str = include_str!("../templates/README.md.in");

struct Template {
    language: &'static str,
    /// Paths with their content.
    files: &'static [(&'static str, &'static str)],
    gitignore: &'static str,
    /// The file to read first.
    source: &'static str,
    /// The commands that build it without Naru, if there are any.
    build: Option<&'static str>,
    test: &'static str,
}

/// The files of these directories below `templates/`.
macro_rules! files {
    ($($dir:literal: [$($path:literal),*]),*) => {
        &[$($(($path, include_str!(concat!("../templates/", $dir, "/", $path)))),*),*]
    };
}

fn template(language: Language) -> Template {
    match language {
        Language::Rust => Template {
            language: "Rust",
            files: files!("rust": ["Cargo.toml", "src/lib.rs"]),
            gitignore: "/target\n",
            source: "src/lib.rs",
            build: Some("cargo build --release --target wasm32-wasip2"),
            test: "cargo test",
        },
        Language::Js => Template {
            language: "JavaScript",
            files: files!("javascript": ["package.json", "src/index.js", "test/index.test.js"], ".": ["naru.d.ts"]),
            gitignore: "/node_modules\n",
            source: "src/index.js",
            build: None,
            test: "npm test",
        },
        Language::Ts => Template {
            language: "TypeScript",
            files: files!(
                "typescript": ["package.json", "tsconfig.json", "src/index.ts", "test/index.test.ts"],
                ".": ["naru.d.ts"]
            ),
            gitignore: "/build\n/node_modules\n",
            source: "src/index.ts",
            build: None,
            test: "npm install && npm test",
        },
        Language::Python => Template {
            language: "Python",
            files: files!("python": ["pyproject.toml", "app.py", "visits.py", "test_app.py"]),
            gitignore: "/.venv\n__pycache__\n",
            source: "app.py",
            build: None,
            test: "python3 -m venv .venv && .venv/bin/pip install flask && .venv/bin/python -m unittest",
        },
    }
}

pub async fn run(args: NewArgs) -> anyhow::Result<()> {
    // Ctrl-C must not leave the temporary directory behind, so it takes effect only after the files are written.
    let shutdown = signals::shutdown_token()?;
    let (dir, template) = (&args.name, template(args.language));
    create(dir, &template)?;
    let path = dir.display();
    output::say(format_args!(
        "created {path}, a service in {}; run it with `cd {path} && naru dev`",
        template.language
    ))?;
    let project = Project::detect(dir)?.with_context(|| format!("{path} was removed"))?;
    if let Some(Err(missing)) = shutdown.run_until_cancelled(project.check_tools()).await {
        eprintln!("naru: {}", output::sentence(&missing));
    }
    Ok(())
}

/// Creates the directory with all its files, or not at all.
fn create(dir: &Path, template: &Template) -> anyhow::Result<()> {
    ensure!(dir.symlink_metadata().is_err(), "{} exists already: choose another name", dir.display());
    let name = dir.file_name().unwrap_or_default().to_string_lossy();
    let valid = service_name(&name);
    ensure!(name == valid, "\"{name}\" cannot be the name of a service: use one like {valid}");
    let build =
        template.build.map(|commands| format!(" Without Naru, this builds it:\n\n```sh\n{commands}\n```"));
    let readme = README
        .replace("{language}", template.language)
        .replace("{source}", template.source)
        .replace("{build}", &build.unwrap_or_default())
        .replace("{test}", template.test);
    let write = || -> io::Result<()> {
        let parent = dir.parent().filter(|parent| *parent != Path::new("")).unwrap_or(Path::new("."));
        let mut unfinished = tempfile::Builder::new().prefix(".naru-new-").tempdir_in(parent)?;
        let others = [("README.md", readme.as_str()), (".gitignore", template.gitignore)];
        for (path, text) in template.files.iter().chain(&others) {
            let file = unfinished.path().join(path);
            file.parent().map_or(Ok(()), fs::create_dir_all)?;
            fs::write(file, text.replace(PLACEHOLDER, &name))?;
        }
        fs::rename(unfinished.path(), dir)?;
        unfinished.disable_cleanup(true);
        Ok(())
    };
    write().map_err(|error| {
        anyhow::anyhow!("cannot create {}: {}; choose another place", dir.display(), error.kind())
    })
}

#[cfg(test)]
mod tests {
    use clap::ValueEnum as _;

    use super::*;

    #[test]
    fn every_template_is_a_project_with_the_chosen_name() {
        for language in Language::value_variants() {
            let parent = tempfile::tempdir().unwrap();
            let dir = parent.path().join("shop");
            create(&dir, &template(*language)).unwrap();
            assert!(dir.join(template(*language).source).is_file(), "{language:?}");
            // In another directory, the name can only come from the manifest.
            let moved = parent.path().join("other");
            fs::rename(&dir, &moved).unwrap();
            assert_eq!(Project::detect(&moved).unwrap().unwrap().name(), "shop");
        }
    }

    #[test]
    fn a_bad_name_leaves_nothing() {
        let parent = tempfile::tempdir().unwrap();
        let refusal = |name: &str| {
            create(&parent.path().join(name), &template(Language::Rust)).unwrap_err().to_string()
        };
        assert!(refusal("My_Shop").ends_with("use one like my-shop"));
        assert!(refusal(".").ends_with("exists already: choose another name"));
        assert!(refusal("absent/shop").starts_with("cannot create"));
        assert_eq!(fs::read_dir(parent.path()).unwrap().count(), 0);
    }
}
