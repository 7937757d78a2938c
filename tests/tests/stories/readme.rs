//! The README's commands, with a Naru that was installed as by `make install`.
//!
//! Other tests share this host's network, so the ports differ from those on the page. The second tier follows the page word for
//! word, in a network of its own.

use std::{env, fs, process::Command};

use naru_tests::{
    ANY_DISK, checkout, finish, naru_binary, prepared, sample, tool,
    walkthrough::{self, has_lines},
};

use crate::detached::Home;

/// Runs a command line in the home directory, and returns all that it has printed.
fn shell(home: &Home, line: &str) -> String {
    let path = format!("{}:{}", home.path(".local/bin").display(), env::var("PATH").unwrap());
    let mut shell = Command::new("bash");
    shell.args(["-c", &format!("{line} 2>&1")]).current_dir(home.dir()).env_clear();
    shell.env("PATH", path).env("HOME", home.dir()).env("NARU_LOG_DIR", home.path("logs"));
    finish(shell.envs([prepared::state_home()])).ok()
}

#[test]
fn an_installed_naru_does_what_the_readme_shows() {
    let home = Home::new();
    finish(Command::new(checkout("packaging/stage.sh")).arg(naru_binary()).arg(home.path("release"))).ok();
    shell(&home, "release/install.sh");
    assert!(home.path(".local/bin/naru").exists());
    std::os::unix::fs::symlink(tool("kubectl"), home.path(".local/bin/kubectl")).unwrap();
    fs::copy(sample("hello"), home.path("hello.wasm")).unwrap();
    // Older versions of curl do not resolve names below .localhost.
    fs::write(home.path(".curlrc"), "connect-to = \"::127.0.0.1:\"\n").unwrap();

    let up = format!("naru up --network loopback --listen 127.0.0.1:0 '{}'", ANY_DISK.join("="));
    let with_own_ports = |line: &str| {
        let gateway = fs::read_to_string(home.path(".naru/gateway-port")).unwrap_or_default();
        line.replace("naru up", &up).replace(":6443", ":…").replace("8800", gateway.trim())
    };
    let commands = walkthrough::commands(&fs::read_to_string(checkout("README.md")).unwrap());
    assert!(!commands.is_empty());
    for (command, expected) in commands {
        let printed = shell(&home, &with_own_ports(&command));
        let expected: Vec<_> = expected.iter().map(|line| with_own_ports(line)).collect();
        assert!(has_lines(&printed, &expected), "{command} printed\n{printed}\nand not {expected:#?}");
    }

    shell(&home, "release/install.sh uninstall");
    assert!(!home.path(".local/bin/naru").exists());
}
