//! `naru build`: writes a project's program and settings to a file or a registry, which `naru deploy` takes in any environment.

use std::path::Path;

use anyhow::{Context as _, anyhow, ensure};
use naru_model::image_name::ImageName;
use naru_project::{BUILD_EXTENSION, BuildFile, BuildMode, Plan, Source};

use crate::{args::BuildArgs, image::builds, output, signals};

pub async fn run(args: BuildArgs) -> anyhow::Result<()> {
    let (text, image) =
        (&args.source, args.push.as_deref().map(|name| name.trim_start_matches(builds::SCHEME)));
    if let Some(file) = &args.output {
        ensure!(
            file.extension().is_some_and(|extension| extension == BUILD_EXTENSION),
            "the name of {} must end in .{BUILD_EXTENSION}, so that no later build takes it for a file of the project",
            file.display()
        );
    }
    if let Some(image) = image {
        ImageName::parse(image)
            .map_err(|reason| anyhow!("--push: {image} is no name of an image: {reason}"))?;
    }
    Path::new(text).metadata().with_context(|| format!("cannot use {text}; give a project's directory"))?;
    ensure!(
        !naru_project::has_members(Path::new(text)),
        "this project has members: build the directory of each"
    );
    let source = Source::open_for(text, args.environment.as_deref())?;
    source.plan().map(Plan::check_name).transpose()?;
    let interrupt = signals::shutdown_token()?;
    let build = interrupt
        .run_until_cancelled(BuildFile::build(&source, BuildMode::Full))
        .await
        .context("interrupted")?;
    let build = build?;
    for (name, problem) in build.environments() {
        let Some(problem) = problem else { continue };
        let subject =
            if name.is_empty() { "the top level".into() } else { format!("the environment {name}") };
        eprintln!("naru: {}", output::printable(&format!("the file is not for {subject}: {problem}"), &[]));
    }
    if let Some(image) = image {
        return output::say(
            interrupt.run_until_cancelled(builds::push(&build, image)).await.context("interrupted")??,
        );
    }
    let file = args.output.context("give --output or --push")?;
    tokio::task::block_in_place(|| build.write(&file))?;
    output::say(file.display())
}
