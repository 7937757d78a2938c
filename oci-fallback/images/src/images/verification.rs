//! Compares the content of images with its digests, because disks can damage it.
//!
//! A damaged blob is deleted, and its images lose their names, so that the next pull or import fetches it again. Damaged
//! extracted files are extracted again. Not here: the unpacked layers of Linux images, which have no digest.

use std::fs;

use super::{
    ImageStore,
    removal::{remove_file, save_or_remove},
};
use crate::{
    Image, PullError,
    image_files::{extracted_digests, has_digest},
};

impl ImageStore {
    /// Verifies an image's content, once per process. Blocks.
    ///
    /// # Errors
    /// [`PullError::Invalid`] if the image was damaged, and is no longer found.
    pub fn verify(&self, image: &Image) -> Result<(), PullError> {
        if self.is_verified(image) { Ok(()) } else { self.verify_again(image) }
    }

    /// Whether the image was already verified, so that [`Self::verify`] returns at once.
    pub fn is_verified(&self, image: &Image) -> bool {
        let mut index = self.index();
        index.touch(&image.digest);
        index.verified.contains(&image.digest)
    }

    /// As [`Self::verify`], also if the image was verified before.
    pub fn verify_again(&self, image: &Image) -> Result<(), PullError> {
        let (_lease, dirs) = (self.lease(image), self.dirs());
        let record = self.record(&image.digest)?;
        let mut blobs: Vec<_> = record.content().map(|(digest, _)| digest).collect();
        blobs.sort_unstable();
        blobs.dedup();
        for blob in blobs {
            if !has_digest(&dirs.blob(blob), blob)? {
                self.discard_blob(blob)?;
                let reason = format!("its content on this node ({blob}) was damaged, and is fetched again");
                tracing::warn!(image = image.digest, reason);
                let name = image.names.first().unwrap_or(&image.digest).clone();
                return Err(PullError::Invalid { image: name, reason });
            }
        }
        let dir = dirs.files(&image.digest);
        for digest in extracted_digests(&dir) {
            if !has_digest(&dir.join(&digest), &digest)? {
                tracing::warn!(image = image.digest, file = digest, "a damaged file is extracted again");
                // Containers may have the directory open, so it is only deleted when the store is opened again.
                fs::rename(&dir, dirs.temporary())?;
                break;
            }
        }
        self.index().verified.insert(image.digest.clone());
        Ok(())
    }

    /// Deletes a blob, and removes all images that have it.
    fn discard_blob(&self, blob: &str) -> Result<(), PullError> {
        self.change(|index, dirs| {
            let records = index.records.values();
            let owners = records.filter(|record| record.content().any(|(digest, _)| digest == blob));
            let owners: Vec<_> = owners.map(|record| record.digest.clone()).collect();
            for image in &owners {
                index.verified.remove(image);
                index.damaged.insert(image.clone());
                index.set_names(image, Vec::new());
            }
            remove_file(&dirs.blob(blob))?;
            owners.iter().try_for_each(|image| save_or_remove(dirs, index, image))
        })
    }
}
