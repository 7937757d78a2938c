//! The disk space that a node keeps free.

use std::{fmt, str::FromStr};

use crate::quantity::Quantity;

/// The kubelet's name for the free space on the disk that has the node's data.
const SIGNAL: &str = "nodefs.available";

/// The space that must stay free on a node's disk, written as `nodefs.available<10%` or `nodefs.available<2Gi`.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum DiskThreshold {
    /// A percentage of the disk's size.
    Percent(f64),
    Bytes(u64),
}

impl DiskThreshold {
    /// The threshold in bytes, on a disk of `size` bytes.
    pub fn on(self, size: u64) -> u64 {
        match self {
            Self::Percent(percent) => (size as f64 * percent / 100.0) as u64,
            Self::Bytes(bytes) => bytes,
        }
    }
}

impl Default for DiskThreshold {
    fn default() -> Self {
        Self::Percent(10.0)
    }
}

impl fmt::Display for DiskThreshold {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Percent(percent) => write!(formatter, "{SIGNAL}<{percent}%"),
            Self::Bytes(bytes) => write!(formatter, "{SIGNAL}<{bytes}"),
        }
    }
}

impl FromStr for DiskThreshold {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let amount = text.strip_prefix(SIGNAL).and_then(|rest| rest.strip_prefix('<'));
        let amount = amount.ok_or_else(|| format!("must be {SIGNAL}<AMOUNT, such as {SIGNAL}<10%"))?;
        let threshold = match amount.strip_suffix('%') {
            Some(percent) => {
                percent.parse().ok().filter(|percent| (0.0..=100.0).contains(percent)).map(Self::Percent)
            }
            None => {
                let bytes = amount.parse().ok().map(Quantity::value);
                bytes.and_then(|bytes| u64::try_from(bytes).ok()).map(Self::Bytes)
            }
        };
        threshold.ok_or_else(|| format!("{amount:?} is neither a percentage nor a quantity such as 2Gi"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_threshold_is_written_as_for_the_kubelet() {
        let parse = |text: &str| text.parse::<DiskThreshold>();
        for (text, bytes) in
            [("nodefs.available<10%", 100), ("nodefs.available<2.5%", 25), ("nodefs.available<1Gi", 1 << 30)]
        {
            let threshold = parse(text).unwrap();
            assert_eq!(threshold.on(1000), bytes, "{text}");
            assert_eq!(parse(&threshold.to_string()), Ok(threshold));
        }
        for wrong in
            ["10%", "memory.available<1Gi", "nodefs.available<", "nodefs.available<-1%", "nodefs.available<x"]
        {
            assert!(parse(wrong).is_err(), "{wrong}");
        }
    }
}
