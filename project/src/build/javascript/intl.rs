//! The layer with `Intl`, whose sources are in `interpreters/intl`. It is the same for all applications.

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::Context as _;

use crate::{
    advice::bundle::may_use_intl,
    build::{interpreter, javascript_interpreter},
    manifest::naru_toml::FILE_NAME,
};

const SOURCES: &[(&str, &str)] = interpreter::embed![
    "../../../../interpreters/intl/":
    "build.mjs",
    "collation.mjs",
    "package.json",
    "src/collator.js",
    "src/dates.js",
    "src/files.js",
    "src/index.js",
    "src/locales.js",
    "src/patterns.js",
    "src/segmenter.js",
    "src/services.js"
];

/// The layer is not in the cache, and could not be built.
#[derive(Debug, thiserror::Error)]
#[error("cannot prepare `Intl`")]
pub struct MissingIntl;

/// Whether `setting` asks for the layer, or else the bundle `code` may use it.
pub fn is_wanted(setting: Option<bool>, code: &str) -> bool {
    setting.unwrap_or_else(|| may_use_intl(code))
}

/// The layer's directory. It is built with Node.js and npm, unless it is in the cache.
pub async fn prepare() -> anyhow::Result<PathBuf> {
    prepare_for(Some(true)).await
}

/// As [`prepare`]. Without a `setting`, a build is announced as the result of a guess.
pub async fn prepare_for(setting: Option<bool>) -> anyhow::Result<PathBuf> {
    let explain_and_build = async |dir: &Path| {
        if setting.is_none() {
            eprintln!(
                "naru: guessed from the bundle that it needs `Intl`; if it does not, set `intl = false` under [build] in {FILE_NAME}"
            );
        }
        build(dir).await
    };
    Ok(interpreter::cached("JavaScript-Intl", SOURCES, explain_and_build)
        .await
        .context(MissingIntl)?
        .join("files"))
}

async fn build(dir: &Path) -> anyhow::Result<()> {
    javascript_interpreter::build(dir).await?;
    // The packages have 300 MB.
    let packages = dir.join("node_modules");
    fs::remove_dir_all(&packages).with_context(|| format!("cannot delete {}", packages.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_setting_overrides_the_guess() {
        assert!(is_wanted(None, "new Intl.Collator()") && !is_wanted(Some(false), "new Intl.Collator()"));
        assert!(is_wanted(Some(true), "export default {}") && !is_wanted(None, "export default {}"));
    }
}
