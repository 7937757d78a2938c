//! Keeps an image whose tag has moved for as long as a version of an Application has its digest.

use std::collections::HashSet;

use naru_application::Application;
use naru_model::image_name;
use naru_store::{Revision, Scope, Snapshot};

use super::entry::{self, IMAGES, LibraryImage};

/// The entry `REPOSITORY@DIGEST` to add for the image that `new` replaces, if a version needs one.
pub fn replaced_by(view: &Snapshot, new: &LibraryImage) -> Option<LibraryImage> {
    let stored = view.get(&entry::key(&new.name))?;
    untagged(view, entry::image(&stored).filter(|old| old.digest != new.digest)?)
}

/// The entry `REPOSITORY@DIGEST` to add for an image that loses its tag, if a version needs one.
pub fn untagged(view: &Snapshot, old: LibraryImage) -> Option<LibraryImage> {
    let name = format!("{}@{}", image_name::repository(&old.name), old.digest);
    let is_needed = view.get(&entry::key(&name)).is_none() && recorded_digests(view).contains(&old.digest);
    is_needed.then_some(LibraryImage { name, is_superseded: true, ..old })
}

/// The superseded images that no version needs any more.
pub fn unused(view: &Snapshot) -> Vec<(LibraryImage, Revision)> {
    let mut images: Vec<_> = view
        .range(&Scope::all(IMAGES), None)
        .filter_map(|entry| Some((entry::image(&entry).filter(|image| image.is_superseded)?, entry.revision)))
        .collect();
    if !images.is_empty() {
        let digests = recorded_digests(view);
        images.retain(|(image, _)| !digests.contains(&image.digest));
    }
    images
}

fn recorded_digests(view: &Snapshot) -> HashSet<String> {
    let mut digests = HashSet::new();
    for entry in view.range(&Scope::all("applications.naru.dev"), None) {
        let Ok(application) = entry.typed::<Application>() else { continue };
        let history = application.status.iter().flat_map(|status| &status.history);
        digests.extend(history.filter_map(|record| record.image_digest.clone()));
    }
    digests
}
