//! The tables of the proxies' flags.
//!
//! The parser, `--help` and `docs/reference/server-flags.md` are all derived from these tables. After a change,
//! regenerate the page: `UPDATE=1 cargo test --workspace --lib reference`.
//!
//! In descriptions, put values and paths in backticks, but not flags.

use quorate_etcd::pflag::Flag;

/// The flags that belong to one topic.
pub struct Group {
    /// The group's heading.
    pub title: &'static str,
    /// The flags, in the order of the help text.
    pub flags: &'static [Flag],
}

/// The flags of `quorate gateway start`.
#[rustfmt::skip]
pub const GATEWAY: &[Group] = &[
    Group { title: "General", flags: &[
        Flag::string("listen-addr", "127.0.0.1:23790",
            "The address on which to listen for clients."),
        Flag::strings("endpoints", "127.0.0.1:2379",
            "Comma-separated addresses of the members to forward connections to."),
        Flag::duration("retry-delay", "1m0s",
            "How long to skip a member after a connection to it has failed. 0 means 5 minutes."),
    ] },
    Group { title: "Discovery", flags: &[
        Flag::string("discovery-srv", "",
            "Find the members in the SRV records of this DNS domain, instead of using --endpoints."),
        Flag::string("discovery-srv-name", "",
            "A suffix for the service name in the SRV query."),
        Flag::bool("insecure-discovery",
            "Use the discovered endpoints without first verifying each one over TLS."),
        Flag::string("trusted-ca-file", "",
            "The PEM file with the certificate authorities (CAs) that verify the discovered endpoints."),
    ] },
];

/// The flags of `quorate grpc-proxy start`.
#[rustfmt::skip]
pub const GRPC_PROXY: &[Group] = &[
    Group { title: "General", flags: &[
        Flag::string("listen-addr", "127.0.0.1:23790",
            "The address on which to listen for clients."),
        Flag::strings("endpoints", "127.0.0.1:2379",
            "Comma-separated addresses of the members to forward calls to."),
        Flag::string("namespace", "",
            "A prefix to add to all keys. Clients do not see it."),
        Flag::bool("experimental-serializable-ordering",
            "Never answer a serializable read with an older revision than an earlier response."),
        Flag::uint("memory-budget-bytes", "0",
            "The memory for replies that clients have not read, in bytes. Calls wait for their share. 0 means a quarter \
             of the cgroup's limit or of the machine's memory. The minimum is 1 MiB."),
        Flag::uint("memory-limit-bytes", "0",
            "The memory limit in bytes, which sets the limits for connections, streams and watchers. 0 means the \
             cgroup's limit or the machine's memory. The minimum is 32 MiB."),
    ] },
    Group { title: "Discovery", flags: &[
        Flag::string("discovery-srv", "",
            "Find the members in the SRV records of this DNS domain, instead of using --endpoints."),
        Flag::string("discovery-srv-name", "",
            "A suffix for the service name in the SRV query."),
        Flag::bool("insecure-discovery",
            "Use the discovered endpoints without first verifying each one over TLS."),
        Flag::duration("endpoints-auto-sync-interval", "0s",
            "How often to refresh the endpoints from the cluster's member list. 0 disables this."),
    ] },
    Group { title: "Member list", flags: &[
        Flag::string("advertise-client-url", "127.0.0.1:23790",
            "The address that the proxy returns as the member list. If it is empty, the real members are returned."),
        Flag::string("resolver-prefix", "",
            "Register the proxy under this key prefix, and list all registered proxies as members. Requires \
             --resolver-ttl."),
        Flag::int("resolver-ttl", "0",
            "The number of seconds after which the registration of a stopped proxy expires."),
    ] },
    Group { title: "Client connections", flags: &[
        Flag::uint32("max-concurrent-streams", "4294967295",
            "The maximum number of concurrent calls on one client connection. 0 means no limit."),
        Flag::duration("grpc-keepalive-min-time", "5s",
            "The minimum time between a client's pings."),
        Flag::duration("grpc-keepalive-interval", "2h0m0s",
            "How long a client connection can be idle before the proxy pings the client. 0 disables these pings."),
        Flag::duration("grpc-keepalive-timeout", "20s",
            "How long to wait for a client to reply to a ping."),
    ] },
    Group { title: "Client TLS", flags: &[
        Flag::string("cert-file", "",
            "The PEM file with the certificate that the proxy presents to clients."),
        Flag::string("key-file", "",
            "The PEM file with the private key for --cert-file."),
        Flag::string("trusted-ca-file", "",
            "The PEM file with the CAs that sign client certificates. Setting it makes them mandatory."),
        Flag::string("client-crl-file", "",
            "The file with the certificate revocation list (CRL) for client certificates."),
        Flag::strings("listen-cipher-suites", "",
            "Comma-separated cipher suites, by their Go names. A list without a suite of TLS 1.3 restricts only TLS 1.2."),
        Flag::string("tls-min-version", "TLS1.2",
            "The oldest allowed TLS version: `TLS1.2` or `TLS1.3`."),
        Flag::string("tls-max-version", "",
            "The newest allowed TLS version: `TLS1.2` or `TLS1.3`. The default is TLS 1.3."),
        Flag::bool("auto-tls",
            "Generate a self-signed certificate, unless a certificate, key or CA file is set."),
        Flag::uint("self-signed-cert-validity", "1",
            "How many years the certificate from --auto-tls is valid."),
        Flag::string("data-dir", "default.proxy",
            "The directory in which --auto-tls stores its certificate."),
    ] },
    Group { title: "Connections to members", flags: &[
        Flag::string("cacert", "",
            "The PEM file with the CAs that sign the members' certificates."),
        Flag::string("cert", "",
            "The PEM file with the certificate that the proxy presents to members. It must not have a common name."),
        Flag::string("key", "",
            "The PEM file with the private key for --cert."),
        Flag::bool("insecure-skip-tls-verify",
            "Do not verify the members' certificates. Use this only for testing."),
        Flag::int("max-send-bytes", "1572864",
            "The maximum size of a request to a member, in bytes."),
        Flag::int("max-recv-bytes", "2147483647",
            "The maximum size of a response from a member, in bytes."),
        Flag::duration("dial-keepalive-time", "0s",
            "The time between pings to a member. 0 disables these pings."),
        Flag::duration("dial-keepalive-timeout", "20s",
            "How long to wait for a member to reply to a ping."),
        Flag::bool("permit-without-stream",
            "Ping members even when no call is in progress."),
    ] },
    Group { title: "Logging and monitoring", flags: &[
        Flag::bool("debug",
            "Log at the level `debug`."),
        Flag::bool("experimental-enable-grpc-logging",
            "Log every call."),
        Flag::string("metrics-addr", "",
            "An additional `http` or `https` URL that serves metrics and health checks."),
        Flag::bool("enable-pprof",
            "Serve profiles under `/debug/pprof/`."),
    ] },
    Group { title: "Ignored flags", flags: &[
        Flag::string("experimental-leasing-prefix", "",
            "Ignored with a warning, because the proxy forwards every linearizable read to a member."),
    ] },
];
