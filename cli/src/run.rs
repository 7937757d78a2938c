//! `naru run`: runs a WebAssembly file, a Spin application or an image until it exits or the user presses Ctrl-C.

use std::process::ExitCode;

use anyhow::bail;
use naru_project::{Artifact, BuildOptions, Source};

use crate::{
    args::RunArgs,
    session::{ClusterNeeds, Launch, LogEnd, Session, Settings, with_session},
};

/// Returns the program's exit code.
pub async fn run(args: RunArgs) -> anyhow::Result<ExitCode> {
    // Files are checked first: a bad one needs no cluster.
    let source = Source::open_for(&args.source, args.session.environment.as_deref())?;
    let artifact = source
        .build(BuildOptions {
            mode: naru_project::BuildMode::LastResult,
            flags: &args.session.program,
            linux: None,
        })
        .await?;
    let settings = Settings::read(args.session)?;
    let needs = ClusterNeeds { linux: artifact.program.serves_http().is_none(), lasting_cache: true };
    with_session(&source.name(&artifact.program), &settings, needs, async |session| {
        attend(session, &source, &artifact).await
    })
    .await
}

async fn attend(session: &Session, source: &Source, artifact: &Artifact) -> anyhow::Result<ExitCode> {
    let pod = session.launch(source, artifact, Launch::Only).await?;
    let end = tokio::select! {
        end = pod.attend(artifact.program.serves_http() != Some(true)) => end?,
        Err(error) = pod.forward_stdin() => return Err(error),
        Err(error) = session.publish(&pod) => return Err(error),
    };
    match end {
        LogEnd::Exited(exit) => {
            if exit.code != 0 {
                eprintln!("naru: {} {exit}", pod.program());
            }
            Ok(ExitCode::from(u8::try_from(exit.code).unwrap_or(1)))
        }
        LogEnd::OutputClosed => Ok(ExitCode::SUCCESS),
        LogEnd::Deleted => bail!("the pod {} was deleted", pod.name()),
    }
}
