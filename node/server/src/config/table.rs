//! The table of the server's flags: every flag of etcd 3.4 to 3.7, with its type, default and description.
//!
//! The row of a flag that takes effect also states which of two values protects data or access better, if either does.
//! For `quoratectl config show` and `doctor`, it states whether members may differ, and whether a value is secret or unsafe.
//!
//! The parser, `quorate --help` and `docs/reference/server-flags.md` are all derived from this table.
//!
//! `docs/internals/contributing.md` explains how to add a flag.
//!
//! In descriptions, put values and paths in backticks, but not flags.

use super::definition::Compared::{Contents, Presence, TokenKey};
use super::definition::Kind::{Bool, Days, Duration, Gates, Int, OneOf, Text, Uint, Uint32, Urls};
use super::definition::Stronger::{
    Encrypted, FewerAllowed, FewerExceptions, FewerSuites, Higher, Longer, MoreRecipients, Neither, Occupied, Off, On,
    Same, Set, Several, Shorter, ShorterTokens, Value,
};
use super::definition::{
    Flag, Group, Successor, group, ignored, obsolete, removed, renamed, replaced, served, unneeded,
};
use super::risks;

/// Returns the flag with this name, which has no leading dashes.
pub(crate) fn find(name: &str) -> Option<&'static Flag> {
    GROUPS.iter().flat_map(|group| group.flags).find(|flag| flag.name == name)
}

/// The flags that name the members of a new cluster.
const BOOTSTRAP: &[&str] = &["initial-cluster", "discovery-srv", "discovery-endpoints"];
/// The flag without which no other machine reaches the peer port.
const PEERS: &[&str] = &["listen-peer-urls"];
/// The flags that give a port its certificate.
const TLS: &[&str] = &["cert-file", "auto-tls", "peer-cert-file", "peer-auto-tls"];

/// All flags by topic, in the order of the help text.
#[rustfmt::skip]
pub const GROUPS: &[Group] = &[
    group("Member", "", &[
        served("name", Text, "default", Neither,
            "The name of this member. In a new cluster, it must match this member's entry in --initial-cluster.").own(),
        served("data-dir", Text, "", Occupied,
            "The directory that holds this member's data. The default is `NAME.etcd` in the working directory, \
             where NAME is the value of --name.")
            .while_empty().own(),
        served("wal-dir", Text, "", Neither,
            "A separate directory for the write-ahead log, for example on a dedicated disk. By default, the log is \
             in the data directory.").own(),
        served("config-file", Text, "", Neither,
            "A YAML or JSON file that contains the configuration. If this flag is set, all other flags and \
             environment variables are ignored. The server does not start if one of those asks for more protection \
             than the file gives."),
        served("check-config", Bool, "false", Neither,
            "Check the other flags, and the files and certificates that they name, and exit. The check opens no port \
             and writes nothing, so it is safe beside a running member."),
        served("version", Bool, "false", Neither,
            "Print the version and exit."),
    ]),
    group("Addresses",
        "Each flag takes a comma-separated list of URLs with the scheme `http`, `https`, `unix` or `unixs`.", &[
        served("listen-client-urls", Urls, "http://localhost:2379", Encrypted,
            "The URLs on which to listen for clients. If you set this flag, you must also set \
             --advertise-client-urls, except in a configuration file. With --cert-file or --auto-tls, both defaults \
             use `https`.").own(),
        served("advertise-client-urls", Urls, "http://localhost:2379", Neither,
            "The client URLs that this member publishes in the member list. If you keep the default and listen on \
             0.0.0.0, the machine's own address is published.").own(),
        served("listen-peer-urls", Urls, "http://localhost:2380", Encrypted,
            "The URLs on which to listen for other members.").own(),
        served("initial-advertise-peer-urls", Urls, "http://localhost:2380", Neither,
            "The URLs that other members use to connect to this member. If you keep the default and listen on \
             0.0.0.0, the machine's own address is used.").own(),
        served("listen-client-http-urls", Urls, "", Encrypted,
            "Separate URLs for HTTP requests, such as the JSON gateway and health checks. If this flag is set, the \
             client URLs serve only gRPC.").own(),
        served("listen-metrics-urls", Urls, "", Neither,
            "Additional URLs that serve metrics and health checks.").own(),
    ]),
    group("Cluster membership", "See docs/operations/cluster.md for how to start a cluster and add members.", &[
        served("initial-cluster", Text, "default=http://localhost:2380", Several,
            "The members of the cluster at its first start, as `name=URL,name=URL`. If this flag is not set, the \
             cluster consists of this member with its advertised peer URLs. To join a running cluster, one of its members \
             is enough.")
            .or(BOOTSTRAP).while_empty().own(),
        served("initial-cluster-state", OneOf(&["new", "existing"]), "new", Value("existing"),
            "Use `new` to bootstrap a cluster, or `existing` to join a running cluster.")
            .while_empty().own(),
        served("initial-cluster-token", Text, "etcd-cluster", Neither,
            "A string that makes the IDs of a new cluster and its members unique, even if another cluster uses the \
             same URLs."),
        served("initial-cluster-majority", Bool, "false", Off,
            "Bootstrap the cluster once a majority of its members has started, instead of waiting for all of them. \
             Until all members have joined, the loss of one disk can lose all data.")
            .while_empty().risky(risks::MAJORITY),
        served("await-restore", Bool, "false", On,
            "If the cluster is new, serve no data and report that the member is not ready until `quoratectl restore` \
             has run. The flag has no effect on a cluster that has data.")
            .while_empty(),
        served("strict-reconfig-check", Bool, "true", On,
            "Reject membership changes that could cause a loss of quorum.").shared().risky(risks::LOOSE_RECONFIG),
        served("max-learners", Int, "1", Neither,
            "The maximum number of learners in the cluster.").shared(),
    ]),
    group("Migration from etcd", "See docs/guides/migration.md for the steps. etcd does not have these flags.", &[
        served("forbid-unplanned-switch", Bool, "false", On,
            "While the cluster migrates from etcd, wait for etcd instead of electing a Quorate leader, unless the last \
             etcd hands over its leadership or all voters run Quorate. Also exit instead of waiting if the running \
             etcd cluster cannot be joined."),
        served("learner-serves-all", Bool, "false", Neither,
            "Serve all calls while this member is a learner, so that some clients can try it. Otherwise a learner \
             serves only serializable reads, status requests and snapshots."),
    ]),
    group("Raft", "", &[
        served("heartbeat-interval", Uint, "100", Neither,
            "The time between the leader's heartbeats, in milliseconds.").shared(),
        served("election-timeout", Uint, "1000", Neither,
            "How long a follower waits without hearing from the leader before it starts an election, in \
             milliseconds. It must be at least 5 heartbeat intervals, and at most 50000.").shared(),
        served("leader-priority", Uint, "0", Neither,
            "The healthy voter with the highest priority becomes the leader, and gets that role back after a failure. \
             Give a higher priority to the members near your clients."),
        served("snapshot-count", Uint, "100000", Neither,
            "The number of applied entries after which the member flushes its state to disk. It flushes earlier if \
             the entries are large."),
        served("snapshot-catchup-entries", Uint, "5000", Neither,
            "The number of old entries kept in the log, so that a slow follower can catch up without a snapshot."),
    ]),
    group("Storage", "", &[
        served("quota-backend-bytes", Int, "0", Neither,
            "The size limit of the stored keys and their history, in bytes. 0 means 2 GiB, and a negative value \
             disables the limit.").shared(),
        served("auto-compaction-mode", Text, "periodic", Neither,
            "How to interpret --auto-compaction-retention: `periodic` for a time, or `revision` for a number of \
             revisions.").shared(),
        served("auto-compaction-retention", Text, "0", Neither,
            "How much history automatic compaction keeps: a number of hours or a duration such as `30m` in periodic \
             mode, or a number of revisions. With 0, the oldest history is discarded only when the quota, the disk or the \
             memory runs short.").shared(),
        served("corrupt-check-time", Duration, "0s", Neither,
            "How often the member verifies the checksums of its data on disk. 0 means every 24 hours."),
        served("bootstrap-defrag-threshold-megabytes", Uint, "0", Neither,
            "Defragment at startup if that would free at least this many MiB. 0 disables this."),
        served("memory-mlock", Bool, "false", Neither,
            "Lock the server's memory, so that it is not swapped out."),
    ]),
    group("Client requests and connections", "See docs/reference/limits.md for all limits.", &[
        served("max-request-bytes", Uint, "1572864", Neither,
            "The maximum size of a client request, in bytes. A value above 256 MiB is lowered to 256 MiB.").shared(),
        served("max-txn-ops", Uint, "128", Neither,
            "The maximum number of operations in each list of a transaction: compare, success and failure.").shared(),
        served("memory-budget-bytes", Uint, "0", Neither,
            "The memory for replies and watch events that are being built or have not been read, in bytes. Calls wait \
             for their share. 0 means a quarter of the cgroup's limit or of the machine's memory. The minimum is \
             1 MiB. etcd does not have this flag."),
        served("memory-limit-bytes", Uint, "0", Neither,
            "The memory from which the limits for connections, streams, watchers, leases and the index follow, in \
             bytes. 0 means the cgroup's limit or the machine's memory. The minimum is 32 MiB. etcd does not have \
             this flag."),
        served("max-concurrent-streams", Uint32, "4294967295", Neither,
            "The maximum number of concurrent calls on one client connection. 0 means no limit.").shared(),
        served("watch-progress-notify-interval", Duration, "0s", Neither,
            "How often an idle watcher receives a progress notification, if it has requested them. 0 means 10 \
             minutes, and the minimum is 100ms.").shared(),
        served("grpc-keepalive-min-time", Duration, "5s", Neither,
            "The minimum time between a client's pings. A client that keeps pinging more often is disconnected.")
            .shared(),
        served("grpc-keepalive-interval", Duration, "2h0m0s", Neither,
            "How long a client connection can be idle before the server pings the client. 0 disables these pings.")
            .shared(),
        served("grpc-keepalive-timeout", Duration, "20s", Neither,
            "How long the server waits for the reply to a ping before it closes the connection. 0 disables the \
             pings.").shared(),
        served("socket-reuse-port", Bool, "false", Neither,
            "Set `SO_REUSEPORT`, so that other processes can listen on the same ports."),
    ]),
    group("HTTP", "", &[
        served("enable-grpc-gateway", Bool, "true", Off,
            "Serve the API as JSON under `/v3`.").shared(),
        served("enable-v2", Bool, "false", Off,
            "Serve etcd's v2 API under `/v2`. See docs/guides/v2.md.").shared(),
        served("enable-console", Bool, "false", Off,
            "Serve the web console under `/console/`."),
        served("cors", Text, "", FewerExceptions,
            "Comma-separated origins of the web pages that can call the server (CORS), in addition to the members' \
             client URLs. `*` allows every web site to read and change the data.").shared().risky(risks::ANY_ORIGIN),
        served("host-whitelist", Text, "*", FewerAllowed,
            "Comma-separated host names that an HTTP request without TLS can use to address this server, as a \
             protection against DNS rebinding. With `*`, a browser must use an IP address, `localhost` or the name \
             in a member's client URL, and other clients can use any name.").shared(),
    ]),
    group("Client TLS", "See docs/operations/security.md for examples.", &[
        served("cert-file", Text, "", Set,
            "The PEM file with the certificate that the server presents to clients.").shared().by(Presence),
        served("key-file", Text, "", Set,
            "The PEM file with the private key for --cert-file.").own(),
        served("client-cert-auth", Bool, "false", On,
            "Require a valid certificate from every client. If authentication is enabled, the certificate's common \
             name identifies the user. Requires --trusted-ca-file.")
            .or(&["trusted-ca-file"]).shared(),
        served("trusted-ca-file", Text, "", Same,
            "The PEM file with the certificate authorities (CAs) that sign client certificates. Setting it makes \
             client certificates mandatory.").shared().by(Contents),
        served("client-crl-file", Text, "", Same,
            "The file with the certificate revocation list (CRL) for client certificates.").shared().by(Contents),
        served("client-cert-allowed-cn", Text, "", FewerAllowed,
            "Comma-separated common names. A client's certificate must have one of them.").shared(),
        served("client-cert-allowed-hostname", Text, "", FewerAllowed,
            "Comma-separated host names and IP addresses. A client's certificate must be valid for one of them.")
            .shared(),
        served("auto-tls", Bool, "false", On,
            "Generate a self-signed certificate for the client URLs, unless --cert-file is set.")
            .or(&["cert-file"]).shared(),
    ]),
    group("Peer TLS", "", &[
        served("peer-cert-file", Text, "", Set,
            "The PEM file with the certificate that this member presents to other members.")
            .beside(PEERS).by(Presence),
        served("peer-key-file", Text, "", Set,
            "The PEM file with the private key for --peer-cert-file.")
            .beside(PEERS).own(),
        served("peer-client-cert-auth", Bool, "false", On,
            "Require a valid certificate from every member that connects. Requires --peer-trusted-ca-file.")
            .or(&["peer-trusted-ca-file"]).beside(PEERS),
        served("peer-trusted-ca-file", Text, "", Same,
            "The PEM file with the CAs that sign the members' certificates. Setting it makes certificates mandatory \
             on the peer URLs.")
            .beside(PEERS).by(Contents),
        served("peer-client-cert-file", Text, "", Neither,
            "The PEM file with a separate certificate for outgoing connections to other members. The default is \
             --peer-cert-file.").own(),
        served("peer-client-key-file", Text, "", Neither,
            "The PEM file with the private key for --peer-client-cert-file.").own(),
        served("peer-crl-file", Text, "", Same,
            "The file with the CRL for the members' certificates.")
            .beside(PEERS).by(Contents),
        served("peer-cert-allowed-cn", Text, "", FewerAllowed,
            "Comma-separated common names. The certificates of other members must have one of them.")
            .beside(PEERS),
        served("peer-cert-allowed-hostname", Text, "", FewerAllowed,
            "Comma-separated host names and IP addresses. The certificates of other members must be valid for one \
             of them.")
            .beside(PEERS),
        served("peer-skip-client-san-verification", Bool, "false", Off,
            "Do not check that a connecting member's certificate matches the address that it connects from.")
            .beside(PEERS),
        served("peer-auto-tls", Bool, "false", On,
            "Generate a self-signed certificate for the peer URLs, unless --peer-cert-file is set. Connections are \
             encrypted, but members are not authenticated.")
            .or(&["peer-cert-file"]).beside(PEERS),
    ]),
    group("TLS for both clients and peers", "", &[
        served("tls-min-version", Text, "TLS1.2", Value("TLS1.3"),
            "The oldest allowed TLS version: `TLS1.2` or `TLS1.3`.")
            .beside(TLS).shared(),
        served("tls-max-version", Text, "", Neither,
            "The newest allowed TLS version: `TLS1.2` or `TLS1.3`. The default is TLS 1.3.").shared(),
        served("cipher-suites", Text, "", FewerSuites,
            "Comma-separated cipher suites, by their Go names. By default, all supported suites are allowed. A list \
             without a suite of TLS 1.3 restricts only TLS 1.2.")
            .beside(TLS).shared(),
        served("allow-plaintext-urls", Bool, "false", Off,
            "Start although `http` URLs bypass the TLS flags, for example while a cluster moves to TLS. Anybody who \
             reaches those URLs needs no certificate. etcd does not have this flag.").risky(risks::PLAINTEXT),
        served("self-signed-cert-validity", Uint, "1", Neither,
            "How many years a certificate from --auto-tls or --peer-auto-tls is valid."),
    ]),
    group("Authentication", "", &[
        served("auth-token", Text, "simple", ShorterTokens,
            "The type of token that users receive when they log in: `simple`, or a JWT such as \
             `jwt,sign-method=RS256,priv-key=FILE,pub-key=FILE,ttl=5m`. An empty value disables tokens.")
            .shared().by(TokenKey),
        served("auth-token-ttl", Uint, "300", ShorterTokens,
            "The number of seconds after which an unused simple token expires.").shared(),
        served("bcrypt-cost", Uint, "10", Higher,
            "The bcrypt cost for hashing passwords, from 4 to 31. A lower value is replaced by the default, with \
             a warning."),
    ]),
    group("Discovery",
        "Instead of --initial-cluster, the members of a new cluster can find each other through DNS, or through \
         another cluster that acts as a discovery service.", &[
        served("discovery-srv", Text, "", Set,
            "The DNS domain whose SRV records list the members.")
            .or(BOOTSTRAP).while_empty().own(),
        served("discovery-srv-name", Text, "", Neither,
            "A suffix for the service name in the SRV query, to distinguish several clusters in one domain.").own(),
        served("discovery-endpoints", Text, "", Set,
            "Comma-separated endpoints of the discovery service. Requires --discovery-token.")
            .or(BOOTSTRAP).while_empty().own(),
        served("discovery-token", Text, "", Neither,
            "The token under which the members register with the discovery service.").own().secret(),
        served("discovery-user", Text, "", Neither,
            "The user for the discovery service, as `name` or `name:password`.").own().secret(),
        served("discovery-password", Text, "", Neither,
            "The password for --discovery-user.").own().secret(),
        served("discovery-cacert", Text, "", Same,
            "The PEM file with the CAs that sign the discovery service's certificate.")
            .beside(&["discovery-endpoints"]).own(),
        served("discovery-cert", Text, "", Set,
            "The PEM file with the client certificate for the discovery service.")
            .beside(&["discovery-endpoints"]).own(),
        served("discovery-key", Text, "", Set,
            "The PEM file with the private key for --discovery-cert.")
            .beside(&["discovery-endpoints"]).own(),
        served("discovery-insecure-transport", Bool, "true", Off,
            "Connect without TLS to discovery endpoints that have no scheme, unless a CA, certificate or key file \
             is set.")
            .or(&["discovery-cacert", "discovery-cert"]).beside(&["discovery-endpoints"]),
        served("discovery-insecure-skip-tls-verify", Bool, "false", Off,
            "Do not verify the discovery service's certificate. Use this only for testing.")
            .beside(&["discovery-endpoints"]).risky(risks::ANY_REGISTRY),
        served("discovery-dial-timeout", Duration, "2s", Neither,
            "The timeout for connecting to the discovery service."),
        served("discovery-request-timeout", Duration, "5s", Neither,
            "The timeout for a request to the discovery service."),
        served("discovery-keepalive-time", Duration, "2s", Neither,
            "The time between pings to the discovery service."),
        served("discovery-keepalive-timeout", Duration, "6s", Neither,
            "How long to wait for the discovery service to reply to a ping."),
    ]),
    group("Archive",
        "Give all members the same values. These durations also accept days, as in `30d`. See \
         docs/operations/archive.md.", &[
        served("archive", Text, "", Same,
            "Continuously copy the cluster's changes to a directory that all members share, or to \
             `s3://BUCKET/PREFIX?endpoint=URL&region=NAME`. Without these parameters, `AWS_ENDPOINT_URL` and \
             `AWS_REGION` apply, or else Amazon S3 and `us-east-1`."),
        served("archive-interval", Days, "4s", Shorter,
            "The time between two uploads of changes, at least `100ms`. A longer interval saves requests, but more \
             writes are lost if every member is lost.")
            .beside(&["archive"]),
        served("archive-retention", Days, "7d", Longer,
            "How long each state stays restorable. With 0, nothing is deleted or merged. Without this flag, a \
             cluster that has a longer retention keeps it.")
            .beside(&["archive"]),
        served("archive-base-interval", Days, "24h", Neither,
            "The time between two full copies of the store. A shorter interval makes restores faster and the archive \
             larger."),
        served("archive-recipients", Text, "", MoreRecipients,
            "Encrypt the archive for these comma-separated public keys from `age-keygen`. A restore needs one of the \
             private keys."),
        served("archive-credentials-file", Text, "", Neither,
            "A file with the keys for S3, in the format of `~/.aws/credentials`. Changes apply without a restart. By \
             default, the keys come from `AWS_ACCESS_KEY_ID`, `AWS_SECRET_ACCESS_KEY` and `AWS_SESSION_TOKEN`.").own(),
        served("archive-instance-role", Bool, "false", Neither,
            "Request temporary keys for the role of the EKS pod, ECS task or EC2 instance."),
        served("archive-ca-file", Text, "", Same,
            "A PEM file with the certificate authorities of the S3 server. By default, those in `AWS_CA_BUNDLE` are \
             trusted, and also the system's.")
            .beside(&["archive"]).own(),
    ]),
    group("Logging", "", &[
        served("log-level", Text, "info", Neither,
            "The lowest level that is logged: `debug`, `info`, `warn` or `error`."),
        served("log-format", Text, "json", Neither,
            "The format of log lines: `json` or `console`. If this flag is not set and the log goes only to a terminal \
             on stderr, the lines are formatted for people."),
        served("log-outputs", Text, "default", Neither,
            "Comma-separated destinations of the log: `stderr`, `stdout` and file paths. The values `default` \
             (stderr) and `systemd/journal` cannot be combined with others.").own(),
        served("enable-log-rotation", Bool, "false", Neither,
            "Rotate the log file when it reaches its maximum size. Requires exactly one file in --log-outputs."),
        served("log-rotation-config-json", Text,
            "{\"maxsize\": 100, \"maxage\": 0, \"maxbackups\": 0, \"localtime\": false, \"compress\": false}", Neither,
            "Rotation settings: `maxsize` is the file size in MiB, `maxage` and `maxbackups` limit the age in days \
             and the number of old files (0 keeps all), `localtime` uses local time in their names, and `compress` \
             compresses them."),
        served("audit-log", Text, "", Same,
            "Append one JSON line to this file for each write, administrative call, login and denial. See \
             docs/operations/audit.md.").by(Presence),
        served("audit-log-rotation-config-json", Text, "{\"maxsize\": 100, \"maxbackups\": 10}", Same,
            "Rotation settings of --audit-log, with the fields of --log-rotation-config-json.")
            .beside(&["audit-log"]),
        served("warning-apply-duration", Duration, "100ms", Neither,
            "Log a warning if a read, or applying a batch of writes, takes longer than this."),
        served("warning-unary-request-duration", Duration, "300ms", Neither,
            "Log a warning if a unary call takes longer than this."),
        served("logger", Text, "zap", Neither,
            "The only logger is `zap`. The old value `capnslog` is ignored with a warning, and any other value is \
             refused."),
    ]),
    group("Metrics, profiling and tracing", "See docs/operations/monitoring.md for the metrics and the traces.", &[
        served("metrics", Text, "basic", Neither,
            "The level of detail: `basic`, or `extensive` to add latency histograms for gRPC calls."),
        served("enable-pprof", Bool, "false", Off,
            "Serve profiles for `go tool pprof` under `/debug/pprof/` on the client URLs. The log level `debug` \
             also enables them."),
        served("enable-distributed-tracing", Bool, "false", Neither,
            "Export traces of client calls to an OpenTelemetry collector."),
        served("distributed-tracing-address", Text, "localhost:4317", Neither,
            "The address of the collector, which must accept OTLP over gRPC: `HOST:PORT` or `unix:PATH`.").own(),
        served("distributed-tracing-service-name", Text, "etcd", Neither,
            "The service name in the exported traces. Use the same name on all members."),
        served("distributed-tracing-instance-id", Text, "", Neither,
            "The service instance ID in the exported traces. Use a different ID on each member.").own(),
        served("distributed-tracing-sampling-rate", Int, "0", Neither,
            "How many calls per million are traced; for example, 10000 traces 1%. A call that the client itself \
             traces is always included."),
    ]),
    group("Unsafe flags",
        "These flags can lose data. Read docs/operations/recovery.md before you force a new cluster.", &[
        served("force-new-cluster", Bool, "false", Off,
            "Remove all other members, and start as a one-member cluster with this member's data. Stop the other \
             members first, and remove the flag afterwards. The flag acts once: a member that has gained other \
             members since then refuses to start with it.").risky(risks::FORCED),
        served("force-new-cluster-bump-revision", Uint, "0", Neither,
            "The amount that --force-new-cluster adds to the revision. If omitted, a member that may lack writes raises \
             its revision to a number of 14 digits, so that no watch misses a change. An explicit 0 keeps the revision \
             and the history, as etcd does."),
        served("unsafe-no-fsync", Bool, "false", Off,
            "Do not sync the write-ahead log to disk. A power failure can lose acknowledged writes.")
            .risky(risks::NO_FSYNC),
    ]),
    group("Ignored flags",
        "The server accepts these flags so that etcd configurations keep working. If you change one from its \
         default, the server logs a warning.", &[
        ignored("backend-batch-interval", Duration, "0s",
            "Ignored, because Quorate does not use bbolt."),
        ignored("backend-batch-limit", Int, "0",
            "Ignored, because Quorate does not use bbolt."),
        ignored("backend-bbolt-freelist-type", Text, "",
            "Ignored, because Quorate does not use bbolt."),
        ignored("compact-hash-check-time", Duration, "1m0s",
            "Ignored, because members compare their states continuously."),
        ignored("compaction-batch-limit", Int, "0",
            "Ignored, because compaction does not block requests."),
        ignored("compaction-sleep-interval", Duration, "0s",
            "Ignored, because compaction does not block requests."),
        ignored("discovery-fallback", OneOf(&["exit", "proxy"]), "exit",
            "Ignored, because it applies only to v2 discovery. The value must be `exit` or `proxy`."),
        ignored("downgrade-check-time", Duration, "5s",
            "Ignored, because a downgrade has nothing to wait for."),
        ignored("feature-gates", Gates, "",
            "etcd's feature gates, as `NAME=true,NAME=false`. Unknown gates are refused, and known gates are \
             ignored, except for `SetMemberLocalAddr`."),
        ignored("initial-election-tick-advance", Bool, "true",
            "Ignored, because a member always shortens its first wait for a leader."),
        ignored("max-snapshots", Uint, "5",
            "Ignored, because the data directory has no snapshot files. etcd has deprecated this flag."),
        ignored("max-wals", Uint, "5",
            "Ignored, because old log segments are recycled or deleted automatically."),
        ignored("pre-vote", Bool, "true",
            "Ignored, because pre-vote is always on."),
        ignored("raft-read-timeout", Duration, "5s",
            "Ignored, because pings detect dead connections between members."),
        ignored("raft-write-timeout", Duration, "5s",
            "Ignored, because pings detect dead connections between members."),
        ignored("v2-deprecation",
            OneOf(&["not-yet", "write-only", "write-only-skip-check", "write-only-drop-data", "gone"]), "write-only",
            "Ignored, so v2 data is never dropped. etcd has deprecated this flag."),
        obsolete("cluster-active-size"),
        obsolete("cluster-remove-delay"),
        obsolete("cluster-sync-interval"),
        obsolete("config"),
        obsolete("force"),
        obsolete("max-result-buffer"),
        obsolete("max-retry-attempts"),
        obsolete("peer-election-timeout"),
        obsolete("peer-heartbeat-interval"),
        obsolete("retry-interval"),
        obsolete("snapshot"),
        obsolete("test.coverprofile"),
        obsolete("test.outputdir"),
        obsolete("v"),
        obsolete("vv"),
    ]),
    group("Flags that are ignored without a warning", "", &[
        unneeded("client-cert-file", Text, "",
            "Ignored, because the server does not connect to its own client URLs. If you set it, you must also set \
             --client-key-file."),
        unneeded("client-key-file", Text, "",
            "Ignored, because the server does not connect to its own client URLs."),
        unneeded("socket-reuse-address", Bool, "false",
            "Ignored, because the server always sets `SO_REUSEADDR`."),
    ]),
    group("Deprecated flags",
        "etcd 3.7 has removed these flags of etcd 3.4 to 3.6. The server still accepts them, and logs one warning \
         that names them and their replacements.", &[
        replaced("debug", Bool, Successor::DebugLevel),
        removed("discovery-proxy", Text, "Ignored, because there is no v2 discovery."),
        renamed("experimental-backend-bbolt-freelist-type", Text, "backend-bbolt-freelist-type"),
        renamed("experimental-bootstrap-defrag-threshold-megabytes", Uint, "bootstrap-defrag-threshold-megabytes"),
        replaced("experimental-compact-hash-check-enabled", Bool, Successor::Gate("CompactHashCheck")),
        renamed("experimental-compact-hash-check-time", Duration, "compact-hash-check-time"),
        renamed("experimental-compaction-batch-limit", Int, "compaction-batch-limit"),
        renamed("experimental-compaction-sleep-interval", Duration, "compaction-sleep-interval"),
        renamed("experimental-corrupt-check-time", Duration, "corrupt-check-time"),
        renamed("experimental-distributed-tracing-address", Text, "distributed-tracing-address"),
        renamed("experimental-distributed-tracing-instance-id", Text, "distributed-tracing-instance-id"),
        renamed("experimental-distributed-tracing-sampling-rate", Int, "distributed-tracing-sampling-rate"),
        renamed("experimental-distributed-tracing-service-name", Text, "distributed-tracing-service-name"),
        renamed("experimental-downgrade-check-time", Duration, "downgrade-check-time"),
        renamed("experimental-enable-distributed-tracing", Bool, "enable-distributed-tracing"),
        replaced("experimental-enable-lease-checkpoint", Bool, Successor::Gate("LeaseCheckpoint")),
        replaced("experimental-enable-lease-checkpoint-persist", Bool, Successor::Gate("LeaseCheckpointPersist")),
        replaced("experimental-initial-corrupt-check", Bool, Successor::Gate("InitialCorruptCheck")),
        renamed("experimental-memory-mlock", Bool, "memory-mlock"),
        renamed("experimental-peer-skip-client-san-verification", Bool, "peer-skip-client-san-verification"),
        // etcd's configuration file spells the next flag this way.
        renamed("experimental-snapshot-catch-up-entries", Uint, "snapshot-catchup-entries"),
        renamed("experimental-snapshot-catchup-entries", Uint, "snapshot-catchup-entries"),
        replaced("experimental-stop-grpc-service-on-defrag", Bool, Successor::Gate("StopGRPCServiceOnDefrag")),
        replaced("experimental-txn-mode-write-with-shared-buffer", Bool,
            Successor::Gate("TxnModeWriteWithSharedBuffer")),
        renamed("experimental-warning-apply-duration", Duration, "warning-apply-duration"),
        renamed("experimental-warning-unary-request-duration", Duration, "warning-unary-request-duration"),
        renamed("experimental-watch-progress-notify-interval", Duration, "watch-progress-notify-interval"),
        renamed("log-output", Text, "log-outputs"),
        removed("log-package-levels", Text, "Ignored. Use --log-level instead."),
        removed("next-cluster-version-compatible", Bool, "Ignored. It has no replacement."),
        removed("proxy-dial-timeout", Uint, "Ignored, because there is no v2 proxy."),
        removed("proxy-failure-wait", Uint, "Ignored, because there is no v2 proxy."),
        removed("proxy-read-timeout", Uint, "Ignored, because there is no v2 proxy."),
        removed("proxy-refresh-interval", Uint, "Ignored, because there is no v2 proxy."),
        removed("proxy-write-timeout", Uint, "Ignored, because there is no v2 proxy."),
    ]),
    group("Refused v2 settings",
        "Quorate does not have these v2 features of etcd. It refuses to start if you request them, except as noted.", &[
        removed("discovery", Text,
            "Refused if the member has no data yet, and ignored otherwise. Use --initial-cluster, --discovery-srv \
             or --discovery-token instead."),
        removed("experimental-enable-v2v3", Text,
            "A non-empty value is refused on the command line. In a variable or a file it causes only a warning."),
        removed("proxy", OneOf(&["off", "on", "readonly"]),
            "The values `on` and `readonly` are refused, and `off` is ignored. Use `quorate grpc-proxy` or `quorate \
             gateway` instead."),
    ]),
];
