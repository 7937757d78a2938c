//! `naru volume`: exports, imports and moves an application's volume.
//!
//! The server does the work, and undoes it when the connection closes. So the command may be killed at any time.

use std::{
    fs::File,
    io::{self, Write},
    path::Path,
    time::Duration,
};

use anyhow::{Context as _, bail, ensure};
use futures::{TryStreamExt as _, stream};
use http::{Request, StatusCode};
use http_body::Frame;
use http_body_util::{BodyExt as _, Empty, StreamBody};
use naru_application::{
    conditions::{PROGRESSING, READY, STOPPED},
    names::ApplicationName,
    transfer::{FrameDecoder, MAX_PAYLOAD, TransferFrame},
};
use naru_data_client::API_GROUP;
use naru_oci_fallback::Progress;
use tokio::time::Instant;
use tokio_util::{io::ReaderStream, sync::CancellationToken};

use super::{api::ApplicationApi, retry::is_transient, rollout, unkept_files};
use crate::{
    args::{TargetArgs, VolumeCommand, VolumeImportArgs},
    cluster::{self, Cluster},
    environment, export,
    failover::Payload,
    failover::{Servers, members},
    output,
    progress::{Counted, human_size, shown},
    retry::ATTEMPT_TIMEOUT,
    signals,
};

/// The time after which a silent server counts as lost. It sends a frame every few seconds.
const SILENCE_TIMEOUT: Duration = Duration::from_mins(1);
const ABANDONED: &str =
    "the application starts again by itself, with its old volume unless the transfer was complete";

struct VolumeClient {
    cluster: Cluster,
    api: ApplicationApi,
    progress: Progress,
    interrupt: CancellationToken,
}

pub async fn volume(command: VolumeCommand) -> anyhow::Result<()> {
    match command {
        VolumeCommand::Export { file, backup, loss, target } => {
            save(&file, backup.as_deref(), loss.yes, &target).await
        }
        VolumeCommand::Import(args) => import(&args).await,
        VolumeCommand::Move { to, loss, target } => {
            let (cluster, api) = connect(&target).await?;
            unkept_files::confirm_loss(&api, loss.yes).await?;
            let client = VolumeClient::new((cluster, api))?;
            let name = &client.api.application.name;
            eprintln!("naru: {name} will be stopped while its volume is copied");
            let host = client.request("move", &[("host", to.as_deref())], None, io::sink()).await?;
            client.finish(format!("the volume of {name} is on {host}")).await
        }
    }
}

/// Fails if no server saves backups. Only warns if some cannot be reached.
pub async fn check_schedule(cluster: &Cluster, application: &ApplicationName) -> anyhow::Result<()> {
    if has_schedule(&cluster.client, application).await != Some(false) {
        return Ok(());
    }
    let listed = members::list(&cluster.client).await;
    let (name, mut is_certain) = (&application.name, listed.is_some());
    for url in listed.filter(|urls| urls.len() > 1).unwrap_or_default() {
        let mut config = cluster.config.clone();
        config.cluster_url = url;
        match has_schedule(&Servers::new(&config, &[])?.client(&config)?, application).await {
            Some(true) => return Ok(()),
            Some(false) => {}
            None => is_certain = false,
        }
    }
    ensure!(
        !is_certain,
        "the volume of {name} would not be backed up: give the servers a --snapshot-interval above 0, or leave [backup] out of \
         naru.toml"
    );
    eprintln!(
        "naru: warning: this server has --snapshot-interval 0: unless another one saves snapshots, the volume of {name} is not backed up"
    );
    Ok(())
}

/// `None` if the server does not say. One without a schedule refuses a request for a backup that is older than any.
async fn has_schedule(client: &kube::Client, application: &ApplicationName) -> Option<bool> {
    let request =
        Request::post(path(application, "export", "backup=0001-01-01T00:00:00Z")).body(Vec::new()).ok()?;
    match tokio::time::timeout(ATTEMPT_TIMEOUT, client.request_stream(request)).await.ok()? {
        Ok(_) => Some(true),
        Err(kube::Error::Api(status)) if status.code == StatusCode::PRECONDITION_FAILED.as_u16() => {
            Some(false)
        }
        Err(_) => None,
    }
}

fn path(ApplicationName { namespace, name }: &ApplicationName, operation: &str, query: &str) -> String {
    format!("/apis/{API_GROUP}/v1/namespaces/{namespace}/volumes/{name}/{operation}?{query}")
}

async fn save(
    file: &Path,
    backup: Option<&str>,
    is_confirmed: bool,
    target: &TargetArgs,
) -> anyhow::Result<()> {
    export::check_absent(file)?;
    let (cluster, api) = connect(target).await?;
    if backup.is_none() {
        unkept_files::confirm_loss(&api, is_confirmed).await?;
    }
    let client = VolumeClient::new((cluster, api))?;
    let (draft, name) = (export::draft_file(file)?, &client.api.application.name);
    if backup.is_none() {
        eprintln!("naru: {name} will be stopped while its volume is copied");
    }
    let (query, to) = ([("backup", backup)], Counted::new(draft.as_file(), client.progress.clone()));
    let saving = client.request("export", &query, None, to);
    let what = shown(&format!("writing {}", file.display()), &client.progress, saving).await?;
    let size = human_size(draft.as_file().metadata()?.len());
    export::publish_file(draft, file, false)?;
    let result = format!("saved {what} in {} ({size})", file.display());
    if backup.is_some() { output::say(result) } else { client.finish(result).await }
}

async fn import(args: &VolumeImportArgs) -> anyhow::Result<()> {
    if let Some(file) = &args.file {
        let metadata = File::open(file).and_then(|file| file.metadata());
        let metadata = metadata.with_context(|| format!("cannot read {}", file.display()))?;
        // The request may have to be sent again, to another server.
        ensure!(metadata.is_file(), "{} is not a regular file", file.display());
    }
    let (cluster, api) = connect(&args.target).await?;
    let paths = api.existing().await?.spec.storage.map(|storage| storage.paths).unwrap_or_default();
    let ApplicationName { namespace, name } = api.application.clone();
    let dirs = output::printable(&paths.join(" and "), &[]);
    let files = format!("all present files in the volume of {name} in the namespace {namespace} ({dirs})");
    if !args.yes {
        output::confirm_deletion(&files)?;
    } else if args.empty {
        eprintln!("naru: this deletes {files}");
    }
    unkept_files::confirm_loss(&api, args.yes).await?;
    let client = VolumeClient::new((cluster, api))?;
    let query = [
        ("host", args.to.as_deref()),
        ("backup", args.backup.as_deref()),
        ("empty", args.empty.then_some("true")),
    ];
    let importing = client.request("import", &query, args.file.as_deref(), io::sink());
    let host = match &args.file {
        Some(file) => shown(&format!("importing {}", file.display()), &client.progress, importing).await?,
        None => importing.await?,
    };
    client.finish(format!("replaced the volume of {name}, on {host}")).await
}

/// Never falls back to another cluster than the user's current one, because these commands replace data.
async fn connect(target: &TargetArgs) -> anyhow::Result<(Cluster, ApplicationApi)> {
    let name = target.application()?;
    let cluster = cluster::running(target.cluster.kubeconfig.as_deref()).await?.without_retries()?;
    let application = ApplicationName::new(&environment::namespace(&cluster, &target.cluster).await?, &name);
    let api = ApplicationApi::new(
        &cluster,
        application.with_context(|| format!("{name:?} is not the name of an application"))?,
    );
    Ok((cluster, api))
}

impl VolumeClient {
    fn new((cluster, api): (Cluster, ApplicationApi)) -> anyhow::Result<Self> {
        Ok(Self { cluster, api, progress: Progress::default(), interrupt: signals::shutdown_token()? })
    }

    /// Sends the file `upload`, writes the response's data, and returns its result.
    async fn request(
        &self,
        operation: &str,
        query: &[(&str, Option<&str>)],
        upload: Option<&Path>,
        to: impl Write,
    ) -> anyhow::Result<String> {
        let name = &self.api.application.name;
        let given = query.iter().filter_map(|(key, value)| Some((key, (*value)?)));
        let query = form_urlencoded::Serializer::new(String::new()).extend_pairs(given).finish();
        let head = Request::post(path(&self.api.application, operation, &query)).body(())?;
        let transfer = async { receive(self.cluster.stream(head, || self.payload(upload)).await?, to).await };
        let outcome = self.interrupt.run_until_cancelled(transfer).await;
        let outcome = outcome.unwrap_or_else(|| bail!("interrupted; {ABANDONED}"));
        outcome.with_context(|| format!("cannot {operation} the volume of {name}"))
    }

    fn payload(&self, file: Option<&Path>) -> Payload {
        let Some(file) = file else { return Empty::new().map_err(io::Error::other).boxed_unsync() };
        let progress = self.progress.clone();
        progress.begin(file.metadata().map_or(0, |metadata| metadata.len()));
        let opened = stream::once(tokio::fs::File::open(file.to_owned()));
        let pieces = opened.map_ok(|file| ReaderStream::with_capacity(file, MAX_PAYLOAD)).try_flatten();
        let pieces = pieces.inspect_ok(move |piece| progress.add(piece.len() as u64));
        StreamBody::new(pieces.map_ok(Frame::data)).boxed_unsync()
    }

    /// Prints `result` once the application is back.
    async fn finish(&self, result: String) -> anyhow::Result<()> {
        let restarted = self.interrupt.run_until_cancelled(self.restarted()).await;
        let restarted = restarted.unwrap_or_else(|| bail!("interrupted while it starts"));
        restarted.with_context(|| format!("{result}, but {} is not ready", self.api.application.name))?;
        output::say(result)
    }

    /// Waits for a ready pod, unless the user has stopped the application, or it is asleep.
    async fn restarted(&self) -> anyhow::Result<()> {
        let (started, mut live) = (Instant::now(), self.api.existing().await?);
        loop {
            let status = live.status.clone().unwrap_or_default();
            let ready = status.condition(READY).context("it has no status")?;
            let is_starting = [PROGRESSING, STOPPED].contains(&ready.reason.as_str());
            if live.spec.stopped || ready.status == "True" || (status.ready_replicas > 0 && !is_starting) {
                return Ok(());
            }
            ensure!(
                started.elapsed() < rollout::default_timeout(&live),
                "{}",
                output::printable(&ready.message, &[])
            );
            rollout::poll_delay(started).await;
            match self.api.existing().await {
                Err(error) if is_transient(&error) => {}
                read => live = read?,
            }
        }
    }
}

async fn receive(mut body: Payload, mut to: impl Write) -> anyhow::Result<String> {
    let mut decoder = FrameDecoder::default();
    while let Ok(Some(Ok(frame))) = tokio::time::timeout(SILENCE_TIMEOUT, body.frame()).await {
        decoder.push(&frame.into_data().unwrap_or_default());
        while let Some(frame) = decoder.pop() {
            match frame {
                TransferFrame::Data(data) => to.write_all(&data).context("cannot write the file")?,
                TransferFrame::Done(result) => return Ok(result),
                TransferFrame::Failed(reason) => bail!("{}", output::printable(&reason, &[])),
            }
        }
    }
    bail!("the connection to the server broke off; {ABANDONED}")
}
