//! The annotations that nodes, controllers and users share for storage drivers whose sidecars Naru replaces.
//!
//! Usually, programs beside a driver's controller service watch the cluster and call the driver: the sidecars
//! `external-provisioner`, `external-attacher`, `external-resizer` and `external-snapshotter`. For a driver that
//! comes without them, an annotation of its CSIDriver says which of their duties Naru takes over. Without the
//! annotation, Naru keeps out.

use std::time::Duration;

use k8s_openapi::api::storage::v1::CSIDriver;

use crate::{duration, storage::annotation};

/// The CSIDriver annotation that lists the sidecars Naru replaces, such as `provisioner,resizer`, or `all`.
pub const SIDECARS: &str = "naru.dev/csi-sidecars";
/// On a CSINode: the drivers whose controller service is available on the node, each with its capabilities, as JSON.
pub const CONTROLLERS: &str = "naru.dev/csi-controllers";

/// The CSIDriver annotation that lists the nodes whose controller service may receive secrets, such as `amber,birch`,
/// or `all`.
pub const TRUSTED_NODES: &str = "naru.dev/csi-trusted-nodes";
/// On a CSIDriver: the timeout for each call, such as `30s`.
pub const TIMEOUT: &str = "naru.dev/csi-timeout";
/// The kubelet's timeout for CSI calls.
const DEFAULT_TIMEOUT: Duration = Duration::from_mins(2);
const TIMEOUTS: (Duration, Duration) = (Duration::from_secs(1), Duration::from_mins(10));

/// The timeout for calls to a CSI driver, given its CSIDriver object.
pub fn timeout(driver: Option<&CSIDriver>) -> Duration {
    let text = driver.and_then(|driver| annotation(&driver.metadata, TIMEOUT));
    let timeout = text.and_then(|text| Duration::try_from(duration::parse_go(text).ok()?).ok());
    timeout.unwrap_or(DEFAULT_TIMEOUT).clamp(TIMEOUTS.0, TIMEOUTS.1)
}

/// The role of a CSI sidecar.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Duty {
    /// Creates and deletes volumes, and reports free space.
    Provisioner,
    Attacher,
    Resizer,
    Snapshotter,
}

impl Duty {
    /// Whether the value of the annotation `naru.dev/csi-sidecars` names this duty.
    pub fn is_in(self, annotation: &str) -> bool {
        let name = match self {
            Self::Provisioner => "provisioner",
            Self::Attacher => "attacher",
            Self::Resizer => "resizer",
            Self::Snapshotter => "snapshotter",
        };
        annotation.split(',').map(str::trim).any(|duty| duty == name || duty == "all")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duties_are_named_one_by_one_or_all_together() {
        assert!(Duty::Resizer.is_in("all") && Duty::Resizer.is_in("attacher, resizer"));
        assert!(
            !Duty::Resizer.is_in("") && !Duty::Resizer.is_in("attacher") && !Duty::Resizer.is_in("resizers")
        );
    }

    #[test]
    fn a_drivers_timeout_is_bounded() {
        let check = |text: &str, seconds: u64| {
            let driver = serde_json::json!({ "metadata": { "annotations": { TIMEOUT: text } }, "spec": {} });
            let driver: CSIDriver = serde_json::from_value(driver).expect("a driver");
            assert_eq!(timeout(Some(&driver)).as_secs(), seconds, "{text}");
        };
        check("30s", 30);
        check("1h", 600);
        check("0", 1);
        check("-1s", 120);
        check("soon", 120);
        assert_eq!(timeout(None), DEFAULT_TIMEOUT);
    }
}
