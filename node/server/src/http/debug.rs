//! The `/debug` pages: variables, profiles and traces. (etcd: `--enable-pprof`)

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::http::{StatusCode, Uri, header};
use axum::response::{IntoResponse as _, Response};
use axum::routing::any;
use quorate_core::raft::Role;
use quorate_system::memory::Meter;
use quorate_system::secrets::{HIDDEN, redact};
use serde_json::{Value, json};

use super::{profile, query, render};
use crate::grpc::Server;
use crate::listener::PLAIN;
use crate::listener::fallback::{get, plain_text};

/// Selects the optional debug pages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct DebugPages {
    /// Whether `/debug/pprof` is served. (etcd: `--enable-pprof`, or log level debug)
    pub has_profiles: bool,
    /// Whether `/debug/requests` and `/debug/events` are served. (etcd: log level debug)
    pub has_traces: bool,
}

pub(super) fn routes(server: &Arc<Server>, pages: DebugPages) -> Router {
    let server = Arc::clone(server);
    let mut router = Router::new().route("/debug/vars", get(move || render(move || variables(&server))));
    if pages.has_profiles {
        router = router.merge(profiles());
    }
    if pages.has_traces {
        let none = async || plain_text(StatusCode::OK, "Requests are not traced: see the log at level debug.\n");
        router = router.route("/debug/requests", any(none)).route("/debug/events", any(none));
    }
    router
}

/// Returns the `/debug/pprof` routes.
pub(crate) fn profiles() -> Router {
    Router::new()
        .route("/debug/pprof/", any(async || ([(header::CONTENT_TYPE, "text/html; charset=utf-8")], INDEX)))
        .route("/debug/pprof/profile", any(cpu_profile))
        .route("/debug/pprof/heap", any(|| render(|| binary(profile::memory()))))
        .route("/debug/pprof/cmdline", any(async || ([(header::CONTENT_TYPE, PLAIN)], command_line().join("\0"))))
}

const INDEX: &str = "<html><head><title>/debug/pprof/</title></head><body>
<p>Profiles for <code>go tool pprof URL</code>:</p>
<ul>
<li><a href=\"profile?seconds=30\">profile</a>: CPU profile, sampled for <code>seconds</code></li>
<li><a href=\"heap\">heap</a>: memory in use, by mapping</li>
<li><a href=\"cmdline\">cmdline</a>: the command line</li>
</ul>
</body></html>
";

fn binary(body: Vec<u8>) -> Response {
    ([(header::CONTENT_TYPE, "application/octet-stream")], body).into_response()
}

async fn cpu_profile(uri: Uri) -> Response {
    const SECONDS: u64 = 30;
    let asked = query(&uri).find(|(name, _)| *name == "seconds").and_then(|(_, value)| value.parse().ok());
    let seconds = asked.filter(|seconds| *seconds > 0).unwrap_or(SECONDS);
    match profile::cpu(Duration::from_secs(seconds)).await {
        Ok(profile) => binary(profile),
        Err(error) => plain_text(StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n")),
    }
}

/// Returns the process's arguments without their secrets, because the debug pages need no login.
fn command_line() -> Vec<String> {
    without_secrets(std::env::args_os().map(|arg| arg.to_string_lossy().into_owned()))
}

fn without_secrets(args: impl Iterator<Item = String>) -> Vec<String> {
    /// The flags whose values can be credentials.
    const SECRET: [&str; 5] =
        ["discovery", "discovery-password", "discovery-proxy", "discovery-token", "discovery-user"];
    let is_secret = |flag: &str| flag.starts_with('-') && SECRET.contains(&flag.trim_start_matches('-'));
    let mut follows_secret_flag = false;
    let shown = |arg: String| match (std::mem::replace(&mut follows_secret_flag, is_secret(&arg)), arg.split_once('='))
    {
        (true, _) => HIDDEN.to_owned(),
        (false, Some((flag, _))) if is_secret(flag) => format!("{flag}={HIDDEN}"),
        (false, _) => redact(&arg),
    };
    args.map(shown).collect()
}

/// Serves `/debug/vars` like Go's expvar in etcd, omitting the memory statistics that have no equivalent here.
fn variables(server: &Server) -> Response {
    let status = server.member.status();
    let applied = server.snapshot().state().status.applied;
    let raft = &status.raft;
    let state = match raft.role {
        Role::Leader => "StateLeader",
        Role::Follower => "StateFollower",
        _ => "StateCandidate",
    };
    let variables: [(&str, Value); 4] = [
        ("cmdline", command_line().into()),
        ("file_descriptor_limit", rustix::process::getrlimit(rustix::process::Resource::Nofile).current.into()),
        ("memstats", memory()),
        (
            "raft.status",
            json!({
                "id": format!("{:x}", server.settings.responder.member.0),
                "term": raft.term.0,
                "commit": raft.commit.max(applied).0,
                "lead": format!("{:x}", raft.leader.map_or(0, |leader| leader.0)),
                "raftState": state,
                "applied": applied.0,
            }),
        ),
    ];
    let lines: Vec<String> = variables.iter().map(|(name, value)| format!("\"{name}\": {value}")).collect();
    let content_type = [(header::CONTENT_TYPE, "application/json; charset=utf-8")];
    (content_type, format!("{{\n{}\n}}\n", lines.join(",\n"))).into_response()
}

/// Returns the process's memory usage under Go's field names.
fn memory() -> Value {
    let meter = Meter::default();
    let bytes = |field| meter.bytes(field).unwrap_or(0);
    let (allocated, resident) = (bytes("RssAnon"), bytes("VmRSS"));
    json!({ "Alloc": allocated, "HeapAlloc": allocated, "HeapInuse": allocated, "HeapSys": bytes("VmData"), "Sys": resident })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_shows_no_credentials() {
        let args = "quorate -discovery-user=a:b --discovery-password c=d --name m --config=http://a:b@host";
        assert_eq!(
            without_secrets(args.split(' ').map(str::to_owned)).join(" "),
            "quorate -discovery-user=<redacted> --discovery-password <redacted> --name m --config=http://<redacted>@host"
        );
    }
}
