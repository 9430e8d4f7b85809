//! Finds the member that an argument names, by its ID or by its name.

use quorate_api::etcdserverpb::{Member, MemberListRequest};
use quorate_core::error::Error;
use tonic::{Code, Status};

use crate::client::Client;
use crate::failure::{Failure, Result};
use crate::line::Context;
use crate::terminal::is_read_on;
use crate::tool::Tool;
use crate::{go, id};

/// The number of digits of most IDs. Such an argument is not looked up.
const ID_DIGITS: usize = 16;

/// Creates the client, and returns it with the ID of the member `text`. If `text` is neither a name nor a hexadecimal
/// number, `invalid` makes the error from Go's message. etcdctl accepts only IDs.
pub(crate) async fn resolve(
    context: &Context,
    text: &str,
    invalid: fn(go::NumberError) -> Failure,
) -> Result<(Client, u64)> {
    let not_found = || Status::not_found(Error::MemberNotFound.to_string());
    let number = id::member(text)
        .map_err(|why| invalid(why).map_message(|message| message + &id::advice(text)).because(not_found()));
    if context.program.tool != Tool::Quoratectl || text.is_empty() || text.len() == ID_DIGITS && number.is_ok() {
        let id = number?;
        return Ok((context.client()?, id));
    }
    // A name such as `e1` is also a number.
    let not_listed = |failure: Failure| match &number {
        // Scripts rely on the exit code for an invalid ID.
        Err(Failure { kind, message: Some(text), .. }) => Failure { kind: *kind, ..failure }
            .map_message(|cause| format!("{text}; the members cannot be listed to look it up as a name: {cause}")),
        _ => failure,
    };
    let client = context.client().map_err(not_listed)?;
    let members = match client.silent_twin().member_list(MemberListRequest { linearizable: false }).await {
        Ok(list) => list.members,
        Err(status) if number.is_ok() && status.code() != Code::DeadlineExceeded => Vec::new(),
        Err(status) => return Err(not_listed(status.into())),
    };
    // Scripts keep etcdctl's message, which is about parsing a number.
    let number = number.map_err(|failure| match is_read_on(&std::io::stderr()) {
        true => failure.map_message(|_| format!("member not found: no member is named {text:?}{}", id::advice(text))),
        false => failure,
    });
    Ok((client, choose(&members, text, number)?))
}

/// Returns the ID of the one of `members` that `text` names.
pub(crate) fn find(members: &[Member], text: &str) -> Result<u64> {
    let number = id::member(text).ok().filter(|id| members.iter().any(|member| member.id == *id));
    let label = |it: &Member| if it.name.is_empty() { format!("{:x}", it.id) } else { it.name.clone() };
    let mut labels = Vec::from_iter(members.iter().map(label));
    labels.sort();
    let unknown = Failure::bad_args(format!("no member is named {text:?}. The members are {}", labels.join(", ")));
    if text.is_empty() { Err(unknown) } else { choose(members, text, number.ok_or(unknown)) }
}

/// A member's ID takes precedence over another member's name, so that a command which has worked keeps its meaning.
fn choose(members: &[Member], text: &str, number: Result<u64>) -> Result<u64> {
    if members.iter().any(|member| number == Ok(member.id)) {
        return number;
    }
    match &Vec::from_iter(members.iter().filter(|member| member.name == text))[..] {
        [] => number,
        [member] => Ok(member.id),
        several => {
            let ids = Vec::from_iter(several.iter().map(|member| format!("{:x}", member.id))).join(", ");
            Err(Failure::bad_args(format!(
                "{} members have the name {text:?}: use one of the IDs {ids}",
                several.len()
            )))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_precedes_a_name_and_a_shared_name_is_refused() {
        let members = [(0xe1, "e2"), (7, "e1"), (8, "twin"), (9, "twin"), (10, "")].map(|(id, name)| Member {
            id,
            name: name.to_owned(),
            ..Member::default()
        });
        let id = |text| choose(&members, text, id::member(text).map_err(|why| Failure::bad_args(why.to_string())));
        assert_eq!([id("e1"), id("e2"), id("a"), id("ff")], [Ok(0xe1), Ok(0xe1), Ok(10), Ok(0xff)]);
        assert!(id("twin").unwrap_err().message.unwrap().ends_with("one of the IDs 8, 9"));
        assert_eq!(id("nobody").unwrap_err().code(), 128);
    }
}
