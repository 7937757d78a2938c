//! Checks that a language's tools are installed, and says how to install them.

use std::{path::Path, process::Stdio};

use anyhow::{bail, ensure};
use tokio::process::Command;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Toolchain {
    Rust { target: &'static str },
    Node,
    Python,
}

impl Toolchain {
    /// The toolchain that a shell command needs, where that is plain to see.
    pub fn of_command(line: &str) -> Option<Self> {
        let words: Vec<_> = line.split([' ', '=']).collect();
        match words[..] {
            ["cargo", "build", ..] => {
                let target =
                    ["wasm32-wasip1", "wasm32-wasip2"].into_iter().find(|target| words.contains(target))?;
                Some(Self::Rust { target })
            }
            ["npm" | "npx", ..] => Some(Self::Node),
            _ => None,
        }
    }

    /// Checks the tools in the project's `dir`, where a file may choose their version.
    pub async fn check(self, dir: &Path) -> anyhow::Result<()> {
        match self {
            Self::Rust { target } => {
                let libraries = query(dir, "rustc", &["--print", "target-libdir", "--target", target]).await;
                match libraries.filter(|_| is_installed("cargo")) {
                    Some(libraries) if Path::new(libraries.trim()).is_dir() => {}
                    Some(_) if is_installed("rustup") => {
                        bail!(
                            "Rust's target {target} is missing: install it with `rustup target add {target}`"
                        )
                    }
                    None if is_installed("rustup") => bail!(
                        "rustup has no working Rust: install it with `rustup toolchain install stable --target {target}`"
                    ),
                    _ => bail!(
                        "Rust for {target} is missing: install it with \
                         `curl -sSf https://sh.rustup.rs | sh -s -- --target {target}`"
                    ),
                }
            }
            Self::Node => ensure!(
                is_installed("node") && is_installed("npm"),
                "Node.js with npm is missing: install it {}",
                installation("npm", "nodejs-npm")
            ),
            // Debian packages the module that fills a virtual environment separately.
            Self::Python => ensure!(
                query(dir, "python3", &["-c", "import ensurepip"]).await.is_some(),
                "Python with venv is missing: install it {}",
                installation("python3-venv", "python3")
            ),
        }
        Ok(())
    }
}

/// The standard output of a program; `None` if it is missing or fails.
pub async fn query(dir: &Path, program: &str, args: &[&str]) -> Option<String> {
    let mut command = Command::new(program);
    let output = command.args(args).current_dir(dir).stdin(Stdio::null()).kill_on_drop(true).output().await;
    String::from_utf8(output.ok().filter(|output| output.status.success())?.stdout).ok()
}

pub fn is_installed(program: &str) -> bool {
    std::env::split_paths(&std::env::var_os("PATH").unwrap_or_default())
        .any(|dir| dir.join(program).is_file())
}

/// How this host installs a package, which has these names in Debian and in Fedora.
pub fn installation(debian: &str, fedora: &str) -> String {
    if is_installed("dnf") {
        format!("with `sudo dnf install {fedora}`")
    } else if is_installed("apt") {
        format!("with `sudo apt install {debian}`")
    } else {
        format!("with your package manager, as `sudo apt install {debian}` does on Debian")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_usual_commands_of_spin_projects_name_their_toolchain() {
        let rust = Some(Toolchain::Rust { target: "wasm32-wasip1" });
        assert_eq!(Toolchain::of_command("cargo build --target wasm32-wasip1 --release"), rust);
        assert_eq!(Toolchain::of_command("cargo build --target=wasm32-wasip1"), rust);
        assert_eq!(Toolchain::of_command("npm run build"), Some(Toolchain::Node));
        assert_eq!(Toolchain::of_command("tinygo build -target=wasip1"), None);
    }
}
