//! The global flags of the v2 commands.

use crate::flags::Flag;

/// The flags that can precede a command.
pub(super) const GLOBAL_FLAGS: &[Flag] = &[
    Flag::string("ca-file", "", "CA bundle file for verifying server certificates"),
    Flag::string("cert-file", "", "TLS client certificate file"),
    Flag::bool("debug", "print the method and URL of each request to stderr"),
    Flag::string("discovery-srv", "", "domain to query for SRV records that list the endpoints").or('D'),
    Flag::string("endpoint", "", "deprecated name of --endpoints"),
    Flag::string("endpoints", "", "comma-separated client URLs (default: ports 2379 and 4001 of 127.0.0.1)"),
    Flag::bool("insecure-discovery", "accept SRV records for endpoints without TLS"),
    Flag::string("key-file", "", "TLS client private key file"),
    Flag::bool("no-sync", "use the given endpoints instead of the client URLs that the members advertise"),
    Flag::string("output", "simple", "output format: simple, extended or json").or('o'),
    Flag::string("peers", "", "deprecated name of --endpoints").or('C'),
    Flag::duration("timeout", "2s", "timeout for one endpoint to begin its response"),
    Flag::duration("total-timeout", "5s", "timeout for a request on all endpoints together, except for a watch"),
    Flag::string("username", "", "name[:password] for authentication (prompts for a missing password)").or('u'),
    Flag::bool("version", "show version information").or('v'),
];
