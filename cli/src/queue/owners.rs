//! Finds the application that owns each queue of `send-to`. The version records it, so an application that later gets a queue
//! of the same name takes no messages.

use std::collections::BTreeSet;

use kube::{Api, api::ListParams};
use naru_application::{
    ApplicationQueue, ApplicationSpec, Version, names::ApplicationName, queue::Queue, send_to,
};
use naru_model::Object as _;

/// The Queues that a deployment can send to, by names such as `orders.mail`.
pub struct QueueOwners<'a> {
    /// Those of the members that are deployed together. They take precedence.
    pub of_members: &'a BTreeSet<String>,
    /// Those of the namespace. `None` for a dry run without a cluster.
    pub deployed: Option<BTreeSet<String>>,
}

#[derive(Debug, PartialEq, thiserror::Error)]
pub enum OwnerError {
    #[error(
        "it sends to the queue {0}, which no application of its namespace handles: deploy the consumer first, or make both \
         `members` of one project; otherwise remove the queue from `send-to` in naru.toml, or from the wrangler file's producers"
    )]
    Absent(String),
    #[error("it sends to the queue {name}, which could be {}: name one in naru.toml, as in `send-to = [\"{}\"]`", .queues.join(" or "), .queues[0])]
    Ambiguous { name: String, queues: Vec<String> },
    #[error(
        "it sends to the queue {0}, whose application only a running cluster knows: name it in naru.toml, as in \
         `send-to = [\"APPLICATION.{0}\"]`"
    )]
    NoCluster(String),
    #[error("{0} is no queue of another application: remove it from `send-to` in naru.toml")]
    Own(String),
}

impl QueueOwners<'_> {
    /// Gives each queue in the spec of `sender` its owner. Of several, the one of the `previous` version stays.
    pub fn resolve(
        &self,
        sender: &str,
        spec: &mut ApplicationSpec,
        previous: Option<&Version>,
    ) -> Result<(), OwnerError> {
        for (name, queue) in &mut spec.version.send_to {
            let previous = previous.and_then(|version| version.send_to.get(name));
            *queue = self.queue_for(sender, &spec.queues, name, queue, previous)?;
        }
        Ok(())
    }

    /// As [`Self::resolve`], for one entry. `own` are the sender's queues, which no name may hide.
    pub fn queue_for(
        &self,
        sender: &str,
        own: &[ApplicationQueue],
        name: &str,
        queue: &str,
        previous: Option<&String>,
    ) -> Result<String, OwnerError> {
        let owner = send_to::split(queue).map(|(owner, _)| owner);
        if owner == Some(sender) || own.iter().any(|own| own.name == name) {
            Err(OwnerError::Own(name.into()))
        } else if owner.is_none() {
            self.find(sender, queue, previous)
        } else if self.of_members.contains(queue)
            || self.deployed.as_ref().is_none_or(|all| all.contains(queue))
        {
            Ok(queue.into())
        } else {
            Err(OwnerError::Absent(queue.into()))
        }
    }

    fn find(&self, sender: &str, name: &str, previous: Option<&String>) -> Result<String, OwnerError> {
        let is_meant = |queue: &&String| {
            send_to::split(queue).is_some_and(|(owner, own)| own == name && owner != sender)
        };
        let mut queues: Vec<_> = self.of_members.iter().filter(is_meant).cloned().collect();
        if queues.is_empty() {
            let deployed = self.deployed.as_ref().ok_or_else(|| OwnerError::NoCluster(name.into()))?;
            queues.extend(deployed.iter().filter(is_meant).cloned());
        }
        match (&queues[..], previous.filter(|previous| queues.contains(previous))) {
            (_, Some(queue)) | ([queue], _) => Ok(queue.clone()),
            ([], _) => Err(OwnerError::Absent(name.into())),
            _ => Err(OwnerError::Ambiguous { name: name.into(), queues }),
        }
    }
}

/// The names of the namespace's Queues, without those that have an application's label but no application.
pub async fn deployed(queues: &Api<Queue>) -> kube::Result<BTreeSet<String>> {
    let is_served = |queue: &Queue| {
        let metadata = &queue.metadata;
        metadata.deletion_timestamp.is_none()
            && (ApplicationName::of(metadata).is_none()
                || metadata.owner_references.iter().flatten().next().is_some())
    };
    let all = queues.list(&ListParams::default()).await?;
    Ok(all.into_iter().filter(is_served).map(|queue| queue.name().to_owned()).collect())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// The Queue that `web` gets for `name`. The lists are separated by spaces.
    fn resolve(
        name: &str,
        members: &str,
        deployed: Option<&str>,
        previous: &str,
    ) -> Result<String, OwnerError> {
        let set = |list: &str| list.split_whitespace().map(String::from).collect::<BTreeSet<_>>();
        let spec = json!({ "sendTo": { name: name }, "queues": [{ "name": "own" }] });
        let mut spec: ApplicationSpec = serde_json::from_value(spec).unwrap();
        let previous = Version { send_to: [(name.into(), previous.into())].into(), ..Version::default() };
        let owners = QueueOwners { of_members: &set(members), deployed: deployed.map(set) };
        owners.resolve("web", &mut spec, Some(&previous))?;
        Ok(spec.version.send_to[name].clone())
    }

    #[test]
    fn a_queue_without_its_owner_is_that_of_a_member_or_else_of_one_deployed_application() {
        let others = Some("a.mail web.mail b.schedule.mail mail b.other");
        assert_eq!(resolve("mail", "", others, "").unwrap(), "a.mail");
        assert_eq!(resolve("mail", "", others, "gone.mail").unwrap(), "a.mail");
        assert_eq!(resolve("mail", "m.mail", others, "a.mail").unwrap(), "m.mail");
        assert_eq!(resolve("mail", "", Some("a.mail b.mail"), "b.mail").unwrap(), "b.mail");
        assert!(matches!(resolve("mail", "", Some("a.mail b.mail"), ""), Err(OwnerError::Ambiguous { .. })));
        assert_eq!(resolve("mail", "", Some("web.mail"), ""), Err(OwnerError::Absent("mail".into())));
        assert_eq!(resolve("mail", "", None, ""), Err(OwnerError::NoCluster("mail".into())));
    }

    #[test]
    fn a_queue_with_its_owner_must_exist_and_be_another_applications() {
        for (members, deployed) in [("a.mail", Some("")), ("", Some("a.mail")), ("", None)] {
            assert_eq!(resolve("a.mail", members, deployed, "").unwrap(), "a.mail");
        }
        assert_eq!(resolve("a.mail", "", Some("b.mail"), "a.mail"), Err(OwnerError::Absent("a.mail".into())));
        for name in ["web.own", "own"] {
            assert_eq!(resolve(name, "", Some("web.own a.own"), ""), Err(OwnerError::Own(name.into())));
        }
    }
}
