//! A Go server: one static program, beside the project's other files, such as templates.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, anyhow};
use naru_oci_fallback::host_architecture;
use tokio::process::Command;

use super::files::{APP_DIR, Mapping};
use crate::{
    advice::code::Code,
    base_image::BaseImage,
    build::{output, packages, process, toolchain::Toolchain},
    detect::{server::go::Go, unsupported::refusal},
    program::{LayerEntries, LayerEntry, ServerParts},
    tree::{has_extension, read_json},
};

/// It has the certificates of CAs, and a shell for tasks.
pub const OFFICIAL_BASE: &str = "alpine:3";
const PROGRAMS_DIR: &str = "/naru";
const PROGRAM: &str = "server";
/// A line with the module and the directory of each program.
const MAIN_PACKAGE_FORMAT: &str = r#"{{if eq .Name "main"}}{{.Module.Path}} {{.Dir}}{{end}}"#;
/// The usual directories of a server among several programs. Otherwise it is the one with the module's name.
const SERVER_DIRS: [&str; 4] = ["server", "web", "api", "app"];
/// Without cgo, this package compiles, and then fails every query. So it is the only one for which cgo is on.
const CGO_SQLITE: &str = "github.com/mattn/go-sqlite3";
/// A static program with cgo needs no library of the base image, unless it resolves names in C or loads extensions.
const CGO_FLAGS: [&str; 2] = [
    "-tags=timetzdata,netgo,osusergo,sqlite_omit_load_extension",
    "-ldflags=-linkmode=external -extldflags=-static",
];

impl Go {
    pub(super) async fn build(&self, base: &BaseImage) -> anyhow::Result<ServerParts> {
        // The program may embed the result.
        if read_json(&self.dir.join("package.json"))
            .is_ok_and(|package| package["scripts"]["build"].is_string())
        {
            Toolchain::Node.check(&self.dir).await?;
            packages::build_with_npm(&self.dir).await?;
        }
        let package = self.main_package(base).await?;
        let imports =
            process::output("go list", self.go(base, &["list", "-e", "-deps"]).arg(&package)).await?;
        let program = output::create_build_dir(&self.dir)?.join(PROGRAM);
        let mut build = self.go(base, &["build", "-trimpath"]);
        let remedy = if imports.lines().any(|import| import == CGO_SQLITE) {
            if base.architecture != host_architecture() {
                return Err(refusal(&format!(
                    "{CGO_SQLITE} needs cgo, and the nodes have another processor"
                )));
            }
            build.env("CGO_ENABLED", "1").args(CGO_FLAGS);
            "go-sqlite3 needs a C compiler and a static C library on this host, or a Dockerfile"
        } else {
            build.arg("-tags=timetzdata");
            "code that needs cgo needs a Dockerfile"
        };
        let built = process::run("go build", build.arg("-o").arg(&program).arg(&package)).await;
        built.map_err(|error| anyhow!("{error:#}; {remedy}"))?;

        let mut files = Mapping::new(&self.dir, APP_DIR).project_layer(&self.dir)?;
        files.retain(|_, entry| !entry.source().is_some_and(|path| has_extension(path, &["go"])));
        let program = program.canonicalize().context("`go build` wrote no program")?;
        let program =
            LayerEntries::from([(Path::new(PROGRAMS_DIR).join(PROGRAM), LayerEntry::Program(program))]);
        let port = self.port(&Code::read(&self.dir)?).value;
        Ok(ServerParts {
            layers: vec![files, program],
            command: vec![PROGRAM.into()],
            working_dir: APP_DIR.into(),
            programs_dir: PROGRAMS_DIR.into(),
            port,
            ..ServerParts::default()
        })
    }

    fn go(&self, base: &BaseImage, args: &[&str]) -> Command {
        let mut command = Command::new("go");
        command.args(args).arg("-buildvcs=false").current_dir(&self.dir);
        command.env("GOOS", "linux").env("GOARCH", &base.architecture).env("CGO_ENABLED", "0");
        command
    }

    /// The directory of the server's package.
    async fn main_package(&self, base: &BaseImage) -> anyhow::Result<PathBuf> {
        if let Some(entry) = &self.entry {
            return Ok(self.dir.join(entry));
        }
        let mut list = self.go(base, &["list", "-e", "-f", MAIN_PACKAGE_FORMAT]);
        let listed = process::output("go list", list.arg("./...")).await?;
        let programs = listed.lines().filter_map(|line| {
            let (module, dir) = line.split_once(' ')?;
            Some((module, Path::new(dir).canonicalize().ok()?))
        });
        let (modules, dirs): (Vec<_>, Vec<_>) = programs.unzip();
        server_among(&dirs, &self.dir, &modules).cloned().ok_or_else(|| {
            refusal(&format!(
                "the module has {} programs that build without cgo, none is plainly its server, and naru.toml names none as `entry`",
                dirs.len()
            ))
        })
    }
}

/// The server among the directories of the programs of these `modules`, in the project at `root`.
fn server_among<'a>(dirs: &'a [PathBuf], root: &Path, modules: &[&str]) -> Option<&'a PathBuf> {
    let only = |names: &[&str]| {
        let mut named = dirs.iter().filter(|dir| names.iter().any(|name| dir.ends_with(name)));
        named.next().filter(|_| named.next().is_none())
    };
    // The path of a module may end with its major version, as in `example.com/shop/v2`.
    let is_version = |part: &&str| part.strip_prefix('v').is_some_and(|number| number.parse::<u32>().is_ok());
    let names: Vec<_> =
        modules.iter().filter_map(|path| path.rsplit('/').find(|part| !is_version(part))).collect();
    let found = dirs.iter().find(|dir| dirs.len() == 1 || *dir == root);
    found.or_else(|| only(&SERVER_DIRS)).or_else(|| only(&names))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_server_is_at_the_top_or_has_a_usual_name_or_that_of_its_module() {
        for (module, dirs, expected) in [
            ("shop", "/p/cmd/seed", Some("/p/cmd/seed")),
            ("shop", "/p/cmd/server /p", Some("/p")),
            ("shop", "/p/cmd/shop /p/cmd/web", Some("/p/cmd/web")),
            ("example.com/shop", "/p/cmd/seed /p/cmd/shop", Some("/p/cmd/shop")),
            ("example.com/shop/v2", "/p/cmd/api /p/cmd/shop /p/cmd/web", Some("/p/cmd/shop")),
            ("example.com/shop", "/p/cmd/seed /p/cmd/workshop", None),
        ] {
            let dirs: Vec<_> = dirs.split(' ').map(PathBuf::from).collect();
            let found = server_among(&dirs, Path::new("/p"), &[module]);
            assert_eq!(found.and_then(|dir| dir.to_str()), expected, "{dirs:?}");
        }
    }
}
