//! The result of a build: the program, and all else that only the build could find out.

use std::sync::Arc;

use super::python;
use crate::{
    advice::undeclared_names::UndeclaredName,
    detect::{
        Recipe,
        server::{Language, Server},
    },
    manifest::{
        naru_toml::{FILE_NAME, Kind},
        python_requirement::PythonRequirement,
    },
    plan::Plan,
    program::{LocalWorkerd, Program},
};

/// A program, and the findings of its build.
pub struct Artifact {
    pub program: Program,
    /// For a session with a Worker on workerd. `program` is then only its sidecar.
    pub local_workerd: Option<Arc<LocalWorkerd>>,
    /// The plan with the wrangler file that the build has written, or with the engine or the Linux that it has found to be needed.
    pub revised_plan: Option<Plan>,
    /// The globals that its bundle uses, and that Naru does not provide.
    pub(crate) missing_globals: Vec<&'static str>,
    pub(crate) undeclared_names: Vec<UndeclaredName>,
    /// An error message, if the project excludes the Python that would run it.
    pub(crate) python_conflict: Option<String>,
}

impl Artifact {
    /// A file or an image that belongs to no project.
    pub(crate) fn of_program(program: Program) -> Self {
        Self {
            program,
            local_workerd: None,
            revised_plan: None,
            missing_globals: Vec::new(),
            undeclared_names: Vec::new(),
            python_conflict: None,
        }
    }

    /// The same build, for the plan of another environment that has the same program.
    pub(crate) fn for_plan(&self, plan: &Plan) -> anyhow::Result<Self> {
        let mut artifact = Self::observe(self.program.clone(), plan, None)?;
        if let (Some(Recipe::Server(server)), Recipe::Python(python)) =
            (self.revised_plan.as_ref().map(Plan::recipe), plan.recipe())
        {
            let recipe = Server::recipe(plan.file(), Language::Python(python.clone()), server.reason.clone());
            artifact.revised_plan = Some(plan.with_recipe(recipe)?);
        }
        Ok(Self { python_conflict: self.python_conflict.clone(), ..artifact })
    }

    /// Adds the findings of the last build of `plan`. `base_python` is the version in its base image.
    pub(crate) fn observe(program: Program, plan: &Plan, base_python: Option<&str>) -> anyhow::Result<Self> {
        let mut artifact = Self::of_program(program);
        artifact.program.published_ports =
            plan.recipe().compose_service().map(|service| service.ports.clone()).unwrap_or_default();
        match plan.recipe() {
            Recipe::JavaScript(javascript) => {
                let generated = javascript.as_built()?;
                let built = generated.as_ref().unwrap_or(javascript);
                artifact.missing_globals = built.missing_globals();
                artifact.undeclared_names = built.undeclared_names()?;
                let recipe = generated.map(|generated| Recipe::JavaScript(Box::new(generated)));
                artifact.revised_plan = recipe.map(|recipe| plan.with_recipe(recipe)).transpose()?;
            }
            Recipe::Python(_) => artifact.python_conflict = python_conflict(plan, python::VERSION)?,
            recipe => {
                if let Some(version) = base_python.filter(|_| recipe.kind() == Kind::PythonLinux) {
                    artifact.python_conflict = python_conflict(plan, version)?;
                }
            }
        }
        Ok(artifact)
    }
}

/// An error message, if the project excludes this `version` of Python.
fn python_conflict(plan: &Plan, version: &str) -> anyhow::Result<Option<String>> {
    let excluding = PythonRequirement::read(&plan.dir)?.filter(|requirement| !requirement.allows(version));
    Ok(excluding.map(|requirement| {
        let on_linux = requirement.choose().map(|other| {
            let is_wasm_chosen = plan.file().is_some_and(|file| file.kind == Some(Kind::Python));
            let kind = if is_wasm_chosen { "`kind = \"python-linux\"`, and " } else { "" };
            format!(", or run it on Linux with {kind}`base = \"python:{other}-slim\"` under [build] in {FILE_NAME}")
        });
        format!(
            "{requirement}, but it would run on {version}: change that requirement{}",
            on_linux.unwrap_or_default()
        )
    }))
}
