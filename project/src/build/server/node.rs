//! A server for Node.js: the project after its script `build`, and the packages that it needs to run.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};

use super::{
    babel::BabelFiles,
    files::{APP_DIR, Mapping},
    node_modules::{self, Dependencies},
};
use crate::{
    advice::{code::Code, framework_config},
    base_image::BaseImage,
    build::{packages, toolchain::query},
    detect::{
        npm::depends_on,
        server::node::{NITRO_COMMAND, Node},
    },
    file_rules::{self, Secret, selection},
    gitignore::Gitignore,
    manifest::naru_toml::FILE_NAME,
    program::{LayerEntries, LayerEntry, ServerParts},
};

const ENTRYPOINT: (&str, &str) =
    ("/naru/entrypoint.sh", include_str!("../../../../interpreters/servers/entrypoint.sh"));
const PRELOAD: (&str, &str) =
    ("/naru/preload.cjs", include_str!("../../../../interpreters/servers/preload.cjs"));

impl Node {
    pub(super) async fn official_base(&self) -> anyhow::Result<String> {
        Ok(format!("node:{}-slim", self.major_version().await?))
    }

    pub(super) async fn build(&self, base: &BaseImage) -> anyhow::Result<ServerParts> {
        packages::install_for_server(&self.dir).await?;
        if self.package["scripts"]["build"].is_string() && !self.has_own_command {
            packages::build_with_npm(&self.dir).await?;
        }
        let command = self.start_command()?;
        let code = Code::read(&self.dir)?;
        let (mut layers, working_dir) = self.layers(&command, &code, base).await?;
        if let Some(add_on) = node_modules::check_add_ons(&layers, &base.architecture)? {
            let own = self.major_version().await?;
            ensure!(
                base.variable("NODE_VERSION").is_none_or(|version| major(version) == own),
                "{add_on} is compiled for your Node.js {own}, and {} has another: change `base` in {FILE_NAME}, or add a Dockerfile",
                base.name
            );
        }
        let mut scripts = vec![(PathBuf::from(ENTRYPOINT.0), ENTRYPOINT.1), (PRELOAD.0.into(), PRELOAD.1)];
        // Node.js does not start without the file that this option names.
        if command.contains("--env-file") {
            scripts.push((working_dir.join(".env"), ""));
        }
        layers[1].extend(scripts.into_iter().map(|(path, text)| (path, LayerEntry::Script(text))));

        let mut env = vec![("NODE_ENV", "production")];
        if depends_on(&self.package, "@sveltejs/adapter-node") {
            // It would take every request for HTTPS, and refuse the forms of any other origin.
            env.push(("PROTOCOL_HEADER", "x-forwarded-proto"));
        }
        let port = self.port(&command, &code).value;
        Ok(ServerParts {
            layers: layers.into(),
            entrypoint: vec![ENTRYPOINT.0.into()],
            command: vec!["sh".into(), "-c".into(), with_exec(&command)],
            programs_dir: working_dir.join("node_modules/.bin"),
            working_dir,
            env,
            port,
            ..ServerParts::default()
        })
    }

    /// The major version of the user's Node.js.
    async fn major_version(&self) -> anyhow::Result<String> {
        let version = query(&self.dir, "node", &["--version"]).await;
        Ok(major(&version.context("`node --version` fails: repair Node.js")?).to_owned())
    }

    /// The layers of the packages and of the project, and the project's directory in them.
    async fn layers(
        &self,
        command: &str,
        code: &Code,
        base: &BaseImage,
    ) -> anyhow::Result<([LayerEntries; 2], PathBuf)> {
        if command == NITRO_COMMAND {
            if let Some(warning) = file_rules::settings_warning(&self.dir) {
                eprintln!("naru: warning: {warning}");
            }
            let rules = Gitignore::read_file(&self.dir, file_rules::IGNORE_FILE)?;
            // Nitro serves all files in this directory.
            let is_leaked = |path: &Path| {
                path.parent().is_some_and(|dir| dir.starts_with(self.dir.join(".output/public")))
                    && (Secret::find(path).is_some() || rules.ignores(path, path.is_dir()) == Some(true))
            };
            let (mapping, found) =
                (Mapping::new(&self.dir, APP_DIR), selection::list(&self.dir.join(".output"), is_leaked)?);
            let installed = self.dir.join(".output/server/node_modules");
            let (packages, own) = found.into_iter().partition(|entry| entry.path().starts_with(&installed));
            let layers =
                [mapping.layer(packages, LayerEntry::File)?, mapping.layer(own, LayerEntry::DatedFile)?];
            return Ok((layers, APP_DIR.into()));
        }
        // Next.js loads its configuration again when it starts.
        let compiler = if self.dir.join("next.config.ts").is_file() { "typescript" } else { "" };
        let babel = BabelFiles::find(&self.dir, &self.package, command, code);
        let used = format!(
            "{command} {compiler} {} {}",
            babel.packages.join(" "),
            framework_config::text(&self.dir, "next")
        );
        let dependencies = Dependencies::find(&self.dir, &used, &base.architecture)?;
        let mapping = dependencies.mapping();
        let working_dir = mapping.place(&self.dir)?;
        if mapping.source != self.dir {
            eprintln!(
                "naru: the project has packages outside its directory, so the container has it in {}",
                working_dir.display()
            );
        }
        let mut layers = dependencies.layers(&mapping).await?;
        for file in babel.settings {
            layers[1].insert(mapping.place(&file)?, LayerEntry::DatedFile(file));
        }
        Ok((layers, working_dir))
    }
}

fn major(version: &str) -> &str {
    version.trim_start_matches('v').split('.').next().unwrap_or_default()
}

/// Makes the last program of `command` replace the shell, so that it gets the container's signals.
pub fn with_exec(command: &str) -> String {
    let start = [" && ", "; "].into_iter().filter_map(|text| Some(command.rfind(text)? + text.len())).max();
    let (before, last) = command.split_at(start.unwrap_or(0));
    let is_in_quotes = ['"', '\''].into_iter().any(|quote| before.matches(quote).count() % 2 == 1);
    if is_in_quotes
        || last.contains([';', '|', '&', ')'])
        || last.starts_with("exec ")
        || ["fi", "done"].contains(&last)
    {
        return command.into();
    }
    format!("{before}exec env {last}")
}
