//! `context update`, and the finding of `doctor` that asks for it.

use std::sync::Arc;

use quorate_doctor::kind;

use crate::client::{Client, Config, address};
use crate::commands::contexts::{named_or_current, say};
use crate::contexts::file::Settings;
use crate::contexts::selection;
use crate::contexts::store::Store;
use crate::doctor::{Cluster, Examined, Finding, Member};
use crate::failure::{Failure, Result};
use crate::global::CONTEXT_FLAG;
use crate::line::Context;
use crate::line::target::Target;
use crate::members::examine::{Records, examine_after_election};
use crate::{escape, shell};

/// `context update`.
pub(super) async fn update(context: &Context) -> Result<()> {
    let current = selection::chosen(&context.args, &context.vars)?;
    let name = named_or_current(context, current.as_deref())?;
    let store = Store::find(&context.vars)?;
    if store.load(name)?.get("discovery-srv").is_some_and(|domain| !domain.is_empty()) {
        return Err(Failure::error(format!("the context {name} gets its endpoints from DNS: update the SRV records")));
    }
    // Other endpoints could belong to another cluster, which would then get the context's password.
    if let Some(flag) = selection::CLUSTER_FLAGS.into_iter().find(|flag| context.args.is_given(flag)) {
        return Err(Failure::bad_args(format!(
            "context update asks the context's own endpoints: remove --{flag}, or use \"context set\""
        )));
    }
    let client = Arc::new(Client::create(config_of(context, name)?)?.silent());
    let (cluster, records) = examine_after_election(&client).await?;
    if cluster.leader().is_none_or(|(leader, _)| leader == 0) {
        return Err(Failure::error("no member that responds has a leader, so its member list may be outdated"));
    }
    let Changes { kept, added, removed, unverified, .. } = Changes::new(client.config(), &cluster, &records);
    for member in unverified {
        let Err(cause) = &member.answer else { continue };
        eprintln!("Warning: {}", escape::name(format!("{} is left out, because it {cause}", member.label())));
    }
    if added.is_empty() && removed.is_empty() {
        return say(&format!("The context {name} is unchanged."));
    }
    store.update(name, &Settings::from([("endpoints", [&kept[..], &added].concat().join(","))]))?;
    added.iter().try_for_each(|endpoint| say(&format!("Added {endpoint} to the context {name}.")))?;
    removed.iter().try_for_each(|endpoint| say(&format!("Removed {endpoint} from the context {name}.")))
}

/// Returns the connection settings that a command has with `--context name`.
fn config_of(context: &Context, name: &str) -> Result<Config> {
    let (mut args, vars) = (context.args.clone(), selection::without_connection(&context.vars));
    args.set(&CONTEXT_FLAG, name.to_owned()).map_err(|error| Failure::bad_args(error.to_string()))?;
    let target = Target::choose(&context.program, None, &mut args, &vars)?;
    Context { program: context.program.clone(), args, vars, target, ..*context }.config()
}

/// How a context differs from its cluster.
pub(super) enum Difference {
    /// The context lists a silent endpoint that belongs to no member.
    Stale(Finding),
    /// All its endpoints work, so the difference may be intended. The text is a note.
    Partial(String),
}

/// Returns a difference if the command has used the endpoints of a context, and `context update` would change them.
pub(super) fn difference(
    context: &Context,
    config: &Config,
    examined: &Examined,
    records: &Records,
) -> Option<Difference> {
    let (name, [cluster]) = (context.target.used()?, &examined.clusters[..]) else { return None };
    let settings = Store::find(&context.vars).ok()?.load(name).ok()?;
    if *settings.get("endpoints")? != config.endpoints.join(",") {
        return None;
    }
    let Changes { added, mut removed, is_direct, .. } = Changes::new(config, cluster, records);
    // An endpoint that responds may be a load balancer.
    removed.retain(|endpoint| !cluster.endpoints.contains(endpoint));
    let lacks = (!added.is_empty()).then(|| format!("lacks {}", added.join(", ")));
    let lists = (!removed.is_empty()).then(|| format!("still lists {}", removed.join(", ")));
    let difference = lacks.into_iter().chain(lists).reduce(|lacks, lists| format!("{lacks}, and {lists}"))?;
    let problem = format!("differs from the cluster's members: it {difference}");
    let advice = format!("run {} context update {}", context.program.name, shell::word(name));
    is_direct.then(|| match removed.is_empty() {
        true => Difference::Partial(format!("The context {name} {problem}. To add them, {advice}.")),
        false => {
            Difference::Stale(Finding { subject: format!("context {name}"), kind: kind::CONTEXT, problem, advice })
        }
    })
}

/// The differences between a client's endpoints and the members of its cluster.
#[derive(Debug, Default)]
struct Changes<'a> {
    kept: Vec<String>,
    added: Vec<String>,
    removed: Vec<String>,
    /// The voters without an endpoint that do not respond. Their URLs are not added, because from this machine they may lead to
    /// another cluster.
    unverified: Vec<&'a Member>,
    /// Whether a member advertises one of the endpoints. Otherwise they may belong to a load balancer or a tunnel.
    is_direct: bool,
}

impl<'a> Changes<'a> {
    fn new(config: &Config, cluster: &'a Cluster, records: &Records) -> Self {
        let place = |endpoint: &String| address(endpoint, config.is_secure).ok();
        let is_given = |url: &String| config.endpoints.iter().any(|given| place(given) == place(url));
        let (mut changes, mut of_members) = (Self::default(), Vec::new());
        for member in &cluster.members {
            let advertised = records.get(&(cluster.id, member.id)).map_or(&[][..], |record| &record.client_ur_ls);
            let responding = member.answer.as_ref().ok().map(|answer| &answer.endpoint);
            let given = Vec::from_iter(advertised.iter().chain(responding).filter(|url| is_given(url)));
            changes.is_direct |= advertised.iter().any(is_given);
            // A learner refuses most calls.
            if given.is_empty() && !member.is_learner {
                match responding {
                    Some(endpoint) => changes.added.push(endpoint.clone()),
                    None => changes.unverified.push(member),
                }
            }
            of_members.extend(given.into_iter().map(place));
        }
        // A silent endpoint may be another address of a silent member.
        let has_silent_member = changes.unverified.iter().any(|member| !member.name.is_empty());
        (changes.kept, changes.removed) = config.endpoints.iter().cloned().partition(|endpoint| {
            of_members.contains(&place(endpoint)) || (has_silent_member && !cluster.endpoints.contains(endpoint))
        });
        changes
    }
}
