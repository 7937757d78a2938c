//! Combines the certificates of ClusterTrustBundles in one file: each certificate once, without comments
//! between them.
//!
//! Specification: <https://kubernetes.io/docs/reference/access-authn-authz/certificate-signing-requests/#cluster-trust-bundles>

use std::{
    collections::BTreeSet,
    hash::{BuildHasher as _, RandomState},
};

use k8s_openapi::api::certificates::v1::ClusterTrustBundle;
use pem::{EncodeConfig, LineEnding, Pem};
use rustls_pki_types::{CertificateDer, pem::PemObject as _};

/// All certificates of the bundles, as PEM, in the order that `order` gives them.
pub fn unite(bundles: &[ClusterTrustBundle], order: &RandomState) -> String {
    let certificates = bundles.iter().flat_map(|bundle| {
        CertificateDer::pem_slice_iter(bundle.spec.trust_bundle.as_bytes()).filter_map(Result::ok)
    });
    let certificates: BTreeSet<(u64, Vec<u8>)> = certificates
        .map(|certificate| certificate.to_vec())
        .map(|certificate| (order.hash_one(&certificate), certificate))
        .collect();
    certificates.iter().map(|(_, certificate)| pem("CERTIFICATE", certificate)).collect()
}

/// Encodes DER as PEM with this label.
pub fn pem(label: &str, der: &[u8]) -> String {
    pem::encode_config(&Pem::new(label, der), EncodeConfig::new().set_line_ending(LineEnding::LF))
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::certificates::v1::ClusterTrustBundleSpec;

    use super::*;

    fn bundle(certificates: &[&str]) -> ClusterTrustBundle {
        let blocks = certificates
            .iter()
            .map(|content| format!("# {content}\n{}", pem("CERTIFICATE", content.as_bytes())));
        let spec = ClusterTrustBundleSpec { trust_bundle: blocks.collect(), signer_name: None };
        ClusterTrustBundle { spec, ..ClusterTrustBundle::default() }
    }

    #[test]
    fn trust_bundle_certificates_are_unique_and_in_a_stable_order() {
        let order = RandomState::new();
        let united = unite(&[bundle(&["a", "b"]), bundle(&["c", "b"])], &order);
        let mut blocks: Vec<&str> = united.split_inclusive("-----END CERTIFICATE-----\n").collect();
        blocks.sort_unstable();
        let expected = ["a", "b", "c"].map(|content| pem("CERTIFICATE", content.as_bytes()));
        assert_eq!(blocks, expected);
        assert_eq!(unite(&[bundle(&["c"]), bundle(&["b", "a"])], &order), united);
    }
}
