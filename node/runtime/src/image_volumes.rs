//! Image volumes: mounts whose source is an image. They become read-only mounts of the image store's directories, so
//! both backends treat them like other volumes.

use std::{
    fs::File,
    io,
    path::{Component, Path, PathBuf},
};

use k8s_cri::v1 as cri;
use naru_oci_fallback::{ImageStore, Lease};
use naru_protocol::IMAGE_SUB_PATH;

use super::{backend::image_name, error::PodError, mounts::ROOT_ENDS};

/// Gives each mount of an image its host path, which is valid while the leases are held.
pub(super) async fn resolve(images: &ImageStore, mounts: &mut [cri::Mount]) -> Result<Vec<Lease>, PodError> {
    let mut leases = Vec::new();
    for mount in mounts {
        let Some(spec) = mount.image.as_mut().filter(|spec| !spec.image.is_empty()) else { continue };
        let image = images.get(&spec.image).ok_or_else(|| PodError::NoImage(spec.image.clone()))?;
        let (name, sub_path) = (image_name(spec).to_owned(), spec.annotations.get(IMAGE_SUB_PATH).cloned());
        // A name may be another image's by the time of `lease_again`.
        spec.image.clone_from(&image.digest);
        let images = images.clone();
        let found = tokio::task::spawn_blocking(move || {
            let (dir, lease) = images.volume(&image).map_err(|error| error.to_string())?;
            let sub_path = sub_path.as_deref().unwrap_or(".");
            let path = host_path(&dir, sub_path).map_err(|error| format!("subPath {sub_path:?}: {error}"))?;
            Ok::<_, String>((path, lease))
        });
        let found = found.await.unwrap_or_else(|error| Err(error.to_string()));
        let (path, lease) = found.map_err(|reason| {
            let path = &mount.container_path;
            // The first word is CRI's name for this error.
            PodError::Start(format!(
                "ImageVolumeMountFailed: cannot mount image {name:?} at {path}: {reason}"
            ))
        })?;
        mount.host_path = path;
        mount.readonly = true;
        mount.set_propagation(cri::MountPropagation::PropagationPrivate);
        leases.push(lease);
    }
    Ok(leases)
}

/// Leases the images that a container of an earlier runtime process has mounted.
pub(super) fn lease_again(images: &ImageStore, mounts: &[cri::Mount]) -> Vec<Lease> {
    let mounted = mounts.iter().filter_map(|mount| images.get(&mount.image.as_ref()?.image));
    mounted.map(|image| images.lease(&image)).collect()
}

/// The host path of `sub_path` in the volume `dir`. The image's links are followed only within it.
fn host_path(dir: &Path, sub_path: &str) -> io::Result<String> {
    let inside = cap_primitives::fs::canonicalize(&File::open(dir)?, sub_path.as_ref())?;
    let inside: PathBuf = inside.components().filter(|part| *part != Component::CurDir).collect();
    let inside = inside.to_str().ok_or_else(|| io::Error::other("it leads to a name that is not UTF-8"))?;
    Ok(format!("{}{ROOT_ENDS}{inside}", dir.canonicalize()?.display()))
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::symlink};

    use super::*;

    #[test]
    fn a_sub_path_exists_and_stays_in_the_image() {
        let dir = tempfile::tempdir().unwrap();
        let volume = dir.path().join("volume");
        fs::create_dir_all(volume.join("usr/lib")).unwrap();
        for (link, target) in [("lib", "usr/lib"), ("up", ".."), ("absolute", "/etc")] {
            symlink(target, volume.join(link)).unwrap();
        }
        assert!(host_path(&volume, ".").unwrap().ends_with("/volume/./"));
        assert!(host_path(&volume, "lib").unwrap().ends_with("/volume/./usr/lib"));
        for sub_path in ["missing", "up", "absolute", "..", "/etc"] {
            assert!(host_path(&volume, sub_path).is_err(), "{sub_path}");
        }
    }
}
