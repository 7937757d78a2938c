//! How a volume may be used, from Kubernetes' names for it.

use crate::v1::{
    VolumeCapability,
    volume_capability::{AccessMode, AccessType, BlockVolume, MountVolume, access_mode::Mode},
};

/// The CSI capability of a file system volume with the options `mount`, or of a block volume (`None`). `access_mode` is
/// a Kubernetes access mode such as `ReadWriteOnce`. Drivers without the capability `SINGLE_NODE_MULTI_WRITER` support
/// fewer modes.
pub fn capability(
    access_mode: &str,
    mount: Option<MountVolume>,
    has_single_node_modes: bool,
) -> VolumeCapability {
    let access_type = mount.map_or(AccessType::Block(BlockVolume {}), AccessType::Mount);
    let mode = match access_mode {
        "ReadOnlyMany" => Mode::MultiNodeReaderOnly,
        "ReadWriteMany" => Mode::MultiNodeMultiWriter,
        "ReadWriteOncePod" if has_single_node_modes => Mode::SingleNodeSingleWriter,
        _ if has_single_node_modes => Mode::SingleNodeMultiWriter,
        _ => Mode::SingleNodeWriter,
    };
    VolumeCapability { access_type: Some(access_type), access_mode: Some(AccessMode { mode: mode.into() }) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn access_modes_are_passed_as_far_as_the_driver_knows_them() {
        for (mode, plain, precise) in [
            ("ReadWriteOnce", Mode::SingleNodeWriter, Mode::SingleNodeMultiWriter),
            ("ReadWriteOncePod", Mode::SingleNodeWriter, Mode::SingleNodeSingleWriter),
            ("ReadOnlyMany", Mode::MultiNodeReaderOnly, Mode::MultiNodeReaderOnly),
            ("ReadWriteMany", Mode::MultiNodeMultiWriter, Mode::MultiNodeMultiWriter),
        ] {
            let modes = [false, true].map(|knows| capability(mode, None, knows).access_mode.unwrap().mode());
            assert_eq!(modes, [plain, precise], "{mode}");
        }
    }
}
