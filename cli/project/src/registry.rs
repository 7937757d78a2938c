//! Has `wash` or `wkg` fetch a component from a registry. They know the user's registries and credentials.
//!
//! Nothing is cached here, because a tag may mean another component by now.
//! Not here: WIT packages (`project::wit`), and components that have a URL (`program::download`).

use std::{
    io::ErrorKind,
    path::Path,
    process::{Command, Stdio},
};

use anyhow::{Context as _, bail, ensure};
use naru_wasm_spin::Package;

/// A program that fetches components and WIT packages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RegistryTool {
    Wash,
    Wkg,
}

/// A component in a registry.
#[derive(Debug, Clone, Copy)]
pub enum RemoteComponent<'a> {
    /// An OCI reference, such as `registry.example.com/shop/tax:1.0`.
    Image(&'a str),
    Package(Package<'a>),
}

impl RegistryTool {
    pub fn program(self) -> &'static str {
        match self {
            Self::Wash => "wash",
            Self::Wkg => "wkg",
        }
    }

    /// The advice to install one of `tools`, such as "install wkg (…)".
    pub fn installation(tools: impl IntoIterator<Item = Self>) -> String {
        let ways = tools.into_iter().map(|tool| match tool {
            Self::Wash => "wash (https://wasmcloud.com/docs/installation)",
            Self::Wkg => "wkg (`cargo install --locked wkg`)",
        });
        format!("install {}", ways.collect::<Vec<_>>().join(" or "))
    }
}

impl RemoteComponent<'_> {
    /// Writes the component to `file`, an absolute path in an existing directory. The tool's output goes to stderr. Blocks.
    ///
    /// # Errors
    /// If the tool fails, or if none is installed. The message then says how to install one.
    pub fn fetch(self, file: &Path) -> anyhow::Result<()> {
        let reference = self.reference()?;
        if let Self::Package(Package { version, .. }) = self
            && lowest_version(version).is_some_and(|lowest| lowest != version.trim_start_matches(['=', ' ']))
        {
            eprintln!(
                "naru: warning: {reference} is the lowest version of the range {version:?}, where Spin takes the highest: \
                 name the exact version that you want"
            );
        }
        let commands = self.commands(&reference);
        for (tool, args) in &commands {
            let mut command = Command::new(tool.program());
            command.args(args).arg(file).stdin(Stdio::null()).stdout(std::io::stderr());
            let mut child = match command.spawn() {
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                child => child.with_context(|| format!("cannot start `{}`", tool.program()))?,
            };
            eprintln!("naru: fetching {reference} with {}", tool.program());
            let status = child.wait()?;
            ensure!(
                status.success() && file.is_file(),
                "{} did not fetch {reference} ({status}): check that name and your access to its registry, or name a local \
                 file instead",
                tool.program()
            );
            return Ok(());
        }
        bail!(
            "{reference} is in a registry: {}, which Naru then runs to fetch it, or name a local file instead",
            RegistryTool::installation(commands.iter().map(|(tool, _)| *tool))
        )
    }

    /// The argument that names the component.
    fn reference(self) -> anyhow::Result<String> {
        let reference = match self {
            Self::Image(reference) => reference.to_owned(),
            Self::Package(Package { name, version: "*", .. }) => name.to_owned(),
            Self::Package(Package { name, version, .. }) => {
                let lowest = lowest_version(version).with_context(|| {
                    format!("cannot choose a version of {name} for {version:?}: name one, such as \"1.2.0\"")
                })?;
                format!("{name}@{lowest}")
            }
        };
        // The manifest may be somebody else's, and must not pass options to the tool.
        ensure!(
            reference.starts_with(|first: char| first.is_ascii_alphanumeric())
                && reference.bytes().all(|byte| byte.is_ascii_graphic()),
            "{reference:?} is not the name of a component in a registry: correct it in the manifest"
        );
        Ok(reference)
    }

    /// The tools that can fetch it, each with the arguments that precede the output file.
    fn commands(self, reference: &str) -> Vec<(RegistryTool, Vec<String>)> {
        let owned = |args: &[&str]| args.iter().map(ToString::to_string).collect::<Vec<_>>();
        match self {
            Self::Image(_) => vec![
                (RegistryTool::Wash, owned(&["oci", "pull", reference])),
                (RegistryTool::Wkg, owned(&["oci", "pull", reference, "--output"])),
            ],
            Self::Package(package) => {
                let mut args = owned(&["get", reference, "--format", "wasm", "--overwrite"]);
                args.extend(package.registry.map(|registry| format!("--registry={registry}")));
                args.push("--output".into());
                vec![(RegistryTool::Wkg, args)]
            }
        }
    }
}

/// The lowest version that a requirement such as `^1.2` allows, since `wkg get` takes only exact versions.
fn lowest_version(requirement: &str) -> Option<String> {
    let first = requirement.split(',').next()?.trim();
    let version = [">=", "=", "^", "~", ""].iter().find_map(|operator| first.strip_prefix(operator))?.trim();
    let version = version.trim_end_matches(".*");
    let zeros = ".0".repeat(2_usize.saturating_sub(version.matches('.').count()));
    version.starts_with(|first: char| first.is_ascii_digit()).then(|| format!("{version}{zeros}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_requirement_becomes_its_lowest_version() {
        for (version, expected) in [
            ("1.2.3-rc.1", Some("a:b@1.2.3-rc.1")),
            ("=1.2.3", Some("a:b@1.2.3")),
            (">= 1.2, <2", Some("a:b@1.2.0")),
            ("1.*", Some("a:b@1.0.0")),
            ("*", Some("a:b")),
            (">1.2.3", None),
            ("", None),
        ] {
            let component = RemoteComponent::Package(Package { name: "a:b", version, registry: None });
            assert_eq!(component.reference().ok().as_deref(), expected, "{version}");
        }
    }

    #[test]
    fn a_reference_is_never_an_option() {
        assert!(RemoteComponent::Image("--insecure").reference().is_err());
    }
}
