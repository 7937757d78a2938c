//! The memory and disk space that a node keeps free.
//!
//! Specification: <https://kubernetes.io/docs/concepts/scheduling-eviction/node-pressure-eviction/#eviction-thresholds>

use std::{fmt, str::FromStr};

use crate::quantity::Quantity;

/// The kubelet's names for the node's free memory, and for the free space on the disk that has its data.
const MEMORY: &str = "memory.available";
const DISK: &str = "nodefs.available";

/// The kubelet's hard eviction thresholds, written as `memory.available<100Mi,nodefs.available<10%`. These are also
/// the defaults. Unlike with the kubelet, a signal that is left out keeps its default.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct EvictionThresholds {
    pub memory: Threshold,
    pub disk: Threshold,
}

/// The amount of a resource that must stay free, written as `10%` or `2Gi`.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Threshold {
    /// A percentage of the capacity.
    Percent(f64),
    Bytes(u64),
}

/// The part of a text that is no threshold.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ParseThresholdError {
    #[error("{0:?} is neither {MEMORY}<AMOUNT nor {DISK}<AMOUNT")]
    Entry(String),
    #[error("{0:?} is neither a percentage nor a quantity such as 2Gi")]
    Amount(String),
}

impl Default for EvictionThresholds {
    fn default() -> Self {
        Self { memory: Threshold::Bytes(100 << 20), disk: Threshold::Percent(10.0) }
    }
}

impl fmt::Display for EvictionThresholds {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{MEMORY}<{},{DISK}<{}", self.memory, self.disk)
    }
}

impl FromStr for EvictionThresholds {
    type Err = ParseThresholdError;

    fn from_str(text: &str) -> Result<Self, ParseThresholdError> {
        let mut thresholds = Self::default();
        for entry in text.split(',') {
            match entry.trim().split_once('<') {
                Some((MEMORY, amount)) => thresholds.memory = amount.parse()?,
                Some((DISK, amount)) => thresholds.disk = amount.parse()?,
                _ => return Err(ParseThresholdError::Entry(entry.to_owned())),
            }
        }
        Ok(thresholds)
    }
}

impl Threshold {
    /// The threshold in bytes, for a capacity of `size` bytes.
    pub fn on(self, size: u64) -> u64 {
        match self {
            Self::Percent(percent) => (size as f64 * percent / 100.0) as u64,
            Self::Bytes(bytes) => bytes,
        }
    }
}

impl fmt::Display for Threshold {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Percent(percent) => write!(formatter, "{percent}%"),
            Self::Bytes(bytes) => write!(formatter, "{bytes}"),
        }
    }
}

impl FromStr for Threshold {
    type Err = ParseThresholdError;

    fn from_str(amount: &str) -> Result<Self, ParseThresholdError> {
        let threshold = match amount.strip_suffix('%') {
            Some(percent) => {
                percent.parse().ok().filter(|percent| (0.0..=100.0).contains(percent)).map(Self::Percent)
            }
            None => {
                let bytes = amount.parse().ok().map(Quantity::value);
                bytes.and_then(|bytes| u64::try_from(bytes).ok()).map(Self::Bytes)
            }
        };
        threshold.ok_or_else(|| ParseThresholdError::Amount(amount.to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn thresholds_are_written_as_for_the_kubelet() {
        let parse = |text: &str| text.parse::<EvictionThresholds>();
        for (text, memory, disk) in [
            ("nodefs.available<2.5%", 100 << 20, 25),
            ("memory.available<5%", 50, 100),
            ("nodefs.available<1Gi, memory.available<0", 0, 1 << 30),
        ] {
            let thresholds = parse(text).unwrap();
            assert_eq!((thresholds.memory.on(1000), thresholds.disk.on(1000)), (memory, disk), "{text}");
            assert_eq!(parse(&thresholds.to_string()), Ok(thresholds));
        }
        for wrong in
            ["10%", "pid.available<1", "nodefs.available<", "nodefs.available<-1%", "memory.available<x"]
        {
            assert!(parse(wrong).is_err(), "{wrong}");
        }
    }
}
