//! Containers and namespaces of an earlier runtime process, until they are taken over or removed.

use std::collections::HashMap;

use naru_linux_containers::{Container, Containers, Error, Namespaces};

/// Containers and namespaces that exist, by ID. After a reboot, there are no namespaces.
pub struct Leftovers {
    pub(super) containers: HashMap<String, Container>,
    pub(super) namespaces: HashMap<String, Namespaces>,
}

impl Leftovers {
    pub(super) async fn find(containers: &Containers) -> Result<Self, Error> {
        let (containers, namespaces) = containers.adopt().await?;
        Ok(Self {
            containers: containers
                .into_iter()
                .map(|container| (container.id().to_owned(), container))
                .collect(),
            namespaces: namespaces.into_iter().map(|sandbox| (sandbox.name.clone(), sandbox)).collect(),
        })
    }
}
