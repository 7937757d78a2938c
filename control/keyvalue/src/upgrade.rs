//! Finds members of earlier releases, by a connection that only later releases accept.
//!
//! - A member without value attributes replicates them correctly, but would serve their header as a part of the value. So
//!   [`UpgradeCheck`] refuses expiry and metadata until each member has accepted the connection. A record in the cluster's
//!   store says that they have, and from then on a lost member changes nothing.
//! - A member without a data store gives applications temporary databases and blobs whenever it runs the controllers. So
//!   that store's first use waits while there is an [`older_member`].

use std::{io::ErrorKind, sync::Arc, time::Duration};

use futures::future::join_all;
use naru_keyvalue_client::Error;
use naru_store::{Change, Draft, Key, MemberStatus, Op, Precondition, Store, StoreError, Transport};
use tokio::{
    sync::Mutex,
    time::{Instant, sleep, timeout},
};

use crate::error::unavailable;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// The time for which a refusal is reused. It bounds the connections that guests can cause.
const REFUSAL_LIFETIME: Duration = Duration::from_secs(1);
/// The interval of the leader's checks while a member is not upgraded.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// Finds out whether all members know attributes.
pub struct UpgradeCheck {
    own_name: String,
    transport: Arc<dyn Transport>,
    /// Locked during a check.
    last_refusal: Mutex<Option<(Instant, Error)>>,
}

/// The release of a member, compared with the one that introduced a protocol.
enum Release {
    Current,
    Older,
    /// The member does not respond.
    Unknown,
}

impl UpgradeCheck {
    /// `own_name` is that of this member. `transport` must fail with [`ErrorKind::Unsupported`] for an earlier release.
    pub fn new(own_name: String, transport: Arc<dyn Transport>) -> Self {
        Self { own_name, transport, last_refusal: Mutex::default() }
    }

    /// Succeeds once all members are upgraded, and writes the `record` of that to the `objects`.
    pub(crate) async fn require(&self, objects: &Store, record: &Key) -> Result<(), Error> {
        if objects.snapshot().get(record).is_some() {
            return Ok(());
        }
        let mut last_refusal = self.last_refusal.lock().await;
        if objects.snapshot().get(record).is_some() {
            return Ok(());
        }
        if let Some((time, error)) = &*last_refusal
            && time.elapsed() < REFUSAL_LIFETIME
        {
            return Err(error.clone());
        }
        let result = Box::pin(self.check(objects, record)).await;
        *last_refusal = result.clone().err().map(|error| (Instant::now(), error));
        result
    }

    /// Writes the record as early as possible, since a member may be lost before its first use. Never returns.
    pub(crate) async fn record_early(&self, objects: &Store, record: &Key) {
        while self.require(objects, record).await.is_err() {
            sleep(CHECK_INTERVAL).await;
        }
        std::future::pending::<()>().await;
    }

    async fn check(&self, objects: &Store, record: &Key) -> Result<(), Error> {
        objects.read_index().await.map_err(unavailable)?;
        if objects.snapshot().get(record).is_some() {
            return Ok(());
        }
        self.check_members(objects.members()).await?;
        let change = Change::Put(Draft::from_value(&serde_json::json!({})).expect("it is an object"));
        let op = Op { key: record.clone(), precondition: Precondition::Any, change };
        match objects.transact(vec![op]).await {
            // Without the record, the members are checked again.
            Ok(_) | Err(StoreError::OutcomeUnknown) => Ok(()),
            Err(error) => Err(unavailable(error)),
        }
    }

    async fn check_members(&self, mut members: Vec<MemberStatus>) -> Result<(), Error> {
        if members.len() < 2 {
            return Ok(());
        }
        members.retain(|member| member.name != self.own_name);
        join_all(members.into_iter().map(|member| self.check_member(member))).await.into_iter().collect()
    }

    async fn check_member(&self, member: MemberStatus) -> Result<(), Error> {
        let reason = match probe(&*self.transport, member.address).await {
            Release::Current => return Ok(()),
            Release::Older => "runs an earlier release: upgrade it",
            Release::Unknown => "does not respond: start it, or remove it with `naru member rm`",
        };
        Err(Error::Invalid(format!(
            "expiry and metadata need all members of the control plane to be upgraded, but {} {reason}",
            member.name
        )))
    }
}

/// The name of a member that refuses the protocol of `transport`. Members that do not respond are passed over: a lost host
/// must not keep a store from starting.
pub async fn older_member(members: Vec<MemberStatus>, transport: &dyn Transport) -> Option<String> {
    if members.len() < 2 {
        return None;
    }
    let probes = members.into_iter().filter(|member| member.is_reachable).map(|member| async move {
        matches!(probe(transport, member.address).await, Release::Older).then_some(member.name)
    });
    join_all(probes).await.into_iter().flatten().next()
}

async fn probe(transport: &dyn Transport, address: String) -> Release {
    match timeout(CONNECT_TIMEOUT, transport.connect(address)).await {
        Ok(Ok(_)) => Release::Current,
        Ok(Err(error)) if error.kind() == ErrorKind::Unsupported => Release::Older,
        Ok(Err(_)) | Err(_) => Release::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use std::{future, io};

    use futures::{FutureExt as _, future::BoxFuture};
    use naru_store::{MemberStream, Role};

    use super::*;

    /// Each address states how its member behaves.
    struct ByAddress;

    impl Transport for ByAddress {
        fn connect(&self, address: String) -> BoxFuture<'static, io::Result<Box<dyn MemberStream>>> {
            let stream: Box<dyn MemberStream> = Box::new(tokio::io::duplex(1).0);
            match address.as_str() {
                "current" => future::ready(Ok(stream)).boxed(),
                "silent" => future::pending().boxed(),
                "older" => future::ready(Err(ErrorKind::Unsupported.into())).boxed(),
                _ => future::ready(Err(ErrorKind::ConnectionRefused.into())).boxed(),
            }
        }
    }

    fn member(name: &str) -> MemberStatus {
        MemberStatus { name: name.into(), address: name.into(), role: Role::Voter, is_reachable: true }
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_member_that_refuses_the_protocol_is_older() {
        let members = ["current", "silent", "stopped"].map(member);
        assert_eq!(older_member(members.into(), &ByAddress).await, None);
        let members = ["current", "silent", "older"].map(member);
        assert_eq!(older_member(members.into(), &ByAddress).await.as_deref(), Some("older"));
    }

    #[tokio::test]
    async fn every_other_member_must_accept_the_protocol() {
        let upgrade = UpgradeCheck::new("own".into(), Arc::new(ByAddress));
        assert_eq!(upgrade.check_members(vec![member("own"), member("current")]).await, Ok(()));
        for (name, reason) in [("older", "older runs an earlier release"), ("lost", "lost does not respond")]
        {
            let error = upgrade.check_members(["own", "current", name].map(member).into()).await.unwrap_err();
            assert!(error.to_string().contains(reason), "{error}");
        }
    }
}
