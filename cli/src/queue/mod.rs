//! `naru queue`: lists queues and schedules, and sends, retries and deletes messages.

mod name; // The names of an application's queues.
pub mod owners; // The applications behind `send-to`.
mod text;

use std::{
    io::{self, IsTerminal as _, Read as _},
    time::Duration,
};

use anyhow::{Context as _, bail, ensure};
use jiff::Timestamp;
use kube::{Api, api::ListParams};
use naru_application::queue::Queue;
use naru_data_client::{
    Error, Id, Request, Response,
    queues::{MAX_BODY_BYTES, Message, QueueOperation, QueueResponse, QueueSummary},
};

use self::name::{Member, member};
use crate::{
    args::{OutputFormat, QueueCommand, TargetArgs},
    data::Connected,
    output,
};

/// The queues of a namespace, or of one application in it.
struct Queues {
    cluster: Connected,
    application: Option<String>,
}

pub async fn run(command: QueueCommand) -> anyhow::Result<()> {
    match command {
        QueueCommand::Ls { target } => Queues::connect(&target).await?.list().await,
        QueueCommand::Send { name, body, delay, idempotency_key, target } => {
            let body = body.map(|body| body.into_encoded_bytes());
            Queues::connect(&target)
                .await?
                .send(&name, body, delay.unwrap_or_default(), idempotency_key)
                .await
        }
        QueueCommand::Failed { name, output, target } => {
            Queues::connect(&target).await?.failed(&name, output).await
        }
        QueueCommand::Retry { name, id, target } => Queues::connect(&target).await?.retry(&name, id).await,
        QueueCommand::Purge { name, failed, yes, target } => {
            Queues::connect(&target).await?.purge(&name, failed, yes).await
        }
    }
}

/// The labels and texts with which `naru status` shows the queues and schedules of an application. Empty if the user may not
/// list Queues, or the cluster lacks the kind.
pub async fn status_lines(
    client: &kube::Client,
    namespace: &str,
    owner: &str,
) -> anyhow::Result<Vec<(String, String)>> {
    let now = Timestamp::now();
    Ok(objects(client, namespace)
        .await?
        .iter()
        .filter_map(|queue| text::status_line(owner, queue, now))
        .collect())
}

impl Queues {
    async fn connect(target: &TargetArgs) -> anyhow::Result<Self> {
        let application = target.optional_application()?;
        Ok(Self { cluster: target.connect().await?, application })
    }

    async fn list(&self) -> anyhow::Result<()> {
        let mut summaries = self.summaries().await?;
        let owner = self.application.as_deref();
        summaries.retain(|summary| owner.is_none_or(|owner| member(owner, &summary.name).is_some()));
        if summaries.is_empty() {
            eprintln!("{} has no queues or schedules", self.scope());
            return Ok(());
        }
        let objects = objects(&self.cluster.client, &self.cluster.namespace).await?;
        output::say(text::queues_table(owner, &summaries, &objects, Timestamp::now()))
    }

    async fn send(
        &self,
        name: &str,
        body: Option<Vec<u8>>,
        delay: Duration,
        idempotency_key: Option<String>,
    ) -> anyhow::Result<()> {
        let queue = self.find(name).await?.name;
        let is_schedule = queue
            .split_once('.')
            .is_some_and(|(owner, _)| matches!(member(owner, &queue), Some(Member::Schedule(_))));
        let body = match body {
            Some(body) => body,
            None if is_schedule => {
                let api = Api::<Queue>::namespaced(self.cluster.client.clone(), &self.cluster.namespace);
                let schedules = api.get(&queue).await?.spec.schedules;
                schedules
                    .into_iter()
                    .next()
                    .and_then(|schedule| schedule.body)
                    .unwrap_or_default()
                    .into_bytes()
            }
            None => read_stdin()?,
        };
        let message = Message { id: Id::random(), body: body.into(), ..Message::default() };
        match self.execute(&queue, QueueOperation::Send { message, delay, idempotency_key }).await? {
            QueueResponse::Accepted(id) => output::say(id),
            _ => Err(Error::unexpected_response().into()),
        }
    }

    async fn failed(&self, name: &str, format: OutputFormat) -> anyhow::Result<()> {
        let queue = self.find(name).await?.name;
        let (mut rows, mut after, now) = (Vec::new(), None, Timestamp::now());
        loop {
            let QueueResponse::Failed(page) = self.execute(&queue, QueueOperation::Failed { after }).await?
            else {
                bail!(Error::unexpected_response());
            };
            let Some(last) = page.last() else { break };
            after = Some(last.message.id);
            for stored in &page {
                match format {
                    OutputFormat::Table => rows.push((stored.due, text::failure_row(stored, now))),
                    OutputFormat::Json => output::say(text::failure_json(stored))?,
                }
            }
        }
        if after.is_none() {
            eprintln!("{queue} has no failed messages");
        }
        if rows.is_empty() {
            return Ok(());
        }
        rows.sort();
        output::say(output::table(text::FAILURE_COLUMNS, rows.into_iter().map(|(_, row)| row)))
    }

    async fn retry(&self, name: &str, id: Option<Id>) -> anyhow::Result<()> {
        let QueueSummary { name: queue, failed, .. } = self.find(name).await?;
        let count =
            self.repeat(&queue, QueueOperation::Retry(id), if id.is_some() { 1 } else { failed }).await?;
        if let Some(id) = id {
            ensure!(count > 0, "{queue} has no failed message {id}; `naru queue failed {name}` lists them");
        }
        output::say(format!("{} of {queue} will be delivered again", text::messages(count)))
    }

    async fn purge(&self, name: &str, only_failed: bool, is_confirmed: bool) -> anyhow::Result<()> {
        let QueueSummary { name: queue, backlog, failed } = self.find(name).await?;
        let expected = if only_failed { failed } else { failed + backlog };
        if expected > 0 && !is_confirmed {
            output::confirm_deletion(&format!(
                "{} of {queue} in the namespace {}",
                text::messages(expected),
                self.cluster.namespace
            ))?;
        }
        let count = self.repeat(&queue, QueueOperation::Purge { only_failed }, expected).await?;
        output::say(format!("deleted {} of {queue}", text::messages(count)))
    }

    /// Repeats an operation that handles a batch of messages. It stops at `expected`, since new ones may keep coming.
    async fn repeat(&self, queue: &str, operation: QueueOperation, expected: u64) -> anyhow::Result<u64> {
        let mut total = 0;
        while total < expected {
            match self.execute(queue, operation.clone()).await? {
                QueueResponse::Count(0) => break,
                QueueResponse::Count(count) => total += count,
                _ => bail!(Error::unexpected_response()),
            }
        }
        Ok(total)
    }

    async fn find(&self, name: &str) -> anyhow::Result<QueueSummary> {
        let summaries = self.summaries().await?;
        let candidates = name::candidates(self.application.as_deref(), name);
        let found =
            candidates.iter().find_map(|candidate| summaries.iter().find(|queue| queue.name == *candidate));
        found.cloned().with_context(|| {
            format!("{} has no queue or schedule \"{name}\"; `naru queue ls` lists them", self.scope())
        })
    }

    async fn summaries(&self) -> anyhow::Result<Vec<QueueSummary>> {
        match self.cluster.service.call(Request::ListQueues).await? {
            Response::Queues(summaries) => Ok(summaries),
            _ => Err(Error::unexpected_response().into()),
        }
    }

    async fn execute(&self, queue: &str, operation: QueueOperation) -> Result<QueueResponse, Error> {
        self.cluster.service.queue(queue, operation).await
    }

    fn scope(&self) -> String {
        let namespace = &self.cluster.namespace;
        match &self.application {
            Some(application) => format!("the application {application} in the namespace {namespace}"),
            None => format!("the namespace {namespace}"),
        }
    }
}

async fn objects(client: &kube::Client, namespace: &str) -> anyhow::Result<Vec<Queue>> {
    match Api::<Queue>::namespaced(client.clone(), namespace).list(&ListParams::default()).await {
        Ok(list) => Ok(list.items),
        Err(kube::Error::Api(status)) if matches!(status.code, 403 | 404) => Ok(Vec::new()),
        Err(error) => Err(error).context("cannot list the Queues"),
    }
}

fn read_stdin() -> anyhow::Result<Vec<u8>> {
    if io::stdin().is_terminal() {
        eprintln!("Type the message, and end it with Ctrl-D.");
    }
    // One byte more than the limit, so that a longer message is refused and not cut.
    let mut body = Vec::new();
    io::stdin()
        .take(MAX_BODY_BYTES as u64 + 1)
        .read_to_end(&mut body)
        .context("cannot read standard input")?;
    Ok(body)
}
