//! Debian's Mosquitto and NATS server, on loopback.

use std::{fs, path::Path, process::Command};

use super::servers::Server;
use crate::kubectl::finish;

impl Server {
    /// Starts an MQTT broker with the user `app`, whose password is `PASSWORD`. `settings` are further lines for its listener.
    pub async fn mosquitto(settings: &str) -> Self {
        let mut command = program("mosquitto");
        Self::launch(" running", |dir, port| {
            finish(
                Command::new("mosquitto_passwd")
                    .args(["-c", "-b", "users", "app", "PASSWORD"])
                    .current_dir(dir),
            )
            .ok();
            // Started by root, it would change to a user who cannot read its directory.
            let config = format!("user root\npassword_file users\nlistener {port} 127.0.0.1\n{settings}\n");
            fs::write(dir.join("config"), config).expect("the temp dir is writable");
            command.args(["-c", "config"]);
            command
        })
        .await
    }

    /// Starts a NATS server with this configuration.
    pub async fn nats(config: &str) -> Self {
        let mut command = program("nats-server");
        Self::launch("Server is ready", |dir, port| {
            fs::write(dir.join("config"), config).expect("the temp dir is writable");
            command.args(["-c", "config", "-a", "127.0.0.1", "-p", port]);
            command
        })
        .await
    }
}

fn program(name: &str) -> Command {
    let path = Path::new("/usr/sbin").join(name);
    naru_test_needs::file(&path);
    Command::new(path)
}
