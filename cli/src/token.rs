//! `naru token`: the tokens with which other hosts join a cluster.

use std::{io::IsTerminal as _, net::SocketAddr, path::Path, time::Duration};

use anyhow::{Context as _, bail};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Secret;
use kube::{
    Api,
    api::{DeleteParams, ListParams, PostParams},
};
use naru_access::auth::{JoinPurpose, JoinToken, StoredToken};
use naru_model::duration;
use serde_json::{Value, json};

use crate::{
    args::{OutputFormat, TokenArgs, TokenCommand},
    cluster::{self, Cluster},
    failover::members,
    kubeconfig, output,
};

/// The description of the join tokens that a server creates at start-up.
const OF_SERVER: &str = "made by naru server";
const SERVER_TTL: Duration = Duration::from_hours(24);
/// A restarted server uses its earlier tokens again if they are valid for at least this long.
const REUSED_TTL: SignedDuration = SignedDuration::from_hours(12);
/// Timeout for the server to create its tokens. Without a majority of members, nothing can be written.
const SERVER_DEADLINE: Duration = Duration::from_secs(30);

pub async fn run(args: TokenArgs) -> anyhow::Result<()> {
    let cluster = cluster::running(args.kubeconfig.as_deref()).await?;
    let tokens = Tokens::of(&cluster).await?;
    match args.command {
        TokenCommand::Create { purpose, ttl, description } => {
            let token = tokens.create(purpose, ttl, &description).await?;
            if cluster::is_loopback(&tokens.url) {
                eprintln!(
                    "naru: other hosts do not reach {}; start the server with --listen and an address that they reach",
                    members::text(&tokens.url)
                );
            }
            output::say(tokens.command(purpose, &token))
        }
        TokenCommand::Ls { output: OutputFormat::Json } => {
            let all: Vec<_> = tokens.list().await?.iter().map(to_json).collect();
            output::say(format_args!("{:#}", json!(all)))
        }
        TokenCommand::Ls { output: OutputFormat::Table } => {
            output::say(row("ID", "FOR", "TIME LEFT", "DESCRIPTION"))?;
            let now = Timestamp::now();
            for token in tokens.list().await? {
                let purpose = token.purpose.map_or_else(|| "-".to_owned(), |purpose| purpose.to_string());
                let left = token.ends.map_or_else(|| "forever".to_owned(), |ends| time_left(ends, now));
                let note = token.used_by.map_or(token.description, |member| format!("used by {member}"));
                output::say(row(&token.id, &purpose, &left, &note))?;
            }
            Ok(())
        }
        TokenCommand::Rm { tokens: texts } => {
            for text in texts {
                // The rest of a whole token is secret, so it is not repeated in messages.
                let id = text.split('.').next().unwrap_or_default();
                tokens.remove(id).await?;
                output::say(format_args!("removed {id}"))?;
            }
            Ok(())
        }
    }
}

/// Prints the command with which one other host becomes a member of the control plane.
pub async fn print_member_command(cluster: &Cluster) -> anyhow::Result<()> {
    let tokens = Tokens::of(cluster).await?;
    let token = JoinToken::random(&tokens.ca);
    tokens.store(&token.to_secret_for_one_member(Timestamp::now() + SERVER_TTL)).await?;
    output::say(tokens.command(JoinPurpose::Member, &token))
}

/// Prints the commands with which other hosts join the cluster of a server that has just started, unless it is on a
/// loopback address. Failures are logged, since the server works without this.
///
/// Only a terminal gets tokens: more people read a log than may join the cluster.
pub async fn print_how_to_join(kubeconfig: &Path, listen: SocketAddr) {
    if listen.ip().is_loopback() {
        return;
    }
    let printing = async {
        if !std::io::stdout().is_terminal() {
            return output::say(
                "to add a host, run `naru token create`, or `naru member add` for the control plane",
            );
        }
        let tokens = Tokens::of(&cluster::open(kubeconfig).await?).await?;
        let member = tokens.command(JoinPurpose::Member, &tokens.of_server(JoinPurpose::Member).await?);
        let node = tokens.command(JoinPurpose::Node, &tokens.of_server(JoinPurpose::Node).await?);
        output::say(format_args!(
            "to add a member of the control plane, run on another host:\n  {member}\nto add a node:\n  {node}"
        ))
    };
    let printed = tokio::time::timeout(SERVER_DEADLINE, printing).await;
    let error = match printed {
        Ok(Ok(())) => return,
        Ok(Err(error)) => output::sentence(&error),
        Err(_) => format!("no response within {SERVER_DEADLINE:?}"),
    };
    tracing::warn!(%error, "no tokens for other hosts were made; `naru token create` makes them");
}

/// The join tokens of a cluster.
struct Tokens {
    secrets: Api<Secret>,
    /// The URL at which hosts join: `https://10.0.0.1:6443`.
    url: http::Uri,
    /// The cluster's CA certificate, in DER.
    ca: Vec<u8>,
}

impl Tokens {
    async fn of(cluster: &Cluster) -> anyhow::Result<Self> {
        let config = &cluster.config;
        let ca = config.root_cert.iter().flatten().next().cloned();
        Ok(Self {
            secrets: Api::namespaced(cluster.client.clone(), "kube-system"),
            url: kubeconfig::remote_url(config, &[]).await?,
            ca: ca.context("the kubeconfig has no certificate-authority-data")?,
        })
    }

    async fn create(
        &self,
        purpose: JoinPurpose,
        ttl: Duration,
        description: &str,
    ) -> anyhow::Result<JoinToken> {
        let token = JoinToken::random(&self.ca);
        self.store(&token.to_secret(purpose, Timestamp::now() + ttl, description)).await?;
        Ok(token)
    }

    async fn store(&self, secret: &Secret) -> anyhow::Result<()> {
        self.secrets.create(&PostParams::default(), secret).await.map(drop).context("cannot create a token")
    }

    async fn list(&self) -> anyhow::Result<Vec<StoredToken>> {
        let params = ListParams::default().fields("type=bootstrap.kubernetes.io/token");
        let secrets = self.secrets.list(&params).await.context("cannot list the tokens")?;
        Ok(secrets.iter().filter_map(StoredToken::parse).collect())
    }

    async fn remove(&self, id: &str) -> anyhow::Result<()> {
        let removed = self.secrets.delete(&format!("bootstrap-token-{id}"), &DeleteParams::default()).await;
        match removed {
            Err(kube::Error::Api(status)) if status.code == 404 => {
                bail!("the cluster has no token {id}; `naru token ls` lists those that it has")
            }
            removed => removed.map(drop).with_context(|| format!("cannot remove the token {id}")),
        }
    }

    /// The token of an earlier start of the server if that is valid for long enough, else a new one.
    async fn of_server(&self, purpose: JoinPurpose) -> anyhow::Result<JoinToken> {
        let until = Timestamp::now() + REUSED_TTL;
        let stored = self.list().await?.into_iter().find(|token| {
            token.purpose == Some(purpose)
                && token.description == OF_SERVER
                && token.ends.is_some_and(|ends| ends > until)
        });
        match stored {
            Some(token) => Ok(token.to_join_token(&self.ca)),
            None => self.create(purpose, SERVER_TTL, OF_SERVER).await,
        }
    }

    /// The command that the user runs on the joining host.
    fn command(&self, purpose: JoinPurpose, token: &JoinToken) -> String {
        let subcommand = match purpose {
            JoinPurpose::Node => "node",
            JoinPurpose::Member => "server",
        };
        format!("naru {subcommand} --join {} --token {token}", members::text(&self.url))
    }
}

fn to_json(token: &StoredToken) -> Value {
    json!({
        "id": token.id,
        "for": token.purpose.map(|purpose| purpose.to_string()),
        "expires": token.ends.map(|ends| ends.to_string()),
        "description": token.description,
        "usedBy": token.used_by,
    })
}

fn time_left(ends: Timestamp, now: Timestamp) -> String {
    if ends <= now { "expired".into() } else { duration::human(ends.duration_since(now)) }
}

fn row(id: &str, purpose: &str, left: &str, description: &str) -> String {
    format!("{id:6}  {purpose:6}  {left:9}  {description}").trim_end().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_of_tokens_has_columns() {
        let now: Timestamp = "2026-01-01T00:00:00Z".parse().unwrap();
        let left = |ends: &str| time_left(ends.parse().unwrap(), now);
        assert_eq!(row("ID", "FOR", "TIME LEFT", "DESCRIPTION"), "ID      FOR     TIME LEFT  DESCRIPTION");
        assert_eq!(row("abcdef", "member", &left("2026-01-01T23:59:00Z"), ""), "abcdef  member  23h");
        assert_eq!(left("2025-12-31T00:00:00Z"), "expired");
    }
}
