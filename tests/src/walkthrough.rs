//! Follows a page of the documentation as a reader would, on a host of its own. Needs root.
//!
//! In a `console` block, each `$ COMMAND` must succeed and print the lines below it, in their order. There, `…` stands for any
//! text, and a last line `^C` interrupts the command. A block of code is saved as the file that the paragraph before it ends with,
//! or appended if the word before that name is "to".

use std::{
    fs::{self, File},
    os::unix::process::CommandExt as _,
    path::{Path, PathBuf},
    process::{Child, Command, ExitStatus, Stdio},
    time::Duration,
};

use nix::mount::{MntFlags, MsFlags, umount2};
use rustix::process::Signal;
use tempfile::TempDir;

use crate::{
    eventually_within,
    linux::{get, leave_network, own_mounts, run},
    naru_binary, signal, tool,
};

/// The time for one command, which may be a first build.
const COMMAND_DEADLINE: Duration = Duration::from_mins(8);
/// Runs `$1`, and keeps the directory and the environment for the next command.
const SHELL: &str =
    r#". ~/.shell; set -e -o pipefail; eval "$1"; { export -p; printf 'cd %q\n' "$PWD"; } >~/.shell"#;
const UNRELATED_KUBECONFIG: &str = "\
apiVersion: v1
kind: Config
clusters: [{name: work, cluster: {server: 'https://127.0.0.1:1'}}]
users: [{name: work, user: {token: secret}}]
contexts: [{name: work, context: {cluster: work, user: work}}]
current-context: work
";

#[derive(Debug, PartialEq, Eq)]
enum Step {
    Run { command: String, expected: Vec<String> },
    Save { path: String, text: String },
    Append { path: String, text: String },
}

/// A user's shell, with the kubeconfig of another cluster. It starts in an unpacked release.
pub struct Walkthrough {
    home: TempDir,
    user: u32,
    /// The command that runs now.
    running: Option<Child>,
}

impl Walkthrough {
    pub fn new(user: u32) -> Self {
        leave_network();
        own_mounts(MsFlags::MS_PRIVATE);
        let home = TempDir::new().expect("a directory");
        let dir = home.path().to_string_lossy().into_owned();
        // However full the host's disk is, pods are not evicted.
        for dir in [&dir, "/var/log", "/var/lib/kubelet"] {
            fs::create_dir_all(dir).expect("a directory");
            run("mount", &["-t", "tmpfs", "tmpfs", dir]);
        }
        let [release, bin] = ["release", ".local/bin"].map(|name| home.path().join(name));
        for dir in [&release, &bin, &home.path().join(".kube")] {
            fs::create_dir_all(dir).expect("a directory");
        }
        fs::copy(crate::sample("hello"), release.join("hello.wasm")).expect("a copy");
        let shell = format!("cd ~/release; export PATH={}:$PATH", bin.display());
        for (name, text) in [(".kube/config", UNRELATED_KUBECONFIG), (".shell", &shell)] {
            fs::write(home.path().join(name), text).expect("a file");
        }
        run("chown", &["-R", &format!("{user}:{user}"), &dir]);
        // The originals may be in a directory that only root can enter.
        for (program, name) in [(naru_binary(), "naru"), (tool("kubectl-1.34"), "kubectl")] {
            File::create(bin.join(name)).expect("a file");
            run("mount", &["--bind", &program.to_string_lossy(), &bin.join(name).to_string_lossy()]);
        }
        Self { home, user, running: None }
    }

    /// The user's home directory, which only this thread and its children see.
    pub fn home(&self) -> &Path {
        self.home.path()
    }

    /// Follows a page, or a part of one.
    pub async fn follow(&mut self, markdown: &str) {
        let steps = steps(markdown);
        assert!(!steps.is_empty(), "the page has no commands");
        for step in steps {
            match step {
                Step::Run { command, expected } => self.run(&command, &expected).await,
                Step::Save { path, text } => {
                    let command = format!("mkdir -p $(dirname {path}); cat >{path} <<'END'\n{text}END");
                    self.run(&command, &[]).await;
                }
                Step::Append { path, text } => {
                    self.run(&format!("cat >>{path} <<'END'\n{text}END"), &[]).await;
                }
            }
        }
        assert_eq!(
            fs::read_to_string(self.home().join(".kube/config")).expect("a file"),
            UNRELATED_KUBECONFIG
        );
    }

    /// Runs one command, as if a page had it.
    pub async fn run(&mut self, command: &str, expected: &[String]) {
        let (expected, is_interrupted) = match expected {
            [lines @ .., last] if last == "^C" => (lines, true),
            lines => (lines, false),
        };
        let output = self.output_file();
        let printed = || fs::read_to_string(&output).unwrap_or_default();
        // `exec`, so that the signal and the exit code are the command's own.
        let line = if is_interrupted { format!("exec {command}") } else { command.to_owned() };
        let child = self.running.insert(self.shell(&line).spawn().expect("bash starts"));
        if is_interrupted {
            eventually_within(COMMAND_DEADLINE, command, async || {
                assert_eq!(child.try_wait().expect("a status"), None, "{command} exited:\n{}", printed());
                has_lines(&printed(), expected).then_some(()).ok_or_else(printed)
            })
            .await;
            let words = expected.iter().flat_map(|line| line.split(' '));
            words.filter(|word| word.starts_with("http://localhost")).for_each(|url| drop(get(url)));
            signal(child.id(), Signal::INT);
        }
        let exited = async || child.try_wait().expect("a status").ok_or_else(printed);
        let status: ExitStatus = eventually_within(COMMAND_DEADLINE, command, exited).await;
        self.running = None;
        let printed = printed();
        assert!(status.success(), "{command}: {status}\n{printed}");
        assert!(has_lines(&printed, expected), "{command} printed\n{printed}\nand not {expected:#?}");
        assert!(!printed.contains("WARN"), "{command} printed a warning:\n{printed}");
    }

    fn output_file(&self) -> PathBuf {
        self.home().join(".output")
    }

    fn shell(&self, command: &str) -> Command {
        let output = File::create(self.output_file()).expect("a file");
        let mut shell = Command::new("bash");
        shell
            .args(["-c", SHELL, "bash", command])
            .env_clear()
            .envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
        shell.env("HOME", self.home()).current_dir(self.home()).uid(self.user).gid(self.user);
        shell.stdin(Stdio::null()).stderr(output.try_clone().expect("a descriptor")).stdout(output);
        shell
    }
}

impl Drop for Walkthrough {
    fn drop(&mut self) {
        if let Some(child) = &mut self.running {
            signal(child.id(), Signal::TERM);
            let _ = child.wait();
        }
        let _ = self.shell("naru down").status(); // A page that fails leaves its cluster running.
        let _ = umount2(self.home(), MntFlags::MNT_DETACH);
    }
}

/// The page without the sections for other languages than `language`, which must have one.
pub fn in_language(page: &str, language: &str) -> String {
    assert!(page.contains(&format!("\n### {language}\n")), "the page has no section for {language}");
    let is_for_another = |section: &str| {
        let heading = section.lines().next().unwrap_or_default().trim_start_matches(['#', ' ']);
        heading != language && ["Rust", "JavaScript", "Python"].contains(&heading)
    };
    page.split("\n##").filter(|section| !is_for_another(section)).collect::<Vec<_>>().join("\n##")
}

/// The commands of a page, each with the lines that it must print.
pub fn commands(page: &str) -> Vec<(String, Vec<String>)> {
    let command = |step| match step {
        Step::Run { command, expected } => Some((command, expected)),
        Step::Save { .. } | Step::Append { .. } => None,
    };
    steps(page).into_iter().filter_map(command).collect()
}

fn steps(page: &str) -> Vec<Step> {
    let (parts, mut steps) = (page.split("```").collect::<Vec<_>>(), Vec::new());
    for [before, block] in parts.as_chunks().0 {
        match block.split_once('\n') {
            Some(("console", lines)) => {
                for text in format!("\n{lines}").split("\n$ ").skip(1) {
                    let mut lines = text.lines().map(str::to_owned);
                    steps.push(Step::Run {
                        command: lines.next().expect("a command"),
                        expected: lines.collect(),
                    });
                }
            }
            Some(("rust" | "js" | "python" | "sql" | "toml" | "yaml", text)) => {
                let named = before.trim_end().strip_suffix("`:").and_then(|rest| rest.rsplit_once('`'));
                let (sentence, path) = named.expect("the paragraph before code ends with a file's name");
                let (path, text) = (path.to_owned(), text.to_owned());
                let is_added = sentence.ends_with(" to ");
                steps.push(if is_added { Step::Append { path, text } } else { Step::Save { path, text } });
            }
            _ => {}
        }
    }
    steps
}

/// Whether `output` has the `expected` lines in their order. The width of columns does not matter.
pub fn has_lines(output: &str, expected: &[String]) -> bool {
    let plain = |line: &str| line.split_whitespace().collect::<Vec<_>>().join(" ");
    let mut lines = output.lines().map(plain);
    expected.iter().map(|pattern| plain(pattern)).all(|pattern| lines.any(|line| matches(&pattern, &line)))
}

fn matches(pattern: &str, line: &str) -> bool {
    let Some((start, rest)) = pattern.split_once('…') else { return pattern == line };
    line.strip_prefix(start)
        .is_some_and(|line| (0..=line.len()).filter_map(|at| line.get(at..)).any(|end| matches(rest, end)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_is_commands_and_files() {
        let page = "Save `a.rs`:\n\n```rust\nfn a() {}\n```\nThen:\n```console\n$ one\n1\n$ two\n```\n```text\n$ no\n```";
        let run = |command: &str, lines: &[&str]| Step::Run {
            command: command.into(),
            expected: lines.iter().map(ToString::to_string).collect(),
        };
        let save = Step::Save { path: "a.rs".into(), text: "fn a() {}\n".into() };
        assert_eq!(steps(page), [save, run("one", &["1"]), run("two", &[])]);
    }

    #[test]
    fn code_that_is_added_to_a_file_is_appended() {
        let append = Step::Append { path: "a.toml".into(), text: "b = 1\n".into() };
        assert_eq!(steps("Add this to `a.toml`:\n\n```toml\nb = 1\n```"), [append]);
    }

    #[test]
    fn a_reader_skips_the_sections_of_other_languages() {
        let page = "# Task\n### Rust\n#[a]\n### Python\nb\n## Deploy\nc";
        assert_eq!(in_language(page, "Rust"), "# Task\n### Rust\n#[a]\n## Deploy\nc");
        assert_eq!(in_language(page, "Python"), "# Task\n### Python\nb\n## Deploy\nc");
    }

    #[test]
    fn lines_must_be_whole_and_in_order() {
        let has = |lines: [&str; 2]| has_lines("web   1/1\nnoise\nvisit 12.\n", &lines.map(str::to_owned));
        assert!(has(["web 1/1", "visit …."]));
        assert!(!has(["visit …", "web 1/1"]) && !has(["web", "noise"]) && !has(["noise", "visit …!"]));
    }
}
