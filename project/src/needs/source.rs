//! The argument of `naru dev`, `naru run` and `naru deploy`: a project, a build file, a program's file or an image.

use std::path::{Path, PathBuf};

use futures::future::LocalBoxFuture;
use naru_model::image_name::ImageName;

use super::{BuildFile, nearby_project::NearbyProject};
use crate::{
    build::{Artifact, BuildOptions, Builder},
    detect::hints::{self, NoRecipe},
    flags::ProgramArgs,
    manifest::{compose, naru_toml::FILE_NAME},
    name::{check_default_name, service_name},
    plan::Plan,
    program::Program,
    tree::Tree,
    watch::Watched,
};

const COMPOSE_REMEDY: &str =
    "deploy each service as an application with its own naru.toml, as docs/guides/from-compose.md shows";

/// The origin of a program, with its `naru.toml` as it was when it was opened.
pub struct Source {
    text: String,
    plan: Option<Plan>,
    pub(super) build_file: Option<BuildFile>,
    pub(super) environment: Option<String>,
    /// For an image, a file or a directory of assets: the project whose application it is deployed as.
    pub(super) own_project: Option<NearbyProject>,
    /// For the same: the name of another project nearby, which is not public.
    pub(super) private_project: Option<String>,
    builder: Builder,
}

impl Source {
    /// # Errors
    /// If `text` is a directory without a project, or a project whose manifest or `naru.toml` is wrong.
    pub fn open(text: &str) -> anyhow::Result<Self> {
        Self::open_for(text, None)
    }

    /// As [`Source::open`], for `environment`. A project must declare it.
    pub fn open_for(text: &str, environment: Option<&str>) -> anyhow::Result<Self> {
        let path = Path::new(text);
        let plan =
            Plan::detect_for(path, environment).map_err(|error| match error.downcast::<NoRecipe>() {
                Ok(NoRecipe { tree, reason }) => hints::explain(&tree, reason),
                Err(error) => error,
            })?;
        let build_file = BuildFile::is_meant(path).then(|| BuildFile::read(path)).transpose()?;
        if plan.is_none() && path.is_dir() {
            // Loading it says what the directory lacks.
            let checked = refuse_compose_file(path).and_then(|()| Program::load(text));
            checked.map_err(|error| hints::explain(&Tree::new(path), error))?;
        } else if plan.is_none() {
            refuse_compose_file(path)?;
        }
        Ok(Self::new(text, plan, build_file, environment))
    }

    pub(crate) fn of_build_file(text: &str, build: BuildFile, environment: Option<&str>) -> Self {
        Self::new(text, None, Some(build), environment)
    }

    fn new(text: &str, plan: Option<Plan>, build_file: Option<BuildFile>, environment: Option<&str>) -> Self {
        Self {
            text: text.into(),
            plan,
            build_file,
            environment: environment.map(String::from),
            own_project: None,
            private_project: None,
            builder: Builder::default(),
        }
    }

    pub(crate) fn build_file(&self) -> Option<&BuildFile> {
        self.build_file.as_ref()
    }

    /// Gives an image or a file the settings of the project beside it or in `current_dir`, if it is deployed as that
    /// project's application. A directory of assets gets those of a project around it. `name` is the application's, if the user has given one.
    ///
    /// # Errors
    /// Also if there is no `name`, and the default could be another application's.
    pub fn with_nearby_project(self, current_dir: &Path, name: Option<&str>) -> anyhow::Result<Self> {
        if self.build_file.is_some() {
            return Ok(self);
        }
        if let Some(project) = &self.plan {
            if name.is_none() {
                project.check_name()?;
            }
            let (dirs, default_name) = (project.surrounding_dirs(), project.name());
            return self.with_project_in(&dirs, name.unwrap_or(&default_name), false);
        }
        let file = Some(Path::new(&self.text)).filter(|path| path.is_file());
        let own_name = match (file, ImageName::parse(&self.text)) {
            (Some(file), _) => file.file_stem().unwrap_or_default().to_string_lossy().into_owned(),
            (None, Ok(image)) => image.base_name().to_owned(),
            (None, Err(_)) => return Ok(self), // Loading it says why.
        };
        if name.is_none() {
            check_default_name(&own_name)?;
        }
        let default_name = service_name(&own_name);
        let dirs: Vec<_> =
            file.and_then(Path::parent).into_iter().chain([current_dir]).map(Path::to_owned).collect();
        let is_file = file.is_some();
        self.with_project_in(&dirs, name.unwrap_or(&default_name), is_file)
    }

    /// Looks in `dirs` for the project of the application `name`, and for others that are not public.
    fn with_project_in(mut self, dirs: &[PathBuf], name: &str, is_file: bool) -> anyhow::Result<Self> {
        for dir in dirs {
            let Some(project) = NearbyProject::find(dir, self.environment.as_deref())? else { continue };
            if project.name == name {
                project.check_applies(is_file)?;
                (self.own_project, self.private_project) = (Some(project), None);
                break;
            }
            if !project.is_public() {
                self.private_project = Some(project.name);
            }
        }
        Ok(self)
    }

    pub fn plan(&self) -> Option<&Plan> {
        self.plan.as_ref()
    }

    /// See [`Builder::check_tools`].
    pub fn check_tools(&self) -> LocalBoxFuture<'_, anyhow::Result<()>> {
        match &self.plan {
            Some(plan) => self.builder.check_tools(plan),
            None => Box::pin(std::future::ready(Ok(()))),
        }
    }

    /// Builds a project, or reads any other program. Dropping the future stops the build.
    pub fn build<'a>(&'a self, options: BuildOptions<'a>) -> LocalBoxFuture<'a, anyhow::Result<Artifact>> {
        if let Some(plan) = &self.plan {
            return Box::pin(self.builder.build(plan, options));
        }
        if let Some(build) = &self.build_file {
            return Box::pin(std::future::ready(Ok(Artifact::of_program(build.program.clone()))));
        }
        let text = self.text.clone();
        Box::pin(async {
            tokio::task::spawn_blocking(move || Program::load(&text).map(Artifact::of_program)).await?
        })
    }

    /// The application's default name.
    pub fn name(&self, program: &Program) -> String {
        self.project_name().unwrap_or_else(|| program.name())
    }

    /// The name of a project, also of one in a build file.
    pub fn project_name(&self) -> Option<String> {
        self.plan.as_ref().map(Plan::name).or_else(|| Some(self.build_file.as_ref()?.name.clone()))
    }

    /// The commit of the program: that of the project's files, or that of the earlier build whose result is deployed.
    pub async fn commit(&self, reuses_result: bool) -> Option<String> {
        match &self.plan {
            Some(plan) if reuses_result => plan.built_commit().await,
            Some(plan) => plan.commit().await,
            None => self.build_file.as_ref()?.commit.clone(),
        }
    }

    /// The files whose change needs a new build, including those that `flags` name.
    pub fn watched(&self, flags: &ProgramArgs) -> anyhow::Result<Watched> {
        let mut watched = Watched::default();
        for path in flags.files() {
            watched.add(path);
        }
        match &self.plan {
            Some(plan) => watched.add_project(plan)?,
            None => watched.add(Path::new(&self.text)),
        }
        Ok(watched)
    }

    /// The content of a project's `naru.toml` and of its own manifest, which decide its kind and its settings.
    pub fn read_manifests(&self) -> [Option<Vec<u8>>; 2] {
        let Some(project) = self.plan() else { return [None, None] };
        [project.dir().join(FILE_NAME), project.manifest().to_owned()].map(|path| std::fs::read(path).ok())
    }

    /// A sentence for each file beside the program or its project that has no effect.
    pub(super) fn warnings(&self) -> Vec<String> {
        let path = Path::new(&self.text);
        match &self.plan {
            Some(project) => {
                let compose = compose_file(project.dir()).filter(|_| {
                    !project.tree().has(FILE_NAME) && project.recipe().compose_service().is_none()
                });
                let compose = compose.map(|name| format!("{name} has no effect in Naru: {COMPOSE_REMEDY}"));
                compose.into_iter().collect()
            }
            None if self.own_project.is_none()
                && path.is_file()
                && path.with_file_name(FILE_NAME).is_file() =>
            {
                vec![format!("the {FILE_NAME} beside {} is not used: give its directory instead", self.text)]
            }
            None => Vec::new(),
        }
    }
}

fn compose_file(dir: &Path) -> Option<&'static str> {
    compose::FILE_NAMES.into_iter().find(|name| dir.join(name).is_file())
}

/// Fails for a file such as `compose.prod.yaml`, and for a directory with a compose file.
fn refuse_compose_file(path: &Path) -> anyhow::Result<()> {
    let is_yaml =
        path.is_file() && path.extension().is_some_and(|extension| extension == "yaml" || extension == "yml");
    let name =
        path.file_name().and_then(|name| name.to_str()).filter(|name| is_yaml && name.contains("compose"));
    match name.or(compose_file(path)) {
        Some(name) => anyhow::bail!("Naru does not read {name}: {COMPOSE_REMEDY}"),
        None => Ok(()),
    }
}
