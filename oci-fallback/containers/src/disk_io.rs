//! The reads and writes of a cgroup's processes, by block device.
//!
//! The files are described in the kernel's `cgroup-v2.rst` and `cgroup-v1/blkio-controller.rst`.

use std::{collections::BTreeSet, fs};

/// The cumulative I/O on one block device.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DiskIo {
    /// Such as `/dev/sda`; `MAJOR:MINOR` if the kernel does not name it.
    pub device: String,
    pub reads: u64,
    pub read_bytes: u64,
    pub writes: u64,
    pub written_bytes: u64,
}

impl DiskIo {
    /// Parses `io.stat`, with lines such as `8:0 rbytes=512 wbytes=0 rios=1 wios=0`.
    pub(crate) fn of_v2(stat: &str) -> Vec<Self> {
        let parse_line = |line: &str| {
            let (number, fields) = line.split_once(' ')?;
            let field = |name| fields.split(' ').find_map(|field| field.strip_prefix(name)?.parse().ok());
            Some(Self {
                reads: field("rios=")?,
                read_bytes: field("rbytes=")?,
                writes: field("wios=")?,
                written_bytes: field("wbytes=")?,
                device: device_path(number),
            })
        };
        stat.lines().filter_map(parse_line).collect()
    }

    /// Parses the files with bytes and with operations, which have lines such as `8:0 Read 512`.
    pub(crate) fn of_v1(bytes: &str, operations: &str) -> Vec<Self> {
        let device_io = |number: &str| {
            let field = |text: &str, kind: &str| -> Option<u64> {
                let start = format!("{number} {kind} ");
                text.lines().find_map(|line| line.strip_prefix(&start)?.parse().ok())
            };
            // Devices that the cgroup has never used are listed, too.
            field(operations, "Total").filter(|total| *total > 0)?;
            Some(Self {
                reads: field(operations, "Read")?,
                read_bytes: field(bytes, "Read")?,
                writes: field(operations, "Write")?,
                written_bytes: field(bytes, "Write")?,
                device: device_path(number),
            })
        };
        let numbers: BTreeSet<_> = operations.lines().filter_map(|line| line.split(' ').next()).collect();
        numbers.into_iter().filter_map(device_io).collect()
    }
}

/// `number` is `MAJOR:MINOR`.
fn device_path(number: &str) -> String {
    let device = fs::read_link(format!("/sys/dev/block/{number}")).unwrap_or_default();
    device.file_name().map_or_else(|| number.to_owned(), |name| format!("/dev/{}", name.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disk_io_is_read_in_both_cgroup_versions() {
        let expected =
            [DiskIo { device: "999:1".into(), reads: 1, read_bytes: 512, writes: 2, written_bytes: 8192 }];
        assert_eq!(
            DiskIo::of_v2("999:0 \n999:1 rbytes=512 wbytes=8192 rios=1 wios=2 dbytes=0 dios=0\n"),
            expected
        );
        let file = |read: u64, write: u64| {
            let unused = "999:10 Read 0\n999:10 Write 0\n999:10 Total 0";
            let total = read + write;
            format!("{unused}\n999:1 Read {read}\n999:1 Write {write}\n999:1 Total {total}\nTotal {total}\n")
        };
        assert_eq!(DiskIo::of_v1(&file(512, 8192), &file(1, 2)), expected);
    }
}
