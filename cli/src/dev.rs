//! `naru dev`: builds a project and runs it, and does so again whenever a file is saved.
//!
//! The version that serves is removed only after the local port leads to the next one. A version that does not build or
//! start changes nothing.

use std::{
    path::Path,
    pin::pin,
    process::ExitCode,
    time::{Duration, Instant},
};

use anyhow::{Context as _, ensure};
use futures::future::select_all;
use naru_project::{
    Artifact, BuildOptions, Member, Plan, ProgramArgs, Source, Sources, Watched, service_name,
};
use tokio::task::JoinSet;

use crate::{
    args::DevArgs,
    output,
    session::{
        ClusterNeeds, Exit, Launch, LogEnd, ProgramPod, Session, Settings, with_member_sessions, with_session,
    },
};

/// The time for a command to listen. Then the old version is removed all the same, since it may not be a server.
const LISTEN_DEADLINE: Duration = Duration::from_secs(1);

pub async fn run(args: DevArgs) -> anyhow::Result<ExitCode> {
    let environment = args.session.environment.clone();
    if let Some(members) = naru_project::open_members(&args.dir, environment.as_deref())? {
        return run_members(&members, environment, Settings::read(args.session)?).await;
    }
    let input = Input::open(&args.dir, environment)?;
    let mut settings = Settings::read(args.session)?;
    let (plan, stem) = (input.source.plan(), args.dir.file_stem().unwrap_or_default());
    let name = plan.map_or_else(|| service_name(&stem.to_string_lossy()), |plan| plan.name());
    let needs = ClusterNeeds { linux: input.has_image(), lasting_cache: false };
    let sources = input.begin(&mut settings).await?;
    with_session(&name, &settings, needs, async |session| develop(session, &settings, input, sources).await)
        .await
}

/// Each member is built and replaced on its own.
async fn run_members(
    members: &[Member],
    environment: Option<String>,
    shared: Settings,
) -> anyhow::Result<ExitCode> {
    let for_all = ProgramArgs { environment: shared.program.environment.clone(), ..ProgramArgs::default() };
    ensure!(
        shared.program == for_all
            && shared.kubeconfig.is_none()
            && shared.container_port.is_none()
            && shared.volumes.is_empty()
            && shared.migrations.is_empty(),
        "this project has members, for which only --env, --env-file, --environment and --port apply: put other settings into \
         a member's naru.toml, or run that member's directory"
    );
    let names: Vec<_> = members.iter().map(|member| member.name.clone()).collect();
    let (mut named, mut inputs) = (Vec::new(), Vec::new());
    for Member { name, dir, .. } in members {
        let local_port = shared.local_port.filter(|port| *port == 0 || named.is_empty());
        let mut settings = Settings { members: names.clone(), local_port, ..shared.clone() };
        let context = || format!("cannot run the member {name}");
        let input = Input::open(dir, environment.clone()).with_context(context)?;
        let sources = input.begin(&mut settings).await.with_context(context)?;
        named.push((name.clone(), settings));
        inputs.push((input, sources));
    }
    let needs =
        ClusterNeeds { linux: inputs.iter().any(|(input, _)| input.has_image()), lasting_cache: false };
    with_member_sessions(&named, needs, async |sessions, shutdown| {
        for (session, member) in sessions.iter().zip(members) {
            session.open_queues(member.queues()).await?;
        }
        let all =
            sessions.iter().zip(&named).zip(inputs).map(|((session, (_, settings)), (input, sources))| {
                Box::pin(session.attend(shutdown, develop(session, settings, input, sources)))
            });
        select_all(all).await.0
    })
    .await
}

/// A project, or a WebAssembly file that another tool builds.
struct Input<'a> {
    path: &'a Path,
    environment: Option<String>,
    source: Source,
    /// See [`Source::read_manifests`], when `source` was opened.
    manifests: [Option<Vec<u8>>; 2],
}

impl<'a> Input<'a> {
    fn open(path: &'a Path, environment: Option<String>) -> anyhow::Result<Self> {
        path.metadata()
            .with_context(|| format!("cannot use {}; give a project's directory", path.display()))?;
        let source = Source::open_for(
            path.to_str().context("the project's path is not UTF-8")?,
            environment.as_deref(),
        )?;
        if let Some(plan) = source.plan() {
            plan.check_runs_locally("`naru dev`")?;
        }
        Ok(Self { path, environment, manifests: source.read_manifests(), source })
    }

    fn has_image(&self) -> bool {
        self.source.plan().and_then(Plan::image).is_some()
    }

    /// Checks the project's tools, adds its local secrets to `settings`, and begins to watch it.
    async fn begin(&self, settings: &mut Settings) -> anyhow::Result<Sources> {
        if let Some(plan) = self.source.plan() {
            self.source.check_tools().await?;
            plan.add_local_secrets(&mut settings.program)?;
        }
        let mut sources = Sources::default();
        sources.watch(self.watched(settings)?).await?;
        Ok(sources)
    }

    /// Builds the program with the current manifests, and watches the files that the current settings name.
    async fn build(&mut self, settings: &Settings, sources: &mut Sources) -> anyhow::Result<Artifact> {
        // A project that is opened again searches for its tools again, which takes time.
        if self.source.read_manifests() != self.manifests {
            *self = Self::open(self.path, self.environment.clone())?;
        }
        sources.watch(self.watched(settings)?).await?;
        self.source
            .build(BuildOptions {
                mode: naru_project::BuildMode::Full,
                flags: &settings.program,
                linux: None,
            })
            .await
    }

    fn watched(&self, settings: &Settings) -> anyhow::Result<Watched> {
        let mut watched = self.source.watched(&settings.program)?;
        // The program's writes to its volumes are no reason to build it again.
        let written = settings.volumes.iter().filter(|volume| !volume.is_read_only);
        watched.excluded.extend(written.map(|volume| volume.source.clone()));
        Ok(watched)
    }
}

async fn develop(
    session: &Session,
    settings: &Settings,
    mut input: Input<'_>,
    mut sources: Sources,
) -> anyhow::Result<ExitCode> {
    let mut versions = Versions { session, serving: None, logs: JoinSet::new() };
    loop {
        let built = input.build(settings, &mut sources).await;
        let update = async {
            let outcome = match built {
                Ok(artifact) => versions.replace(&input.source, &artifact).await,
                Err(error) => Err(error),
            };
            if let Err(error) = outcome {
                eprintln!("naru: {}{}", session.label(), output::sentence(&error));
                let old = if versions.serving.is_some() { "; the last version keeps running" } else { "" };
                eprintln!("naru: {}waiting for a change{old}", session.label());
            }
            versions.until_output_closes().await;
        };
        // A change makes a version that is still starting obsolete.
        tokio::select! {
            () = update => return Ok(ExitCode::SUCCESS),
            changed = sources.changed() => changed?,
        }
    }
}

/// The versions of the program that have a pod.
struct Versions<'a> {
    session: &'a Session,
    serving: Option<ProgramPod>,
    /// A task for each pod, which returns whether standard output was closed.
    logs: JoinSet<bool>,
}

impl Versions<'_> {
    /// Starts the program in place of the version that serves.
    async fn replace(&mut self, source: &Source, artifact: &Artifact) -> anyhow::Result<()> {
        let (session, started) = (self.session, Instant::now());
        // Versions that failed or became obsolete stay until now, so that their logs are complete.
        session.retire_all_but(self.serving.as_ref()).await?;
        let pod = session.launch(source, artifact, Launch::Replaceable).await?;
        self.logs.spawn(print_log(pod.clone()));
        let mut published = pin!(session.publish(&pod));
        let outcome = tokio::select! {
            outcome = &mut published => outcome?,
            () = tokio::time::sleep(LISTEN_DEADLINE), if artifact.program.serves_http() != Some(true) => {
                self.take_over(&pod).await?;
                return published.await.map(drop);
            }
        };
        match outcome {
            Some(Exit { code, .. }) if code != 0 => return Ok(()), // Its log says so.
            Some(_) => {}
            None => eprintln!("naru: {}started in {} ms", session.label(), started.elapsed().as_millis()),
        }
        self.take_over(&pod).await
    }

    async fn take_over(&mut self, pod: &ProgramPod) -> anyhow::Result<()> {
        self.session.retire_all_but(Some(self.serving.insert(pod.clone()))).await
    }

    async fn until_output_closes(&mut self) {
        while let Some(outcome) = self.logs.join_next().await {
            if outcome.unwrap_or(false) {
                return;
            }
        }
        std::future::pending::<()>().await;
    }
}

/// Prints a pod's log, and how its program exited. Returns whether standard output was closed.
async fn print_log(pod: ProgramPod) -> bool {
    match pod.attend(false).await {
        Ok(LogEnd::OutputClosed) => return true,
        Ok(LogEnd::Exited(exit)) => eprintln!("naru: {} {exit}; waiting for a change", pod.program()),
        Ok(LogEnd::Deleted) => {}
        Err(error) => eprintln!("naru: {}", output::sentence(&error)),
    }
    false
}
