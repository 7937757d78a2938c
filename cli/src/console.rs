//! `naru console`: serves the web console, and opens it in a browser.

use std::{
    env,
    io::Write as _,
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

use anyhow::{Context as _, ensure};
use naru_console::{Console, SignIn};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _};
use tokio::{net::TcpListener, process::Command};

use crate::{args::ConsoleArgs, cluster, failover::Servers, output, signals};

/// The time that a browser has to read the file with the link.
const BROWSER_START_TIMEOUT: Duration = Duration::from_secs(30);

pub async fn run(args: ConsoleArgs) -> anyhow::Result<()> {
    let is_loopback = args.listen.ip().is_loopback();
    let tls_files = args.tls_cert_file.zip(args.tls_private_key_file);
    let tls = tls_files.map(|(certificate, key)| tls_config(&certificate, &key)).transpose()?;
    ensure!(
        is_loopback || tls.is_some(),
        "users' tokens would reach {} unencrypted; add --tls-cert-file and --tls-private-key-file",
        args.listen
    );
    let sign_in = if is_loopback && !args.require_token { SignIn::Link } else { SignIn::Token };

    let cluster::Cluster { mut config, servers, .. } =
        cluster::running_or_own(args.kubeconfig.as_deref()).await?;
    config.default_namespace = args.namespace.unwrap_or(config.default_namespace);
    let console =
        Console::new(config, sign_in, move |config| Servers::new(config, &servers.urls())?.client(config))
            .context("cannot create a client from the kubeconfig")?;
    let listener =
        TcpListener::bind(args.listen).await.with_context(|| format!("cannot listen on {}", args.listen))?;
    let scheme = if tls.is_some() { "https" } else { "http" };
    let url = console.url(&format!("{scheme}://{}", listener.local_addr()?));

    let shutdown = signals::shutdown_token()?;
    output::say(&url)?;
    let browser = async {
        if is_loopback
            && !args.no_browser
            && let Err(error) = open_browser(&url).await
        {
            eprintln!("naru: {}; open the link yourself", output::sentence(&error));
        }
    };
    let serve = naru_console::serve(console, listener, tls);
    shutdown.run_until_cancelled(futures::future::join(serve, browser)).await;
    Ok(())
}

fn tls_config(certificate: &Path, key: &Path) -> anyhow::Result<rustls::ServerConfig> {
    let chain = CertificateDer::pem_file_iter(certificate)
        .and_then(Iterator::collect)
        .with_context(|| format!("cannot read the certificate {}", certificate.display()))?;
    let key_der = PrivateKeyDer::from_pem_file(key)
        .with_context(|| format!("cannot read the private key {}", key.display()))?;
    let config = rustls::ServerConfig::builder_with_provider(naru_trust::crypto_provider().into())
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_single_cert(chain, key_der);
    config.with_context(|| format!("cannot use {} with {}", certificate.display(), key.display()))
}

/// Opens `url` through a private file that redirects to it. As an argument, other users would see it in `ps`.
async fn open_browser(url: &str) -> anyhow::Result<()> {
    let variable = |name: &str| env::var_os(name).filter(|value| !value.is_empty());
    let has_desktop = variable("DISPLAY").or_else(|| variable("WAYLAND_DISPLAY")).is_some();
    // Without a desktop, xdg-open would start a text browser.
    let Some(program) = variable("BROWSER").or_else(|| has_desktop.then(|| "xdg-open".into())) else {
        return Ok(());
    };
    // Browsers in Snap packages can read neither /tmp nor hidden directories.
    let dir = variable("HOME").map_or_else(env::temp_dir, PathBuf::from);
    let mut file = tempfile::Builder::new()
        .prefix("naru-console-")
        .suffix(".html")
        .tempfile_in(dir)
        .context("cannot pass the link to a browser")?;
    writeln!(file, r#"<!doctype html><meta http-equiv="refresh" content="0;url={url}">"#)?;
    // A browser that this starts has its own process group, so that Ctrl-C leaves it running.
    Command::new(&program)
        .arg(file.path())
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .process_group(0)
        .spawn()
        .with_context(|| format!("cannot start {}", program.display()))?;
    tokio::time::sleep(BROWSER_START_TIMEOUT).await;
    Ok(())
}
