//! The table of routes, as the agent sends it.

use std::{
    collections::{BTreeSet, HashMap, HashSet},
    sync::Arc,
};

use futures::{Stream, StreamExt as _};
use naru_network::RoutesDatagrams;
use naru_protocol::dataplane::{Certificate, RoutesRequest, RoutingPart, routes_request::Update};
use naru_routing::{ObjectKey, Part, read_certificate};
use tonic::Status;

use super::{
    Gateways,
    connection::Entrance,
    datagrams::UdpListener,
    entries::{Entries, EntryChanges},
    router::{ReadyPart, Router},
    tls::Identity,
};

/// The maximum number of pending updates that are applied as one. The router is replaced once for them.
const MAX_BATCH: usize = 1024;

/// Certificates as they were sent, and ready for handshakes, by their Secrets.
type Identities = HashMap<ObjectKey, (Arc<Certificate>, Arc<Identity>)>;

/// The last table that the agent sent.
#[derive(Default)]
pub struct ReceivedTable {
    entries: Entries,
    identities: Identities,
    /// The `identities`, as the router takes them.
    usable_identities: HashMap<ObjectKey, Arc<Identity>>,
    /// The node ports that the gateways serve.
    node_ports: HashSet<u16>,
    /// The sequence number of the newest update stream; older streams are ignored.
    stream: u64,
    /// The sequence number of the stream whose table is in force.
    applied_stream: u64,
}

impl Gateways {
    /// Applies a stream of updates until it ends. The previous table stays in force until the first `Synced`; entries
    /// that the stream has not repeated by then are removed. An entry that this version cannot read stays as it is,
    /// and is reported by [`naru_network::Network::stale_tables`].
    ///
    /// # Errors
    /// The stream broke, or was superseded by a newer one.
    pub async fn follow(
        &self,
        stream: impl Stream<Item = Result<RoutesRequest, Status>> + Unpin,
    ) -> Result<(), Status> {
        let number = {
            let mut known = self.known();
            known.stream += 1;
            known.stream
        };
        let (mut changes, mut identities) = (EntryChanges::new(), HashMap::new());
        let mut has_new_identities = true;
        // The pieces of an incomplete entry, and the names of the entries that this version cannot read.
        let (mut begun, mut unreadable) = (Vec::new(), BTreeSet::new());
        let mut stream = stream.ready_chunks(MAX_BATCH).map(with_last_sync).flat_map(futures::stream::iter);
        while let Some(request) = stream.next().await {
            match request?.update {
                Some(Update::Upsert(RoutingPart { name, json, has_more })) => {
                    begun.extend(json);
                    if has_more {
                        continue;
                    }
                    let ready = match serde_json::from_slice::<Part>(&std::mem::take(&mut begun)) {
                        Ok(decoded) => {
                            unreadable.remove(&name);
                            Some(ReadyPart::new(
                                decoded,
                                &self.shared.pools,
                                self.shared.network.telemetry().meter(),
                            ))
                        }
                        Err(error) => {
                            tracing::warn!(entry = name, %error, "this runtime cannot read a change of routes");
                            unreadable.insert(name.clone());
                            self.part(&name)
                        }
                    };
                    changes.extend(ready.map(|ready| (name, Some(ready))));
                }
                Some(Update::Delete(name)) => {
                    unreadable.remove(&name);
                    // Deletions must not pile up while no sync comes.
                    if self.part(&name).is_some() {
                        changes.insert(name, None);
                    } else {
                        changes.remove(&name);
                    }
                }
                Some(Update::Certificate(certificate)) => {
                    self.add(certificate, &mut identities);
                    has_new_identities = true;
                }
                Some(Update::DeleteCertificate(key)) => {
                    identities.remove(&ObjectKey { namespace: key.namespace, name: key.name });
                    has_new_identities = true;
                }
                Some(Update::Synced(_)) => {
                    let new_identities = std::mem::take(&mut has_new_identities).then_some(&identities);
                    self.apply(number, std::mem::take(&mut changes), new_identities)?;
                    self.shared.network.record_unreadable_routes(&unreadable);
                }
                None => {}
            }
        }
        Ok(())
    }

    fn add(&self, certificate: Certificate, identities: &mut Identities) {
        let key = certificate.secret.clone().unwrap_or_default();
        let key = ObjectKey { namespace: key.namespace, name: key.name };
        // A certificate that is the same as before keeps its sessions.
        let same = self.known().identities.get(&key).filter(|(known, _)| **known == certificate).cloned();
        let read = || read_certificate(&certificate.chain, &certificate.key).map(Identity::new).map(Arc::new);
        match same.map_or_else(|| read().map(|identity| (Arc::new(certificate.clone()), identity)), Ok) {
            Ok(identity) => _ = identities.insert(key, identity),
            Err(error) => {
                tracing::warn!(secret = %key, %error, "a certificate cannot be used");
                identities.remove(&key);
            }
        }
    }

    /// Applies the changes since the last sync of the stream `number`. `identities` is `None` if they are as they were.
    fn apply(
        &self,
        number: u64,
        changes: EntryChanges,
        identities: Option<&Identities>,
    ) -> Result<(), Status> {
        let mut known = self.known();
        if known.stream != number {
            return Err(Status::aborted("a newer agent feeds the gateways"));
        }
        let is_first = std::mem::replace(&mut known.applied_stream, number) != number;
        if is_first {
            known.entries = Entries::default();
        }
        let effects = known.entries.apply(changes);
        if let Some(identities) = identities {
            identities.clone_into(&mut known.identities);
            known.usable_identities =
                identities.iter().map(|(key, (_, identity))| (key.clone(), Arc::clone(identity))).collect();
        }
        let router = if is_first || effects.has_listener || identities.is_some() {
            Router::new(known.entries.all(), &known.usable_identities)
        } else {
            let parts = known.entries.for_hosts(&effects.hosts);
            self.shared.router.load_full().updated(&effects.hosts, &parts, &known.usable_identities)
        };
        let wanted: HashSet<u16> = router.node_ports().collect();
        let network = &self.shared.network;
        let udp_listeners = router.udp_rules.iter().map(|(node_port, rule)| {
            let listener = UdpListener { gateways: self.clone(), rule: Arc::clone(rule) };
            (*node_port, Arc::new(listener) as Arc<dyn RoutesDatagrams>)
        });
        network.route_udp_node_ports(udp_listeners.collect());
        self.shared.router.store(Arc::new(router));
        if is_first || effects.has_removed_route {
            self.shared.routes.retain(known.entries.all().values().filter_map(ReadyPart::route));
        }
        for gone in known.node_ports.difference(&wanted) {
            network.serve_node_port(*gone, None);
        }
        for new in wanted.difference(&known.node_ports) {
            let entrance = Entrance { gateways: self.clone(), node_port: *new };
            network.serve_node_port(*new, Some(Arc::new(entrance)));
        }
        known.node_ports = wanted;
        network.record_routes_applied();
        Ok(())
    }

    /// An entry of the table that is in force.
    pub(super) fn part(&self, name: &str) -> Option<ReadyPart> {
        self.known().entries.all().get(name).cloned()
    }

    fn known(&self) -> parking_lot::MutexGuard<'_, ReceivedTable> {
        self.shared.known.lock()
    }
}

/// Removes each `Synced` that has a later one in the batch.
fn with_last_sync(batch: Vec<Result<RoutesRequest, Status>>) -> Vec<Result<RoutesRequest, Status>> {
    let is_sync = |request: &Result<RoutesRequest, Status>| {
        matches!(request, Ok(RoutesRequest { update: Some(Update::Synced(_)) }))
    };
    let last = batch.iter().rposition(is_sync);
    let kept =
        batch.into_iter().enumerate().filter(|(index, request)| !is_sync(request) || Some(*index) == last);
    kept.map(|(_, request)| request).collect()
}

#[cfg(test)]
mod tests {
    use naru_network::Network;
    use naru_protocol::dataplane::Synced;
    use serde_json::json;

    use super::*;
    use crate::tests::NoServices;

    #[tokio::test]
    async fn an_entry_of_a_later_version_stays_as_it_is_and_the_others_are_applied() {
        let gateways = Gateways::new(Network::new(), Arc::new(NoServices), "unused".into());
        let listener = |name: &str, node_port: u16, protocol: &str| {
            let listener = json!({ "Listener": {
                "port": 80, "node_port": node_port, "protocol": protocol, "hostname": "", "certificates": [],
                "options": naru_routing::Options::default(),
                "has_default_certificate": false, "host_owners": [], "host_rules": {},
            } });
            // Large entries arrive in pieces.
            let json = listener.to_string().into_bytes();
            let (start, end) = json.split_at(json.len() / 2);
            [(start, true), (end, false)].map(|(json, has_more)| {
                Update::Upsert(RoutingPart { name: name.to_owned(), json: json.to_vec(), has_more })
            })
        };
        let first = vec![listener("changed", 30_001, "Http")];
        let second = vec![
            listener("changed", 30_002, "Quic"),
            listener("new", 30_003, "Quic"),
            listener("other", 30_004, "Http"),
        ];
        let follow = async |updates: Vec<[Update; 2]>| {
            let updates = updates.into_iter().flatten().chain([Update::Synced(Synced { id: 1 })]);
            let requests =
                futures::stream::iter(updates).map(|update| RoutesRequest { update: Some(update) });
            gateways.follow(requests.map(Ok)).await.unwrap();
            gateways.shared.network.stale_tables()
        };
        assert_eq!(follow(first.clone()).await, None);
        assert!(follow(second).await.unwrap().contains("routes (2 in all, such as \"changed\")"));
        assert_eq!(gateways.known().node_ports, HashSet::from([30_001, 30_004]));
        assert_eq!(follow(first).await, None);
    }
}
