//! `cert create --save-context`: saves a context that connects with the new client certificate.

use std::collections::BTreeSet;
use std::path::Path;

use super::names::Member;
use crate::client::address;
use crate::commands::contexts;
use crate::contexts::ContextError;
use crate::contexts::file::Settings;
use crate::contexts::store::{Store, absolute};
use crate::failure::{Failure, Result};
use crate::flags::Flag;
use crate::global::CONTEXT_FLAG;
use crate::line::Context;
use crate::print::write_stdout;

pub(super) const FLAG: Flag = Flag::string(
    "save-context",
    "",
    "name of a context to save for the one --client, with --endpoints or the members' hosts",
);

/// A context that has been checked, and is saved once the certificates exist.
pub(super) struct Planned<'a> {
    store: Store,
    name: &'a str,
    settings: Settings,
}

impl<'a> Planned<'a> {
    /// Returns the context that the flags ask for, if any. It fails before any certificate is written.
    pub(super) fn new(
        context: &'a Context,
        directory: &Path,
        members: &[Member],
        clients: &BTreeSet<String>,
    ) -> Result<Option<Self>> {
        let args = &context.args;
        if !args.is_given(FLAG.name) {
            if args.is_given(CONTEXT_FLAG.name) {
                eprintln!("Warning: --context has no effect here. To save a context, use --save-context.");
            }
            return Ok(None);
        }
        let Some(client) = clients.first().filter(|_| clients.len() == 1) else {
            return Err(Failure::bad_args("--save-context needs exactly one --client"));
        };
        let endpoints = if args.is_given("endpoints") {
            args.strings("endpoints")
        } else {
            members.iter().filter_map(url).collect()
        };
        if endpoints.is_empty() {
            return Err(Failure::bad_args("--save-context needs --endpoints, or members to take the hosts from"));
        }
        if endpoints.iter().any(|it| address(it, true).is_ok_and(|(url, _)| url.scheme_str() == Some("http"))) {
            return Err(Failure::bad_args("--save-context needs endpoints with TLS, such as https://HOST:2379"));
        }
        let mut settings = Settings::from([("endpoints", endpoints.join(","))]);
        for (key, file) in [("cacert", "ca.crt"), ("cert", "client.crt"), ("key", "client.key")] {
            settings.insert(key, absolute(&directory.join("clients").join(client).join(file))?);
        }
        let (store, name) = (Store::find(&context.vars)?, args.string(FLAG.name));
        store.check_new(name, &settings)?;
        match store.load(name) {
            Err(ContextError::Unknown { .. }) => {}
            Err(error) => return Err(error.into()),
            Ok(old) if settings.iter().all(|(key, value)| old.get(key) == Some(value)) => {}
            Ok(_) => {
                let text =
                    format!("the context {name} exists with other settings: choose another name, or delete it first");
                return Err(Failure::error(text));
            }
        }
        Ok(Some(Self { store, name, settings }))
    }

    pub(super) fn save(self, context: &Context) -> Result<()> {
        let Self { store, name, settings } = self;
        let verb = if store.update(name, &settings)? { "Created" } else { "Kept" };
        write_stdout(format!("{verb} the context {name} for {}.\n", settings["endpoints"]).as_bytes())?;
        contexts::explain_use(context, name)
    }
}

/// Returns the member's URL with the usual port. It prefers a host that other machines can reach.
fn url(member: &Member) -> Option<String> {
    let is_local =
        |host: &&String| *host == "localhost" || host.parse().is_ok_and(|it: std::net::IpAddr| it.is_loopback());
    let host = member.hosts.iter().filter(|host| !host.starts_with('*')).min_by_key(is_local)?;
    Some(if host.contains(':') { format!("https://[{host}]:2379") } else { format!("https://{host}:2379") })
}
