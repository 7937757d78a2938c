//! Helpers for building and reading manifests.

use k8s_openapi::{
    api::core::v1::{Container, PodSpec, Volume},
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::names::CONTAINER;

/// Converts a manifest that this crate has written.
pub fn typed<T: DeserializeOwned>(manifest: Value) -> T {
    naru_model::json::from_value(&manifest).expect("the manifest matches its type")
}

pub fn annotation<'a>(metadata: &'a ObjectMeta, name: &str) -> Option<&'a str> {
    metadata.annotations.as_ref()?.get(name).map(String::as_str)
}

pub fn main_container(pod: &PodSpec) -> Option<&Container> {
    pod.containers.iter().find(|container| container.name == CONTAINER)
}

pub fn main_container_mut(pod: &mut PodSpec) -> Option<&mut Container> {
    pod.containers.iter_mut().find(|container| container.name == CONTAINER)
}

pub fn volumes(pod: &PodSpec) -> impl Iterator<Item = &Volume> {
    pod.volumes.iter().flatten()
}

/// Keeps the items that `is_kept` accepts. An empty list becomes `None`, as the API stores it.
pub fn retain<T>(list: &mut Option<Vec<T>>, is_kept: impl FnMut(&T) -> bool) {
    if let Some(items) = list {
        items.retain(is_kept);
    }
    list.take_if(|items| items.is_empty());
}

/// The items of a JSON list; none for any other value.
pub fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}
