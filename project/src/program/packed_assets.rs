//! Reads the assets of an image that `pack` has made, to find the private files that a rollback to it would publish.
//!
//! Most rollbacks are decided by the manifests alone, so the layer, which may be large, is seldom needed.

use std::{io::Read as _, path::Path};

use anyhow::Context as _;
use naru_oci_fallback::{ASSETS_LABEL, decompressed};

use super::{
    file::MAX_BYTES,
    pack::{ASSETS_DIR, HANDLER_FIRST_LABEL, WITHHELD_ANNOTATION},
    packed_image::{PackedImage, PrivateFile, digest},
};
use crate::file_rules::{Secret, WithheldFiles, is_never_an_asset};

/// The assets of one version.
pub struct PackedAssets {
    pub layer_digest: String,
    /// `None` if the archive lacks it.
    pub layer: Option<Vec<u8>>,
    /// `None` if an earlier release has packed it, which did not look for secrets by their content.
    withheld: Option<WithheldFiles>,
    is_handler_first: bool,
}

impl PackedAssets {
    /// `None` if the image has no assets that Naru has packed.
    pub fn of_image(image: &PackedImage) -> anyhow::Result<Option<Self>> {
        let (manifest, config) = (&image.manifest, &image.config);
        // workerd's image has all as fields of its config.
        let places = [&config["config"]["Labels"], &manifest["annotations"], &config["config"]];
        let text = |name: &str| places.into_iter().find_map(|place| place[name].as_str());
        if text(ASSETS_LABEL) != Some(ASSETS_DIR) {
            return Ok(None);
        }
        let layer = digest(image.layers().last().context("it has no layer")?);
        let withheld = text(WITHHELD_ANNOTATION).map(serde_json::from_str);
        Ok(Some(Self {
            layer_digest: layer.to_owned(),
            layer: image.layer(layer).map(<[u8]>::to_vec),
            withheld: withheld.transpose().context(WITHHELD_ANNOTATION)?,
            is_handler_first: text(HANDLER_FIRST_LABEL) == Some("true"),
        }))
    }

    /// Whether they could publish a private file in place of the `serving` ones.
    pub fn needs_search(&self, serving: Option<&Self>) -> bool {
        if self.drops_guard(serving) {
            return true;
        }
        let newer = serving.and_then(|serving| serving.withheld.as_ref());
        serving.is_none_or(|serving| serving.layer_digest != self.layer_digest)
            && self.withheld.as_ref().is_none_or(|own| newer.is_some_and(|newer| newer.exceeds(own)))
    }

    /// Whether they would be served past the handler, which decides on each request for the `serving` ones.
    fn drops_guard(&self, serving: Option<&Self>) -> bool {
        !self.is_handler_first && serving.is_some_and(|serving| serving.is_handler_first)
    }

    /// The files in their `layer` that are never published today, or that the `serving` ones withhold or guard. Blocks.
    pub fn search(&self, layer: &[u8], serving: Option<&Self>) -> anyhow::Result<Vec<PrivateFile>> {
        let withheld = serving.and_then(|serving| serving.withheld.as_ref());
        let is_withheld = withheld.map(WithheldFiles::matcher).transpose()?;
        let (mut archive, mut found) =
            (tar::Archive::new(decompressed(layer)?.take(2 * MAX_BYTES)), Vec::new());
        for entry in archive.entries()? {
            let mut entry = entry?;
            let full_path = Path::new("/").join(entry.path()?);
            let Ok(path) = full_path.strip_prefix(ASSETS_DIR) else { continue };
            if !entry.header().entry_type().is_file() {
                continue;
            }
            let mut content = Vec::new();
            entry.read_to_end(&mut content)?;
            let description = match Secret::by_name(path).or_else(|| Secret::in_asset(content.as_slice())) {
                Some(secret) => secret.description(),
                None if path.ancestors().any(is_never_an_asset) => "private by its name",
                None if is_withheld.as_ref().is_some_and(|is_withheld| is_withheld(path)) => "ignored now",
                None if self.drops_guard(serving) => "behind the handler now",
                None => continue,
            };
            found.push(PrivateFile { path: path.to_owned(), description });
        }
        Ok(found)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::{
        assets::Assets,
        program::{Content, ImageParts, Program, layer::Listing},
    };

    fn directory(files: &[(&str, &str)]) -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        for (name, text) in files.iter().chain(&[("index.html", "")]) {
            fs::create_dir_all(dir.path().join(name).parent().unwrap()).unwrap();
            fs::write(dir.path().join(name), text).unwrap();
        }
        dir
    }

    fn pack(files: &[(&str, &str)]) -> PackedAssets {
        let dir = directory(files);
        let root = dir.path().canonicalize().unwrap();
        let assets = Assets { dir: root.clone(), gitignore_root: Some(root), ..Assets::default() };
        let parts = ImageParts { assets: Some(assets), ..ImageParts::default() };
        let program = Program::of_parts(&parts, "web", &[]).unwrap();
        let Content::Local { bytes, .. } = program.content() else { panic!("no archive") };
        PackedAssets::of_image(&PackedImage::read(bytes).unwrap()).unwrap().unwrap()
    }

    fn search(target: &PackedAssets, serving: &PackedAssets) -> Vec<String> {
        let found = target.search(target.layer.as_ref().unwrap(), Some(serving)).unwrap();
        found.iter().map(|file| format!("{}: {}", file.path.display(), file.description)).collect()
    }

    #[test]
    fn a_withheld_file_is_found_and_a_deleted_one_is_not() {
        let old = pack(&[("app-1.js", ""), ("drafts/a.html", ""), ("pay.csv", "")]);
        let renamed = pack(&[("app-2.js", "")]);
        assert!(!old.needs_search(Some(&renamed)) && search(&old, &renamed).is_empty());
        let fixed =
            pack(&[("app-2.js", ""), ("pay.csv", ""), (".gitignore", "*.csv"), (".assetsignore", "drafts/")]);
        assert!(old.needs_search(Some(&fixed)) && !fixed.needs_search(Some(&old)));
        assert_eq!(search(&old, &fixed), ["drafts/a.html: ignored now", "pay.csv: ignored now"]);
    }

    #[test]
    fn a_file_that_another_host_s_list_hides_is_found() {
        let old = pack(&[("pay.csv", "")]);
        for list in [
            (".vercelignore", "*.csv"),
            ("firebase.json", r#"{"hosting": {"public": ".", "ignore": ["*.csv"]}}"#),
        ] {
            let fixed = pack(&[list]);
            assert!(old.needs_search(Some(&fixed)) && !fixed.needs_search(Some(&old)));
            assert_eq!(search(&old, &fixed), ["pay.csv: ignored now"]);
        }
    }

    #[test]
    fn the_files_that_a_handler_guards_now_are_found() {
        let (old, guarded) = (pack(&[]), PackedAssets { is_handler_first: true, ..pack(&[]) });
        assert!(old.needs_search(Some(&guarded)));
        assert!(!guarded.needs_search(Some(&old)) && !guarded.needs_search(Some(&guarded)));
        assert_eq!(search(&old, &guarded), ["index.html: behind the handler now"]);
    }

    #[test]
    fn the_secrets_of_an_earlier_release_are_found() {
        let dir = directory(&[
            ("backup", "naru-encrypted/1"),
            ("a.p12", ""),
            ("a.html~", ""),
            (".well-known/a", ""),
        ]);
        let layer = Listing::read(dir.path(), |_| true).unwrap().archive(ASSETS_DIR, &mut 100).unwrap();
        let old = PackedAssets {
            layer_digest: "old".into(),
            layer: Some(layer),
            withheld: None,
            is_handler_first: false,
        };
        let serving = pack(&[]);
        assert!(old.needs_search(Some(&serving)) && !old.needs_search(Some(&old)));
        assert_eq!(
            search(&old, &serving),
            ["a.html~: private by its name", "a.p12: a key", "backup: a snapshot of a cluster"]
        );
    }
}
