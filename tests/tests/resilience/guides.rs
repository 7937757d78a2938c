//! The guides for operators, word for word, on three hosts. `tests/operator` makes each look like a server with the `.deb`.
//!
//! In a `console` block, `HOST# COMMAND` must succeed on that host, or on `each` in turn, and print the lines below it in any order.
//! There, `…` stands for any text. `TOKEN` is the last one that a command has printed.

use std::{fs, path::PathBuf, time::Duration};

use naru_tests::{
    checkout, eventually_within,
    hosts::{Host, Network},
    members::NAMES,
    naru_binary, sample, tool,
    walkthrough::has_lines,
};

/// These commands only read, so a reader repeats them until they show the expected state.
const CHECKS: [&str; 4] = ["naru member ls", "kubectl get ", "curl ", "ls "];
/// The time for that. Three runtimes are replaced one after the other.
const CHECK_DEADLINE: Duration = Duration::from_mins(3);

#[tokio::test]
async fn three_servers_are_set_up_upgraded_and_restored_in_soak() {
    let mut network = Network::start();
    let mut operator = Operator::new(NAMES.map(|name| network.host(name)));
    let [servers, upgrade, backup] = ["three-servers", "upgrade", "backup"]
        .map(|name| fs::read_to_string(checkout(&format!("docs/guides/{name}.md"))).unwrap());

    operator.follow(&servers).await;
    operator.sql("CREATE TABLE orders AS SELECT 7 AS id");
    operator.follow(&upgrade).await;
    operator.follow(section(&backup, "# Back up and restore")).await;

    operator.sql("DELETE FROM orders");
    operator.follow(section(&backup, "## Restore one application")).await;
    assert_eq!(operator.sql("SELECT id FROM orders"), "7\n");

    operator.sql("DELETE FROM orders");
    operator.follow(section(&backup, "## Restore the cluster")).await;
    operator.follow(section(&servers, "## Join the others")).await;
    assert_eq!(operator.sql("SELECT id FROM orders"), "7\n");
    for host in &operator.hosts {
        let request = format!("curl -sS -H 'Host: hello.example.com' http://{}:8800", host.address);
        run(host, &request, &["Hello from WebAssembly"]).await;
    }
}

/// The reader, with a root shell on each host.
struct Operator {
    hosts: [Host; 3],
    token: String,
}

impl Operator {
    fn new(hosts: [Host; 3]) -> Self {
        let [set_up, naru, hello, kubectl] =
            [checkout("tests/operator/set-up.sh"), naru_binary(), sample("hello"), tool("kubectl-1.34")]
                .map(absolute);
        for host in &hosts {
            host.run(&set_up, &[&naru, &hello, &kubectl]).ok();
        }
        Self { hosts, token: String::new() }
    }

    async fn follow(&mut self, markdown: &str) {
        let steps = steps(markdown);
        assert!(!steps.is_empty(), "there are no commands in {markdown}");
        for Step { prompt, command, expected } in steps {
            for host in self.hosts.iter().filter(|host| prompt == "each" || prompt == host.name) {
                let printed = run(host, &command.replace("TOKEN", &self.token), &expected).await;
                if let Some(token) = printed.split_whitespace().skip_while(|word| *word != "--token").nth(1) {
                    token.clone_into(&mut self.token);
                }
            }
        }
    }

    /// Runs a statement in the database of `hello`, and returns its rows.
    fn sql(&self, statement: &str) -> String {
        shell(&self.hosts[0], &format!("naru db sql --app hello '{statement}'")).unwrap()
    }
}

struct Step<'a> {
    /// A host's name, or `each`.
    prompt: &'a str,
    command: &'a str,
    expected: Vec<&'a str>,
}

fn steps(markdown: &str) -> Vec<Step<'_>> {
    let blocks = markdown.split("```").filter_map(|block| block.strip_prefix("console\n"));
    let mut steps = Vec::new();
    for line in blocks.flat_map(str::lines) {
        match line.split_once("# ") {
            Some((prompt, command)) => {
                assert!(prompt == "each" || NAMES.contains(&prompt), "no host has the prompt of {line}");
                steps.push(Step { prompt, command, expected: Vec::new() });
            }
            None => steps.last_mut().expect("output follows a command").expected.push(line),
        }
    }
    steps
}

/// The text from a heading to the next one.
fn section<'a>(page: &'a str, heading: &str) -> &'a str {
    let (_, rest) = page.split_once(heading).unwrap_or_else(|| panic!("the page lacks {heading}"));
    rest.split_once("\n## ").map_or(rest, |(text, _)| text)
}

/// Runs a command, which must print the expected lines. Returns all that it has printed.
async fn run(host: &Host, command: &str, expected: &[&str]) -> String {
    // Any member may lead.
    let as_voter = |text: &str| text.replace("leader", "voter");
    let is_check = CHECKS.iter().any(|check| command.starts_with(check));
    let deadline = if is_check { CHECK_DEADLINE } else { Duration::ZERO };
    eventually_within(deadline, &format!("{}# {command}", host.name), async || {
        let printed = shell(host, command)?;
        let output = as_voter(&printed);
        match expected.iter().find(|line| !has_lines(&output, &[as_voter(line).replace("TOKEN", "…")])) {
            Some(line) => Err(format!("{printed}\nwhich lacks: {line}")),
            None => Ok(printed),
        }
    })
    .await
}

/// Both results have the command's standard output and standard error.
fn shell(host: &Host, command: &str) -> Result<String, String> {
    let output = host.run(&absolute(checkout("tests/operator/run.sh")), &[command]);
    if output.code == 0 { Ok(output.stdout) } else { Err(output.stdout + &output.stderr) }
}

/// A host's commands do not start in the test's directory.
fn absolute(path: PathBuf) -> String {
    path.canonicalize().unwrap().display().to_string()
}
