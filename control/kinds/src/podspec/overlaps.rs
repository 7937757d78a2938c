//! Warnings about files of a volume that have the same path, or are inside one another.

use std::fmt;

use k8s_openapi::api::core::v1::{DownwardAPIVolumeFile, KeyToPath, Volume, VolumeProjection};

use super::OrEmpty;

/// The source of files: `DownwardAPI`, or an object such as `ConfigMap "settings"`.
#[derive(Clone, Copy)]
struct Source<'a> {
    kind: &'static str,
    name: Option<&'a str>,
}

impl<'a> Source<'a> {
    fn new(kind: &'static str) -> Self {
        Self { kind, name: None }
    }

    fn named(kind: &'static str, name: &'a str) -> Self {
        Self { kind, name: Some(name) }
    }
}

impl fmt::Display for Source<'_> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.name {
            Some(name) => write!(formatter, "{} {name:?}", self.kind),
            None => formatter.write_str(self.kind),
        }
    }
}

/// A file's path, with its source if the volume is a projected one.
struct File<'a> {
    path: &'a str,
    source: Option<Source<'a>>,
}

impl<'a> File<'a> {
    fn new(path: &'a str, source: Option<Source<'a>>) -> Self {
        Self { path: path.trim_end_matches('/'), source }
    }

    fn text(&self) -> String {
        match &self.source {
            Some(source) => format!("{:?} ({source})", self.path),
            None => format!("{:?}", self.path),
        }
    }

    /// Whether both have the same path, or one is inside the other.
    fn overlaps(&self, other: &Self) -> bool {
        let is_within = |outer: &str, inner: &str| {
            inner.strip_prefix(outer).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        };
        !self.path.is_empty()
            && !other.path.is_empty()
            && (is_within(self.path, other.path) || is_within(other.path, self.path))
    }
}

pub(super) fn warnings(volume: &Volume, texts: &mut Vec<String>) {
    if let Some(map) = &volume.config_map {
        warn_of_overlaps(
            volume,
            Source::named("ConfigMap", &map.name),
            &keys(map.items.or_empty(), None),
            texts,
        );
    }
    if let Some(secret) = &volume.secret {
        let what = Source::named("Secret", secret.secret_name.or_empty());
        warn_of_overlaps(volume, what, &keys(secret.items.or_empty(), None), texts);
    }
    if let Some(pod) = &volume.downward_api {
        warn_of_overlaps(volume, Source::new("DownwardAPI"), &fields(pod.items.or_empty(), None), texts);
    }
    if let Some(projected) = &volume.projected {
        let mut files = Vec::new();
        for source in projected.sources.or_empty() {
            if *source == VolumeProjection::default() {
                texts.push(format!("volume {:?} (Projected) has no sources provided", volume.name));
            }
            files.extend(projection(source));
        }
        warn_of_overlaps(volume, Source::new("Projected"), &files, texts);
    }
}

fn warn_of_overlaps(volume: &Volume, what: Source<'_>, files: &[File<'_>], texts: &mut Vec<String>) {
    for (index, file) in files.iter().enumerate() {
        for earlier in files[..index].iter().filter(|earlier| file.overlaps(earlier)) {
            texts.push(format!(
                "volume {:?} ({what}): overlapping paths: {} with {}",
                volume.name,
                file.text(),
                earlier.text()
            ));
        }
    }
}

fn keys<'a>(items: &'a [KeyToPath], source: Option<Source<'a>>) -> Vec<File<'a>> {
    items.iter().map(|item| File::new(&item.path, source)).collect()
}

fn fields<'a>(items: &'a [DownwardAPIVolumeFile], source: Option<Source<'a>>) -> Vec<File<'a>> {
    items.iter().map(|item| File::new(&item.path, source)).collect()
}

/// The files that one projected source lists explicitly.
fn projection(source: &VolumeProjection) -> Vec<File<'_>> {
    if let Some(map) = &source.config_map {
        return keys(map.items.or_empty(), Some(Source::named("ConfigMap", &map.name)));
    }
    if let Some(secret) = &source.secret {
        return keys(secret.items.or_empty(), Some(Source::named("Secret", &secret.name)));
    }
    if let Some(pod) = &source.downward_api {
        return fields(pod.items.or_empty(), Some(Source::new("DownwardAPI")));
    }
    if let Some(token) = &source.service_account_token {
        return vec![File::new(&token.path, Some(Source::new("ServiceAccountToken")))];
    }
    if let Some(bundle) = &source.cluster_trust_bundle {
        let name = bundle.name.as_ref().or(bundle.signer_name.as_ref()).map_or("", String::as_str);
        return vec![File::new(&bundle.path, Some(Source::named("ClusterTrustBundle", name)))];
    }
    let Some(certificate) = &source.pod_certificate else { return Vec::new() };
    [
        (&certificate.certificate_chain_path, "PodCertificate chain"),
        (&certificate.key_path, "PodCertificate key"),
        (&certificate.credential_bundle_path, "PodCertificate credential bundle"),
    ]
    .into_iter()
    .map(|(path, kind)| File::new(path.or_empty(), Some(Source::new(kind))))
    .collect()
}
