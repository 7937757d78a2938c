//! Selects the files of a server's layers. Links are never followed, so none can bring in a file that was left out.

use std::path::{Path, PathBuf};

use anyhow::Context as _;
use walkdir::{DirEntry, WalkDir};

use crate::{
    gitignore::{Gitignore, IgnoredFiles},
    program::{LayerEntries, LayerEntry},
    project::kinds::python::sources::{self, IGNORE_FILE},
    server_code::has_extension,
};

/// The project's directory in the image.
pub const APP_DIR: &str = "/app";
/// The directories that builds write, and that Git usually ignores.
const OUTPUT_DIRS: [&str; 7] = [".next", ".output", "build", "dist", "generated", "out", "staticfiles"];
/// Only the build itself reads these.
const BUILD_RECORDS: [&str; 4] = [".next/cache", ".next/dev", "next-env.d.ts", "tsconfig.tsbuildinfo"];
/// Files with credentials, beside `.env` and its variants.
const SECRET_NAMES: [&str; 6] = [".dev.vars", ".git", ".netrc", ".npmrc", ".pypirc", ".yarnrc.yml"];

/// A canonical directory of this host, and its path in the image.
pub struct Mapping {
    pub source: PathBuf,
    pub target: PathBuf,
}

/// The files of a project that are deployed.
pub struct Selection {
    pub entries: Vec<DirEntry>,
    /// A sentence for each omission that may surprise.
    pub warnings: Vec<String>,
}

impl Mapping {
    pub fn new(source: &Path, target: impl Into<PathBuf>) -> Self {
        Self { source: source.to_owned(), target: target.into() }
    }

    /// # Errors
    /// If `path` is outside the directory.
    pub fn place(&self, path: &Path) -> anyhow::Result<PathBuf> {
        Ok(self.target.components().chain(path.strip_prefix(&self.source)?.components()).collect())
    }

    /// The entries for a layer. `file` makes that of a regular file.
    pub fn layer(
        &self,
        found: Vec<DirEntry>,
        file: fn(PathBuf) -> LayerEntry,
    ) -> anyhow::Result<LayerEntries> {
        let mut entries = LayerEntries::new();
        for entry in found {
            let (place, file_type) = (self.place(entry.path())?, entry.file_type());
            if file_type.is_dir() {
                entries.insert(place, LayerEntry::Directory);
            } else if file_type.is_file() {
                entries.insert(place, file(entry.into_path()));
            } else if file_type.is_symlink()
                && let Ok(real) = entry.path().canonicalize()
            {
                let Ok(target) = self.place(&real) else {
                    eprintln!(
                        "naru: warning: the link {} is not deployed, since it leaves the project",
                        entry.path().display()
                    );
                    continue;
                };
                entries.insert(place, LayerEntry::Link(target));
            }
        }
        Ok(entries)
    }

    /// The layer of the project in `dir`, with the results of its build. Prints the selection's warnings.
    pub fn project_layer(&self, dir: &Path) -> anyhow::Result<LayerEntries> {
        let selection = select(dir, true)?;
        for warning in selection.warnings {
            eprintln!("naru: warning: {warning}");
        }
        self.layer(selection.entries, LayerEntry::DatedFile)
    }
}

/// Lists `dir` and its content, without credentials and the paths for which `is_skipped`.
pub fn list(dir: &Path, is_skipped: impl Fn(&Path) -> bool) -> anyhow::Result<Vec<DirEntry>> {
    let walk = WalkDir::new(dir).sort_by_file_name().into_iter();
    let wanted = walk
        .filter_entry(|entry| entry.depth() == 0 || !(is_secret(entry.path()) || is_skipped(entry.path())));
    wanted
        .collect::<Result<Vec<_>, _>>()
        .with_context(|| format!("cannot read the files of {}", dir.display()))
}

/// Leaves out hidden files and those that Git ignores, unless `.naruignore` brings them back.
pub fn select(dir: &Path, with_outputs: bool) -> anyhow::Result<Selection> {
    let own = Gitignore::read_file(dir, IGNORE_FILE)?;
    let own_rule = |path: &Path| own.ignores(path, path.is_dir());
    let is_output = |path: &Path| {
        let mut names = path.strip_prefix(dir).unwrap_or(path).iter();
        names.any(|name| OUTPUT_DIRS.iter().any(|output| name == *output))
    };
    let is_skipped = |path: &Path| {
        if let Some(is_ignored) = own_rule(path) {
            return is_ignored;
        }
        if BUILD_RECORDS.iter().any(|record| path.ends_with(record)) {
            return true;
        }
        if is_output(path) {
            !with_outputs || has_extension(path, &["env"])
        } else {
            sources::is_skipped(dir, path) && !path.ends_with(".well-known")
        }
    };
    // In a directory of such a name that Git tracks, an ignored path is no result of a build, except for generated code.
    let is_exempt = |path: &Path| {
        let is_result = OUTPUT_DIRS.iter().any(|output| path.ends_with(output))
            || path.parent().is_some_and(|parent| parent.ends_with("generated"));
        (is_result && path.is_dir()) || is_built_asset(path.strip_prefix(dir).unwrap_or(path))
    };
    let ignored = IgnoredFiles::find(dir, dir, IGNORE_FILE, is_skipped, is_exempt)?;
    let entries = list(dir, |path| is_skipped(path) || ignored.paths.contains(path))?;
    Ok(Selection { entries, warnings: ignored.warning.into_iter().chain(settings_warning(dir)).collect() })
}

/// A warning if the project has local settings that its server may expect.
pub fn settings_warning(dir: &Path) -> Option<String> {
    let mut names = [".env", ".env.local", ".env.production", "instance"].into_iter();
    let name = names.find(|name| dir.join(name).exists() && sources::is_skipped(dir, &dir.join(name)))?;
    Some(format!(
        "{name} is not deployed, apart from values that the project's build copies into its code: give settings with --env \
         and --secret"
    ))
}

/// Whether a relative path looks like the styles or scripts that a tool such as Tailwind writes for browsers.
fn is_built_asset(path: &Path) -> bool {
    path.iter().any(|name| name == "public" || name == "static")
        && (has_extension(path, &["css", "js"])
            || ["assets", "css", "js"].iter().any(|name| path.ends_with(name)))
}

fn is_secret(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let is_variant = name.starts_with(".env.") || name.starts_with(".dev.vars.");
    name == ".env" || is_variant || SECRET_NAMES.contains(&name.as_ref())
}
