//! The queues of other applications in a session. Members reach each other's, and no session reaches a deployed one.

use std::collections::BTreeSet;

use anyhow::Context as _;
use kube::Api;
use naru_application::{ApplicationQueue, ApplicationSpec};

use super::Session;
use crate::queue::owners::{self, QueueOwners};

impl Session {
    /// Creates a member's Queues before its first build, so that the others can send to it however long that takes.
    pub async fn open_queues(&self, names: impl Iterator<Item = &str>) -> anyhow::Result<()> {
        let queues = names.map(|name| ApplicationQueue { name: name.into(), ..ApplicationQueue::default() });
        let spec = ApplicationSpec { queues: queues.collect(), ..ApplicationSpec::default() };
        self.apply_queues(&spec).await.map(drop)
    }

    /// Leaves in `spec` the queues that members handle, each with its owner. Warns of the others, whose messages are refused.
    pub(super) async fn resolve_queues(&self, spec: &mut ApplicationSpec) -> anyhow::Result<()> {
        let mut of_members = BTreeSet::new();
        if self.settings.is_member() && !spec.version.send_to.is_empty() {
            let queues = Api::default_namespaced(self.cluster.client.clone());
            of_members = owners::deployed(&queues).await.context("cannot list the Queues")?;
        }
        let owners = QueueOwners { of_members: &of_members, deployed: Some(BTreeSet::new()) };
        for name in std::mem::take(&mut spec.version.send_to).into_keys() {
            match owners.queue_for(&self.name, &spec.queues, &name, &name, None) {
                Ok(queue) => drop(spec.version.send_to.insert(name, queue)),
                Err(owners::OwnerError::Absent(_)) => self.notices.print(&format!(
                    "warning: messages of {} to the queue {name} are refused, since its consumer does not run here: make \
                     both `members` of one project, and run `naru dev` there",
                    self.name
                )),
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }
}
