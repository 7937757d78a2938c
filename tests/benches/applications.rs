//! The time until a new version serves, beside a plain Deployment's rollout; and the cost of a thousand Applications.

use std::time::{Duration, Instant};

use futures::{StreamExt as _, TryStreamExt as _, stream};
use kube::api::{Api, ListParams, PostParams};
use naru_application::{Application, ApplicationSpec, ProgramKind, Version, conditions::READY};
use naru_tests::{
    Cluster,
    bench::{Samples, Table, cpu_seconds, report},
    eventually_within, sample, web,
};

const VERSIONS: u8 = 20;
const APPLICATIONS: usize = 1000;
/// Longer than the default idle timeout.
const SETTLING_TIME: Duration = Duration::from_secs(80);
const CPU_WINDOW: Duration = Duration::from_mins(1);

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let mut table = Table::new(&["what", "measured", "target"]);
    let cluster = Cluster::start();
    cluster.import_samples(&["hello"]);
    new_versions(&cluster, &mut table);
    many_applications(&cluster, &mut table).await;
    report("applications", "make bench PARTS=applications", &table);
}

fn new_versions(cluster: &Cluster, table: &mut Table) {
    let (kubectl, file) = (cluster.kubectl(), cluster.temp_dir().join("shop.wasm"));
    let (program, path) = (std::fs::read(sample("hello")).expect("it is built"), file.display().to_string());
    kubectl.apply(&web(1));
    let median = |change: &dyn Fn(u8)| {
        change(0);
        let times = (1..=VERSIONS).map(|version| {
            let began = Instant::now();
            change(version);
            began.elapsed()
        });
        format!("{:.0} ms", Samples::of_millis(times).median())
    };
    let new_file = median(&|version| {
        // A custom section gives the file another digest.
        std::fs::write(&file, [&program[..], &[0, 3, 1, b'v', version]].concat()).expect("a file");
        cluster.naru(&["deploy", &path]).ok();
    });
    let new_variable =
        median(&|version| drop(cluster.naru(&["deploy", &path, "--env", &format!("V={version}")]).ok()));
    let plain = median(&|version| {
        kubectl.run(&["set", "env", "deployment/web", &format!("V={version}")]).ok();
        kubectl.run(&["rollout", "status", "deployment/web"]).ok();
    });
    table.row(&["`naru deploy` of a new file, until it serves", &new_file, "≤ 1 s"]);
    table.row(&["`naru deploy` of a new variable", &new_variable, "≤ 1 s"]);
    table.row(&["the same for a plain Deployment: `kubectl set env` and `rollout status`", &plain, ""]);
}

async fn many_applications(cluster: &Cluster, table: &mut Table) {
    let applications = Api::<Application>::default_namespaced(cluster.client().await);
    let version =
        Version { image: "hello:v1".into(), program: Some(ProgramKind::Stateless), ..Version::default() };
    let spec = ApplicationSpec { version, ..ApplicationSpec::default() };
    let create = async |index: usize| {
        let application = Application::new("default", &format!("app{index}"), spec.clone());
        applications.create(&PostParams::default(), &application).await.map(drop)
    };
    let began = Instant::now();
    stream::iter(0..APPLICATIONS)
        .map(Ok)
        .try_for_each_concurrent(16, &create)
        .await
        .expect("they are accepted");
    eventually_within(Duration::from_mins(5), "all are ready", async || {
        tokio::time::sleep(Duration::from_secs(1)).await; // Lists would take the cluster's CPU time.
        let all = applications.list(&ListParams::default()).await.expect("a list");
        let conditions = all
            .iter()
            .map(|application| application.status.as_ref().and_then(|status| status.condition(READY)));
        let waiting = conditions.filter(|ready| ready.is_none_or(|ready| ready.status != "True")).count();
        if waiting == 0 { Ok(()) } else { Err(waiting) }
    })
    .await;
    let seconds = format!("{:.1} s", began.elapsed().as_secs_f64());
    table.row(&[
        &format!("{APPLICATIONS} Applications, until all are ready"),
        &seconds,
        &"≤ 30 s".to_owned(),
    ]);

    tokio::time::sleep(SETTLING_TIME).await;
    let before = cpu_seconds(cluster.pid());
    tokio::time::sleep(CPU_WINDOW).await;
    let percent = (cpu_seconds(cluster.pid()) - before) * 100.0 / CPU_WINDOW.as_secs_f64();
    table.row(&["CPU time of all processes, once they idle", &format!("{percent:.1} % of a core"), "none"]);
}
