//! `member add`, `list`, `promote`, `remove` and `update`.

use std::time::Duration;

use quorate_api::etcdserverpb::{
    MemberAddRequest, MemberListRequest, MemberPromoteRequest, MemberRemoveRequest, MemberUpdateRequest, StatusRequest,
};
use quorate_core::error::Error;
use quorate_member::status::Reason;
use quorate_storage::room::{Room, new_member_bytes};
use tokio::time::Instant;
use tonic::Status;

use super::member_quorum::confirm_removal;
use crate::client::Client;
use crate::failure::{Failure, Result};
use crate::flags::Flag;
use crate::line::Context;
use crate::members::member_name;
use crate::peer_urls::parse_peer_urls;
use crate::print::{MemberAdded, MemberPromoted, MemberRemoved, MemberUpdated};
use crate::tool::Tool;
use crate::{confirm, go};

const NO_MEMBER: &str = "member ID is not provided";

const PEER_URLS: Flag = Flag {
    name: "peer-urls",
    short: None,
    kind: crate::flags::Kind::String,
    default: "",
    about: "comma-separated peer URLs of the member",
};

pub(super) const ADD_FLAGS: &[Flag] = &[
    Flag::string("data-dir", "", "the new member's data directory on this machine; fail if its disk is too small"),
    Flag::bool("learner", "add the member as a non-voting learner"),
    PEER_URLS,
];
pub(super) const REMOVE_FLAGS: &[Flag] = &[confirm::YES];
pub(super) const UPDATE_FLAGS: &[Flag] = &[PEER_URLS];
pub(super) const LIST_FLAGS: &[Flag] =
    &[Flag::string("consistency", "l", "read consistency: linearizable (l) or serializable (s)")];

/// `member list`.
pub(super) async fn list(context: &Context) -> Result<()> {
    let linearizable = match context.args.string("consistency") {
        "l" => true,
        "s" => false,
        other => {
            return Err(Failure::bad_feature(format!("unknown consistency flag {}", go::quote(other.as_bytes()))));
        }
    };
    let response = context.client()?.member_list(MemberListRequest { linearizable }).await?;
    context.printer.show(&response)
}

/// `member add`.
pub(super) async fn add(context: &Context) -> Result<()> {
    let name = match context.args.positional() {
        [] => return Err(Failure::bad_args("member name not provided")),
        [name] => name.clone(),
        words => {
            let urls = words.iter().filter(|word| word.to_lowercase().starts_with("http"));
            let meant: String = urls.map(|url| format!(", did you mean --peer-urls={url}")).collect();
            return Err(Failure::bad_args(format!("too many arguments{meant}")));
        }
    };
    let peer_ur_ls = peer_urls(context)?;
    let request = MemberAddRequest { peer_ur_ls: peer_ur_ls.clone(), is_learner: context.args.bool("learner") };
    let (client, data_dir) = (context.client()?, context.args.string("data-dir"));
    if !data_dir.is_empty()
        && let Some(shortage) = Room::at(data_dir.as_ref(), None).shortage(store_bytes(&client).await?)
    {
        return Err(Failure::error(format!(
            "the member was not added: {shortage}. If the data compresses well enough to fit, omit --data-dir"
        )));
    }
    let response = once_healthy(context, || client.member_add(request.clone())).await?;
    context.printer.show(&MemberAdded { name, peer_urls: peer_ur_ls, response })?;
    if data_dir.is_empty() && context.program.tool == Tool::Quoratectl {
        note_needed_space(&client.silent()).await;
    }
    Ok(())
}

/// Requests a change of the membership. quoratectl repeats it for some seconds while the cluster refuses it as unhealthy, because
/// a member does so for five seconds after its own start. A refused change has no effect.
async fn once_healthy<T, F: Future<Output = std::result::Result<T, Status>>>(
    context: &Context,
    change: impl Fn() -> F,
) -> std::result::Result<T, Status> {
    const TIMEOUT: Duration = Duration::from_secs(5);
    let (deadline, mut pause) = (Instant::now() + TIMEOUT, Duration::from_millis(400));
    loop {
        let is_last = context.program.tool != Tool::Quoratectl || Instant::now() >= deadline;
        match change().await {
            Err(status) if !is_last && Reason::of(status.message()) == Error::Unhealthy => {}
            result => return result,
        }
        tokio::time::sleep(pause).await;
        pause *= 2;
    }
}

/// Commands mention the disk space that a new member needs only for a store of at least this size.
pub(super) const NOTED_STORE_BYTES_MIN: u64 = 10_000_000;

/// Prints the disk space that a new member needs, unless the store is small or its size is not available at once.
async fn note_needed_space(client: &Client) {
    const TIMEOUT: Duration = Duration::from_secs(2);
    if let Ok(Ok(bytes @ NOTED_STORE_BYTES_MIN..)) = tokio::time::timeout(TIMEOUT, store_bytes(client)).await {
        let (store, needed) = (go::format_size(bytes), go::format_size(new_member_bytes(bytes)));
        eprintln!("The store holds {store}, so a new Quorate member needs up to {needed} of free disk space.");
    }
}

/// Returns the size in use of the cluster's store.
async fn store_bytes(client: &Client) -> Result<u64> {
    Ok(client.status(StatusRequest {}).await?.db_size_in_use.try_into().unwrap_or(0))
}

/// `member remove`.
pub(super) async fn remove(context: &Context) -> Result<()> {
    let (client, id) = member(context).await?;
    confirm_removal(context, &client, id).await?;
    let response = once_healthy(context, || client.member_remove(MemberRemoveRequest { id })).await?;
    context.printer.show(&MemberRemoved { id, response })
}

/// `member update`.
pub(super) async fn update(context: &Context) -> Result<()> {
    // As in etcdctl, a malformed ID is reported first. A name is looked up only if the flags are valid.
    let text = context.only_argument(NO_MEMBER)?;
    if context.program.tool != Tool::Quoratectl {
        go::parse_uint(text, 16).map_err(bad_id)?;
    }
    let peer_ur_ls = peer_urls(context)?;
    let (client, id) = member(context).await?;
    let response = client.member_update(MemberUpdateRequest { id, peer_ur_ls }).await?;
    context.printer.show(&MemberUpdated { id, response })
}

/// `member promote`.
pub(super) async fn promote(context: &Context) -> Result<()> {
    let (client, id) = member(context).await?;
    let response = client.member_promote(MemberPromoteRequest { id }).await?;
    context.printer.show(&MemberPromoted { id, response })
}

/// Returns the values of `--peer-urls`. As in etcdctl, an invalid URL is rejected before the cluster is contacted.
fn peer_urls(context: &Context) -> Result<Vec<String>> {
    let given = context.args.string("peer-urls");
    if given.is_empty() {
        return Err(Failure::bad_args("member peer urls not provided"));
    }
    parse_peer_urls(given)
}

/// Creates the client, and returns it with the ID of the member in the only argument.
async fn member(context: &Context) -> Result<(Client, u64)> {
    member_name::resolve(context, context.only_argument(NO_MEMBER)?, bad_id).await
}

fn bad_id(why: go::NumberError) -> Failure {
    Failure::bad_args(format!("bad member ID arg ({why}), expecting ID in Hex"))
}
