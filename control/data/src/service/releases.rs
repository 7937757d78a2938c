//! Finds members whose release has no data store.
//!
//! Such a member gives applications temporary databases and blobs whenever it runs the controllers. So the store's first use
//! waits until all members are upgraded.

use std::{io::ErrorKind, time::Duration};

use futures::future::join_all;
use naru_store::{MemberStatus, Transport};
use tokio::time::timeout;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// The name of a member that refuses the protocol of `transport`. Members that do not respond are passed over: a lost host
/// must not keep the store from starting.
pub async fn older_member(members: Vec<MemberStatus>, transport: &dyn Transport) -> Option<String> {
    if members.len() < 2 {
        return None;
    }
    let probes = members.into_iter().filter(|member| member.is_reachable).map(|member| async {
        let connected = timeout(CONNECT_TIMEOUT, transport.connect(member.address)).await;
        matches!(connected, Ok(Err(error)) if error.kind() == ErrorKind::Unsupported).then_some(member.name)
    });
    join_all(probes).await.into_iter().flatten().next()
}

#[cfg(test)]
mod tests {
    use std::{future, io};

    use futures::{FutureExt as _, future::BoxFuture};
    use naru_store::{MemberStream, Role};

    use super::*;

    /// Each address tells how its member behaves.
    struct ByAddress;

    impl Transport for ByAddress {
        fn connect(&self, address: String) -> BoxFuture<'static, io::Result<Box<dyn MemberStream>>> {
            let stream: Box<dyn MemberStream> = Box::new(tokio::io::duplex(1).0);
            match address.as_str() {
                "silent" => future::pending().boxed(),
                "stopped" => future::ready(Err(ErrorKind::ConnectionRefused.into())).boxed(),
                "older" => future::ready(Err(ErrorKind::Unsupported.into())).boxed(),
                _ => future::ready(Ok(stream)).boxed(),
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_member_that_refuses_the_protocol_is_older() {
        let find = async |names: &[&str]| {
            let member = |name: &&str| {
                let (name, address) = ((*name).to_owned(), (*name).to_owned());
                MemberStatus { name, address, role: Role::Leader, is_reachable: true }
            };
            older_member(names.iter().map(member).collect(), &ByAddress).await
        };
        assert_eq!(find(&["current", "silent", "stopped"]).await, None);
        assert_eq!(find(&["current", "silent", "older"]).await.as_deref(), Some("older"));
    }
}
