//! A disk whose syncs hang on request.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::process::Node;

/// A library that blocks `fdatasync` while the file `STALL` exists, for at most a minute. It creates the file `STALLED`
/// when it does.
const STALLING_SYNC: &str = r"
#define _GNU_SOURCE
#include <fcntl.h>
#include <sys/syscall.h>
#include <unistd.h>
int fdatasync(int file) {
    for (int waits = 0; waits < 6000 && access(STALL, F_OK) == 0; waits++) {
        if (waits == 0) close(creat(STALLED, 0600));
        usleep(10000);
    }
    return syscall(SYS_fdatasync, file);
}
";

/// Controls the syncs of the members that it is attached to.
pub(crate) struct HungDisk {
    library: PathBuf,
    stall: PathBuf,
    stalled: PathBuf,
}

impl HungDisk {
    /// Returns a healthy disk. Its files are in `folder`, and begin with `name`.
    pub(crate) fn new(folder: &Path, name: &str) -> Self {
        let [library, stall, stalled] = ["stall.so", "stall", "stalled"].map(|it| folder.join(format!("{name}-{it}")));
        let source = library.with_extension("c");
        fs::write(&source, STALLING_SYNC).unwrap();
        let files = [format!("-DSTALL={stall:?}"), format!("-DSTALLED={stalled:?}")];
        let compiled =
            Command::new("cc").args(["-shared", "-fPIC", "-o"]).args([&library, &source]).args(files).status();
        assert!(compiled.expect("the build needs a C compiler too").success());
        Self { library, stall, stalled }
    }

    /// Attaches a disk of its own to each member.
    pub(crate) fn for_each(folder: &Path, nodes: &mut [Node]) -> Vec<Self> {
        let disks: Vec<_> = (0..nodes.len()).map(|at| Self::new(folder, &at.to_string())).collect();
        disks.iter().zip(nodes).for_each(|(disk, node)| disk.attach(node));
        disks
    }

    /// Takes effect at the member's next start.
    pub(crate) fn attach(&self, node: &mut Node) {
        node.preload(&self.library);
    }

    pub(crate) fn hang(&self) {
        fs::write(&self.stall, "").unwrap();
    }

    pub(crate) fn recover(&self) {
        fs::remove_file(&self.stall).unwrap();
    }

    pub(crate) fn has_blocked_a_sync(&self) -> bool {
        self.stalled.exists()
    }
}
