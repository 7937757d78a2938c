//! The layout of a test cluster's directory.

use std::{fs, path::PathBuf};

pub(crate) struct ClusterFiles {
    pub dir: PathBuf,
}

impl ClusterFiles {
    pub fn data_dir(&self) -> PathBuf {
        self.dir.join("data")
    }

    pub fn kubeconfig(&self) -> PathBuf {
        self.data_dir().join("kubeconfig")
    }

    pub fn kubelet_dir(&self) -> PathBuf {
        self.data_dir().join("kubelet")
    }

    pub fn pod_log_dir(&self) -> PathBuf {
        self.dir.join("var-log")
    }

    pub fn panics(&self) -> PathBuf {
        self.dir.join("panics")
    }

    pub fn stdout(&self) -> PathBuf {
        self.dir.join("out")
    }

    pub fn stderr(&self) -> PathBuf {
        self.dir.join("log")
    }

    pub fn node_dirs(&self) -> impl Iterator<Item = PathBuf> {
        fs::read_dir(self.data_dir().join("nodes")).into_iter().flatten().flatten().map(|node| node.path())
    }

    pub fn log(&self) -> String {
        fs::read_to_string(self.stderr()).unwrap_or_default()
    }

    pub fn is_ready(&self) -> bool {
        fs::read_to_string(self.stdout())
            .is_ok_and(|text| text.lines().any(|line| line.starts_with("naru is ready")))
    }
}
