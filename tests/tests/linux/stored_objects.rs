//! Durable Objects and Workflows that an earlier workerd has stored, which the pinned one must open.
//!
//! `tests/projects/objects/stored/VERSION` has the bucket of each version that was ever pinned. If that of the present one is
//! missing, the test writes it: commit it.

use std::{fs, path::Path};

use naru_data_client::{
    Id,
    blobs::{BlobOperation, ObjectName},
};
use naru_tests::{
    checkout,
    javascript::{copy_into, fetch_workerd},
    linux::run,
};
use serde_json::Value;

use crate::workerd::{ObjectsProject, wait_for};

const APPLICATION: &str = "objects";
const CONTAINER: &str = "workerd.objects";
/// The time after which the stored alarm and Workflow are due. The application has stopped by then.
const DUE_MS: u32 = 60_000;

#[tokio::test]
async fn workerd_opens_the_objects_of_each_version_that_was_pinned() {
    naru_test_needs::programs(&["node", "npm"]);
    fetch_workerd();
    let stored = checkout("tests/projects/objects/stored");
    // A unit test keeps this version equal to the pin.
    let packages: Value =
        serde_json::from_slice(&fs::read(checkout("tools/probe-packages.json")).unwrap()).unwrap();
    let pinned = stored.join(packages["overrides"]["workerd"].as_str().unwrap());
    if !pinned.exists() {
        ObjectsProject::create().store(&pinned).await;
        panic!("{} was missing: commit it, and repeat the test", pinned.display());
    }
    for version in fs::read_dir(stored).unwrap() {
        let project = ObjectsProject::create();
        project.load(&version.unwrap().path()).await;
        let site = project.deploy(&[]);
        assert_eq!(site.get("/add?name=counter").await, "4");
        // The alarm and the Workflow count on other objects, so that no request wakes them.
        for (path, expected) in
            [("/count?name=after-alarm", "1"), ("/count?name=order", "2"), ("/ordered?name=order", "[1,2]")]
        {
            wait_for(&site, path, expected).await;
        }
    }
}

impl ObjectsProject {
    /// Writes a bucket with a counter, a pending alarm and a sleeping Workflow into `dir`.
    async fn store(&self, dir: &Path) {
        let site = self.deploy(&[]);
        for _ in 0..3 {
            site.get("/add?name=counter").await;
        }
        site.get(&format!("/later?name=alarm&ms={DUE_MS}&target=after-alarm")).await;
        site.get(&format!("/order?name=order&ms={DUE_MS}")).await;
        wait_for(&site, "/order-status?name=order", r#""waiting""#).await;
        self.naru(&["stop"]).ok();
        self.naru(&["blob", "export", "export"]).ok();
        // This leaves out the cluster's key, which is a secret. The sidecar makes a new one.
        let bucket = self.0.build_context().join("export/objects").join(CONTAINER).join("cluster");
        fs::create_dir_all(dir).unwrap();
        copy_into(&bucket, &dir.join("cluster"));
    }

    /// Makes a blob of each file in `dir`.
    async fn load(&self, dir: &Path) {
        let (api, namespace) = (self.0.api().await, &self.0.name);
        let create = BlobOperation::CreateContainer { container: CONTAINER.into(), created: None };
        api.blob(namespace, APPLICATION, create).await;
        for object in run("find", &[dir.to_str().unwrap(), "-type", "f", "-printf", "%P\\n"]).lines() {
            let chunk = bytes::Bytes::from(fs::read(dir.join(object)).unwrap()).into();
            let name = ObjectName { container: CONTAINER.into(), object: object.into() };
            let write = BlobOperation::Finish { content: Id::random(), index: 0, chunk, name, created: None };
            api.blob(namespace, APPLICATION, write).await;
        }
    }
}
