//! The values of the key `kind`.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The kind of a project, which decides how it is built.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    #[serde(rename = "javascript")]
    JavaScript,
    Python,
    Rust,
    Spin,
    Wash,
    Npm,
    Component,
    Site,
    Node,
    PythonLinux,
    Go,
    Dockerfile,
    Image,
}

impl Kind {
    /// A noun with its article.
    pub fn description(self) -> &'static str {
        match self {
            Self::JavaScript => "a JavaScript handler",
            Self::Python => "a Python application",
            Self::Rust => "a Rust package",
            Self::Spin => "a Spin application",
            Self::Wash => "a wasmCloud project",
            Self::Npm => "an npm package that builds a site or a component",
            Self::Component => "a WebAssembly component",
            Self::Site => "a static site",
            Self::Node => "a Node.js server",
            Self::PythonLinux => "a Python server for Linux",
            Self::Go => "a Go server",
            Self::Dockerfile => "a project with a Dockerfile",
            Self::Image => "an image",
        }
    }
}

/// As `naru.toml` has it.
impl fmt::Display for Kind {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(formatter)
    }
}

/// The program that runs a JavaScript handler.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Engine {
    Interpreter,
    Workerd,
}

impl Engine {
    /// Its value for the key `engine`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Interpreter => "interpreter",
            Self::Workerd => "workerd",
        }
    }
}
