//! The certificates of a node whose `--join` or `--kubeconfig` names a server that is dead.

use std::{fs, path::Path};

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use jiff::{Timestamp, ToSpan as _, tz::TimeZone};
use naru_tests::{eventually, hosts::Host};
use rcgen::{CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, Issuer, KeyPair};
use serde_json::json;

/// `node` has joined the server at `dead`, and knows `member`.
pub async fn check(node: &mut Host, dead: &str, member: &Host) {
    let (own, given) = (node.dir().join("node/kubeconfig"), node.dir().join("given-kubeconfig"));
    let name = node.name.clone();
    let write = |file: &Path, days| {
        let text = kubeconfig(member, dead, &name, days);
        fs::write(file, &text).expect("it is ours");
        text
    };
    let (expiring, not_yet_valid, fresh) = ((-1, 10), (100, 400), (-1, 300));
    for (days, token) in [(expiring, "none".to_owned()), (not_yet_valid, member.token("node"))] {
        node.stop("node").await;
        let written = write(&own, days);
        node.start(&node.node_arguments(dead, &token));
        eventually(&format!("a certificate for the days {days:?} is replaced"), async || {
            if fs::read_to_string(&own).is_ok_and(|text| text != written) {
                Ok(())
            } else {
                Err(node.log("node"))
            }
        })
        .await;
    }
    heartbeat_arrives(node, member).await;

    node.stop("node").await;
    // A token is not enough for the certificate of a Node that exists.
    let impostor = node.dir().join("impostor");
    fs::create_dir(&impostor).expect("a directory");
    write(&impostor.join("kubeconfig"), (-10, -1));
    let (url, token, dir) = (member.url(), member.token("node"), impostor.display().to_string());
    let denial = node
        .naru(&["node", "--join", &url, "--token", &token, "--name", &name, "--data-dir", &dir])
        .refused();
    assert!(denial.contains(&format!("`kubectl delete node {name}`")), "{denial}");

    write(&given, fresh);
    let mut arguments = node.node_arguments(dead, "none");
    let flags = ["--kubeconfig", given.to_str().expect("text"), "--heartbeat-interval", "1"];
    arguments.splice(1..5, flags.map(str::to_owned));
    node.start(&arguments);
    heartbeat_arrives(node, member).await;
    fs::write(node.dir().join("node.log"), "").expect("the log can be emptied");
    write(&given, not_yet_valid);
    eventually("the node uses the certificate that the cluster rejects", async || {
        let log = fs::read_to_string(node.dir().join("node.log")).expect("a log");
        if log.contains("Unauthorized") { Ok(()) } else { Err(log) }
    })
    .await;
    write(&given, fresh);
    heartbeat_arrives(node, member).await;
}

async fn heartbeat_arrives(node: &Host, member: &Host) {
    let (kubectl, since) = (member.kubectl(), Timestamp::now());
    eventually("the node renews its Lease", async || {
        let path = "--output=jsonpath={.spec.renewTime}";
        let time = kubectl.run(&["get", "lease", "--namespace=kube-node-lease", &node.name, path]).ok();
        if time.parse::<Timestamp>().is_ok_and(|time| time > since) { Ok(()) } else { Err(time) }
    })
    .await;
}

/// A kubeconfig of `node`, with a certificate that is valid between two days from today.
pub fn kubeconfig(member: &Host, url: &str, node: &str, (first, last): (i32, i32)) -> String {
    let read = |file| fs::read_to_string(member.dir().join("server/server/pki").join(file)).expect("the CA");
    let ca = read("ca.crt");
    let issuer =
        Issuer::from_ca_cert_pem(&ca, KeyPair::from_pem(&read("ca.key")).expect("a key")).expect("a CA");
    let day = |offset: i32| {
        let date = Timestamp::now().to_zoned(TimeZone::UTC).date() + offset.days();
        rcgen::date_time_ymd(date.year().into(), date.month().unsigned_abs(), date.day().unsigned_abs())
    };
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, format!("system:node:{node}"));
    params.distinguished_name.push(DnType::OrganizationName, "system:nodes");
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    (params.not_before, params.not_after) = (day(first), day(last));
    let key = KeyPair::generate().expect("a key");
    let certificate = params.signed_by(&key, &issuer).expect("a certificate");
    let [ca, certificate, key] = [ca, certificate.pem(), key.serialize_pem()].map(|pem| BASE64.encode(pem));
    let config = json!({
        "clusters": [{ "name": "naru", "cluster": { "server": url, "certificate-authority-data": ca } }],
        "users": [{ "name": node, "user": { "client-certificate-data": certificate, "client-key-data": key } }],
        "contexts": [{ "name": "naru", "context": { "cluster": "naru", "user": node } }],
        "current-context": "naru",
    });
    config.to_string()
}
