//! Takes the place of a release's `cli/tests/cluster/server.rs`. It runs the program in `QUORATE_BIN`, whereas the
//! original links the server into the tests.

use std::path::Path;
use std::time::{Duration, Instant};

use quorate_launcher::{Member, Process, programs};

pub(crate) struct Server {
    pub(crate) endpoint: String,
    arguments: Vec<String>,
    process: Process,
}

impl Server {
    pub(crate) async fn start(folder: &Path) -> Self {
        Self::start_with(folder, "unix", &[]).await
    }

    pub(crate) async fn start_with(folder: &Path, scheme: &str, flags: &[String]) -> Self {
        let url = |scheme: &str, name: &str| format!("{scheme}://{}/{name}.sock", folder.display());
        let member = Member::new("default", folder.join("data"), url(scheme, "client"), url("unix", "peer"));
        let arguments = [&member.arguments_alone()[..], &["--bcrypt-cost=4".to_owned()], flags].concat();
        // Some tests list the files in `folder`.
        let (_, log) = tempfile::NamedTempFile::new().unwrap().keep().unwrap();
        let mut server = Self { endpoint: member.client_url, arguments, process: Process::new("default", log) };
        server.resume().await;
        server
    }

    pub(crate) async fn resume(&mut self) {
        let deadline = Instant::now() + Duration::from_secs(60);
        std::fs::write(self.process.log_path(), "").unwrap();
        self.process.start(programs::command(env!("QUORATE_BIN")).args(&self.arguments)).unwrap();
        while !self.process.log().contains("ready to serve client requests") {
            assert!(self.process.is_running() && Instant::now() < deadline, "{}", self.process.log_tail());
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    pub(crate) async fn stop(&mut self) {
        self.process.terminate().unwrap();
    }
}
