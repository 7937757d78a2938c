//! The HTTP call that deploys a program.

use std::fs;

use naru_tests::{
    Cluster, Options,
    api::{Api, Reply},
    applications::assert_matches,
    javascript::{Site, build_interpreter, cache_home},
    sample,
};

const PATH: &str = "/naru/v1/namespaces/ann/applications/site";
const WASM: &str = "application/wasm";
const JAVASCRIPT: &str = "text/javascript; charset=utf-8";
const BUILD: &str = "application/x-tar";

async fn put(api: &Api, path: &str, content_type: &str, body: impl Into<Vec<u8>>) -> Reply {
    api.send("PUT", path, &[("content-type", content_type)], body.into()).await
}

#[tokio::test]
async fn one_call_deploys_each_format_with_the_rights_of_its_sender() {
    naru_test_needs::programs(&["node", "npm"]);
    build_interpreter();
    let (variable, cache) = cache_home();
    let env = vec![(variable, &*cache.to_str().unwrap().to_owned().leak())];
    let cluster = Cluster::start_with(Options { env, ..Options::default() });
    cluster.naru(&["tenant", "create", "ann"]).ok();
    cluster.restore_modules();
    let grant = async |who: &str, role: &str| {
        let file = cluster.temp_dir().join(who);
        fs::write(&file, cluster.naru(&["access", "grant", who, "-n=ann", "--role", role]).ok()).unwrap();
        Api::with(&file).await
    };
    let (api, viewer) = (grant("backend", "edit").await, grant("viewer", "view").await);
    let hello = fs::read(sample("hello")).unwrap();

    let first = put(&api, PATH, WASM, hello.clone()).await.expect(200);
    assert_eq!((&first["version"], &first["changed"]), (&1.into(), &true.into()), "{first}");
    let site = Site::at(first["url"].as_str().unwrap());
    let greeting = site.get("/").await;
    assert_eq!(put(&api, PATH, WASM, hello.clone()).await.expect(200)["changed"], false);
    assert!(cluster.naru(&["history", "site", "-n=ann"]).ok().contains("backend"));

    put(&viewer, PATH, WASM, hello.clone()).await.refused(403, "Forbidden");
    put(&api, &PATH.replace("ann", "default"), WASM, hello.clone()).await.refused(403, "Forbidden");
    put(&api, &format!("{PATH}?dryRun=All"), WASM, "").await.refused(400, "BadRequest");
    put(&api, &PATH.replace("site", "--help"), WASM, "").await.refused(400, "BadRequest");
    assert!(put(&api, PATH, "text/plain", "").await.refused(415, "UnsupportedMediaType").contains(WASM));
    put(&api, &PATH.replace("ann", "Ann"), WASM, "").await.refused(403, "Forbidden");
    let administrator = Api::with(&cluster.kubeconfig()).await;
    put(&administrator, &PATH.replace("ann", "Ann"), WASM, "").await.refused(400, "BadRequest");
    let compressed = [("content-type", WASM), ("content-encoding", "gzip")];
    api.send("PUT", PATH, &compressed, Vec::new()).await.refused(415, "UnsupportedMediaType");
    // The response does not tell whether a path exists on the server.
    let probe = async |dir: &str| {
        let body = format!("import '/{dir}/kernel'; import(`../../../../../../../../../../{dir}/${{a}}`)");
        put(&api, PATH, JAVASCRIPT, body).await.refused(422, "Invalid").replace(dir, "DIR")
    };
    assert_eq!(probe("sys").await, probe("xyz").await);
    for (content_type, body, reason) in [
        (WASM, "<html>", "*WebAssembly*"),
        (BUILD, "<html>", "*no file of `naru build`*"),
        (JAVASCRIPT, "export default {", "*bundle.js:1*"),
        (JAVASCRIPT, "export { default } from '../../../kubeconfig'", "*Could not resolve*"),
        (JAVASCRIPT, "export default { fetch() { throw new Error('mistake') } }", "*mistake*"),
    ] {
        assert_matches(&put(&api, PATH, content_type, body).await.refused(422, "Invalid"), reason);
        assert_eq!(site.get("/").await, greeting);
    }

    let (dir, file) = (cluster.temp_dir().join("pages"), cluster.temp_dir().join("pages.naru"));
    fs::create_dir(&dir).unwrap();
    fs::write(dir.join("index.html"), "built").unwrap();
    fs::write(dir.join("naru.toml"), "assets = '.'\nhosts = ['site.ann.localhost', 'www.ann.localhost']")
        .unwrap();
    cluster.naru(&["build", dir.to_str().unwrap(), "-o", file.to_str().unwrap()]).ok();
    put(&api, PATH, BUILD, fs::read(file).unwrap()).await.expect(200);
    assert_eq!(site.get("/").await, "built");

    // A module keeps the settings of the build.
    put(&api, PATH, JAVASCRIPT, "export default { fetch: () => new Response('bundle') }").await.expect(200);
    assert_eq!(Site::at(&site.url.as_str().replace("site.", "www.")).get("/").await, "bundle");

    cluster.naru(&["tenant", "suspend", "ann"]).ok();
    let refusal = put(&administrator, PATH, WASM, hello).await.refused(422, "Invalid");
    assert!(refusal.contains("cannot deploy site: the tenant ann is suspended"), "{refusal}");
    let refusal = cluster.naru(&["secret", "set", "A=1", "--app=site", "-n=ann"]).refused();
    assert!(refusal.contains("is stored, but the tenant ann is suspended"), "{refusal}");
}

#[tokio::test]
async fn a_fault_of_the_server_or_of_the_senders_rights_is_not_blamed_on_the_upload() {
    let env = vec![("XDG_CACHE_HOME", "/dev/null")];
    let cluster = Cluster::start_with(Options { env, ..Options::default() });
    cluster.naru(&["tenant", "create", "ann"]).ok();
    let api = Api::with(&cluster.kubeconfig()).await;
    let failure =
        put(&api, PATH, JAVASCRIPT, "export default { fetch() {} }").await.refused(500, "InternalError");
    assert!(failure.contains("this host cannot pack it"), "{failure}");

    let file = cluster.temp_dir().join("writer");
    fs::write(&file, cluster.naru(&["access", "grant", "writer", "-n=ann", "--role=view"]).ok()).unwrap();
    for line in [
        "create role create --verb=create --resource=applications.naru.dev",
        "create rolebinding create --role=create --group=system:authenticated",
    ] {
        cluster.kubectl().run(&line.split(' ').chain(["-n=ann"]).collect::<Vec<_>>()).ok();
    }
    let (writer, hello) = (Api::with(&file).await, fs::read(sample("hello")).unwrap());
    let refusal = put(&writer, PATH, WASM, hello).await.refused(403, "Forbidden");
    assert!(refusal.contains("cannot "), "{refusal}");
    assert!(!refusal.contains("\"applications\""), "{refusal}");
}
