//! The labels `dev.naru.*` of a WebAssembly image, as docs/reference/images.md defines them.

use std::collections::BTreeMap;

use naru_oci_fallback::{ASSETS_LABEL, EXCLUSIVE_REQUESTS_LABEL};
use naru_wasi_shim::Reuse;
use naru_wasm_settings::{AssetFallback, is_asset_base};

pub const BASE: &str = "dev.naru.assets.base";
pub const FALLBACK: &str = "dev.naru.assets.fallback";
pub const HANDLER_FIRST: &str = "dev.naru.assets.handler-first";
pub const INITIALIZE: &str = "dev.naru.initialize";
const REUSE_INSTANCES: &str = "dev.naru.reuse-instances";
const SHARE_INSTANCES: &str = "dev.naru.share-instances";
const SIDECAR: &str = "dev.naru.sidecar";

#[derive(Debug, PartialEq)]
pub struct ImageLabels {
    pub assets: Option<AssetLabels>,
    /// Applies unless the pod says otherwise.
    pub reuse: Reuse,
    /// Whether an instance may have several requests at once, unless the pod says otherwise.
    pub shares: bool,
    /// See [`naru_wasm_settings::RequestLimits::is_exclusive`].
    pub has_exclusive_requests: bool,
    /// Whether the service must load its application before it is ready.
    pub initializes: bool,
    /// Whether it serves only its own pod, on localhost, and passes the pod's deliveries and first request on.
    pub is_sidecar: bool,
}

#[derive(Debug, PartialEq)]
pub struct AssetLabels {
    /// An absolute path in the image.
    pub dir: String,
    pub fallback: Option<AssetFallback>,
    pub is_handler_first: bool,
    /// See [`naru_wasm_settings::AssetSettings::base`].
    pub base: Option<String>,
}

impl ImageLabels {
    /// # Errors
    /// A user-facing message. An unknown label is an error, too: the image would otherwise be served in another way than its
    /// author meant.
    pub fn parse(labels: &BTreeMap<String, String>) -> Result<Self, String> {
        let (mut dir, mut fallback, mut is_handler_first, mut reuses) = (None, None, false, false);
        let (mut initializes, mut shares, mut has_exclusive_requests) = (false, true, false);
        let (mut base, mut is_sidecar) = (None, false);
        for (name, value) in labels {
            let invalid =
                |expected: &str| format!("its label {name} is \"{value:.200}\", and must be {expected}");
            let flag = || value.parse::<bool>().map_err(|_| invalid("true or false"));
            match (name.as_str(), value.as_str()) {
                (ASSETS_LABEL, path) if path.starts_with('/') => dir = Some(value.clone()),
                (ASSETS_LABEL, _) => return Err(invalid("an absolute path, such as /srv/assets")),
                (BASE, path) if is_asset_base(path) => base = Some(value.clone()),
                (BASE, _) => return Err(invalid("a path with a slash at each end, such as /shop/")),
                (FALLBACK, "single-page-application") => {
                    fallback = Some(AssetFallback::SinglePageApplication);
                }
                (FALLBACK, "404-page") => fallback = Some(AssetFallback::NotFoundPage),
                (FALLBACK, _) => return Err(invalid("single-page-application or 404-page")),
                (HANDLER_FIRST, _) => is_handler_first = flag()?,
                (INITIALIZE, _) => initializes = flag()?,
                (REUSE_INSTANCES, _) => reuses = flag()?,
                (SHARE_INSTANCES, _) => shares = flag()?,
                (SIDECAR, _) => is_sidecar = flag()?,
                (EXCLUSIVE_REQUESTS_LABEL, _) => has_exclusive_requests = flag()?,
                _ => {
                    return Err(format!("its label {name:.200} is unknown; correct it, or upgrade the node"));
                }
            }
        }
        let dependents =
            [(HANDLER_FIRST, is_handler_first), (FALLBACK, fallback.is_some()), (BASE, base.is_some())];
        if let Some((name, _)) = dependents.into_iter().find(|(_, is_set)| *is_set && dir.is_none()) {
            return Err(format!("its label {name} has no effect without the label {ASSETS_LABEL}"));
        }
        Ok(Self {
            assets: dir.map(|dir| AssetLabels { dir, fallback, is_handler_first, base }),
            reuse: if reuses { Reuse::UNLIMITED } else { Reuse::ByVersion },
            shares,
            has_exclusive_requests,
            initializes,
            is_sidecar,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(labels: &[(&str, &str)]) -> Result<ImageLabels, String> {
        ImageLabels::parse(&labels.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())).collect())
    }

    #[test]
    fn a_wrong_label_is_named_with_what_it_must_be() {
        for (name, value, expected) in [
            (ASSETS_LABEL, "dist", "dev.naru.assets is \"dist\", and must be an absolute path"),
            (FALLBACK, "spa", "must be single-page-application or 404-page"),
            (FALLBACK, "404-page", "fallback has no effect without the label dev.naru.assets"),
            (HANDLER_FIRST, "true", "handler-first has no effect without"),
            (BASE, "/shop", "must be a path with a slash at each end"),
            (BASE, "/shop/", "base has no effect without"),
            (REUSE_INSTANCES, "yes", "must be true or false"),
            ("dev.naru.asset", "/srv", "dev.naru.asset is unknown"),
        ] {
            let error = parse(&[(name, value)]).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn false_is_the_default() {
        let labels = parse(&[(HANDLER_FIRST, "false"), (REUSE_INSTANCES, "false"), (INITIALIZE, "false")]);
        assert_eq!(
            labels,
            Ok(ImageLabels {
                assets: None,
                reuse: Reuse::ByVersion,
                shares: true,
                has_exclusive_requests: false,
                initializes: false,
                is_sidecar: false
            })
        );
    }
}
