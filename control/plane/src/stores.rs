//! A member's three stores, and their servers for the protocols that are not HTTP.

use std::{io, sync::Arc};

use naru_access::auth::TokenIssuer;
use naru_data::{Data, DataServer};
use naru_keyvalue::{KeyValue, PodServer};
use naru_store::{MemberStream, Store};

use super::members::{DATA_MEMBER_PROTOCOL, KEY_VALUE_MEMBER_PROTOCOL, MEMBER_PROTOCOL};

pub(super) struct Stores {
    pub objects: Store,
    key_value: KeyValue,
    data: Data,
    pub key_value_for_pods: PodServer,
    pub data_for_pods: DataServer,
    pub data_for_members: DataServer,
}

impl Stores {
    pub fn new(objects: Store, key_value: KeyValue, data: Data, issuer: &Arc<TokenIssuer>) -> Self {
        Self {
            key_value_for_pods: PodServer::new(key_value.clone(), issuer.clone()),
            data_for_pods: DataServer::for_pods(data.clone(), issuer.clone()),
            data_for_members: DataServer::for_members(data.clone()),
            objects,
            key_value,
            data,
        }
    }

    /// Serves another member in the Raft group with this ALPN name, unless the group is not open here.
    pub async fn serve_raft(&self, protocol: &[u8], stream: impl MemberStream) -> io::Result<()> {
        match (protocol, self.key_value.store(), self.data.store()) {
            (MEMBER_PROTOCOL, _, _) => self.objects.serve_member(stream).await,
            (KEY_VALUE_MEMBER_PROTOCOL, Some(values), _) => values.serve_member(stream).await,
            (DATA_MEMBER_PROTOCOL, _, Some(rows)) => rows.serve_member(stream).await,
            _ => Ok(()),
        }
    }
}
