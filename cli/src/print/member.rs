//! Output for the `member` commands.

use quorate_api::etcdserverpb::{
    Member, MemberAddResponse, MemberListResponse, MemberPromoteResponse, MemberRemoveResponse, MemberUpdateResponse,
    ResponseHeader,
};
use serde::Serialize;
use serde_json::Value;

use crate::json::{List, object};
use crate::print::{Show, Style, Text, encode, id};
use crate::table::Table;
use crate::{go, shell, terminal};

impl Show for MemberListResponse {
    fn simple(&self, _style: Style, out: &mut Text) {
        for member in &self.members {
            out.line(columns(member).join(", "));
        }
    }

    fn json(&self, style: Style) -> Option<impl Serialize> {
        Some(members_json(self.header.as_ref(), None, &self.members, style))
    }

    fn fields(&self, style: Style, out: &mut Text) -> bool {
        out.header(self.header.as_ref(), style);
        for member in &self.members {
            out.field("ID", id(member.id, style));
            out.field("Name", go::quote(member.name.as_bytes()));
            for url in &member.peer_ur_ls {
                out.field("PeerURL", go::quote(url.as_bytes()));
            }
            for url in &member.client_ur_ls {
                out.field("ClientURL", go::quote(url.as_bytes()));
            }
            out.field("IsLearner", member.is_learner);
            out.line("");
        }
        true
    }

    fn table(&self, _style: Style) -> Option<String> {
        let mut table = Table::new(&["ID", "STATUS", "NAME", "PEER ADDRS", "CLIENT ADDRS", "IS LEARNER"]);
        for member in &self.members {
            table.row(columns(member));
        }
        Some(table.render())
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        encode(self)
    }
}

fn columns(member: &Member) -> Vec<String> {
    vec![
        format!("{:x}", member.id),
        if member.name.is_empty() { "unstarted" } else { "started" }.to_owned(),
        member.name.clone(),
        member.peer_ur_ls.join(","),
        member.client_ur_ls.join(","),
        member.is_learner.to_string(),
    ]
}

fn members_json(
    header: Option<&ResponseHeader>,
    member: Option<&Member>,
    all: &[Member],
    style: Style,
) -> impl Serialize {
    let header = header.map(|header| {
        object! {
            cluster_id?: id_json(header.cluster_id, style),
            member_id?: id_json(header.member_id, style),
            revision?: header.revision,
            raft_term?: header.raft_term,
        }
    });
    let members = List(all.iter().map(move |member| member_json(member, style)));
    object! { header?, member?: member.map(|member| member_json(member, style)), members? }
}

/// Returns an ID as a hexadecimal string with `--hex`, and otherwise as a number unless it is zero.
fn id_json(id: u64, style: Style) -> Option<Value> {
    if style.hex { Some(format!("{id:x}").into()) } else { (id != 0).then(|| id.into()) }
}

fn member_json(member: &Member, style: Style) -> impl Serialize {
    object! {
        ID?: id_json(member.id, style),
        name?: &member.name,
        peerURLs?: &member.peer_ur_ls,
        clientURLs?: &member.client_ur_ls,
        isLearner?: member.is_learner,
    }
}

/// The result of `member add`.
#[derive(Clone, Debug, PartialEq)]
pub struct MemberAdded {
    /// The name that the user gave. The cluster learns the name only when the member starts.
    pub name: String,
    /// Its peer URLs, in the order in which the user gave them.
    pub peer_urls: Vec<String>,
    /// The response.
    pub response: MemberAddResponse,
}

impl Show for MemberAdded {
    fn simple(&self, _style: Style, out: &mut Text) {
        let added = self.response.member.clone().unwrap_or_default();
        let cluster = self.response.header.as_ref().map_or(0, |h| h.cluster_id);
        let role = if added.is_learner { "as learner " } else { "" };
        out.line(format!("Member {:16x} added {role}to cluster {cluster:16x}", added.id));
        let mut initial = Vec::new();
        for member in &self.response.members {
            let name = if member.id == added.id { &self.name } else { &member.name };
            initial.extend(member.peer_ur_ls.iter().map(|url| format!("{name}={url}")));
        }
        out.line("");
        // Differs from etcd: a shell that sources etcdctl's lines runs any `$(...)` in a member's name.
        let quote =
            |text: &str| if terminal::is_enabled() { shell::double_quoted(text) } else { go::quote(text.as_bytes()) };
        out.line(format!("ETCD_NAME={}", quote(&self.name)));
        out.line(format!("ETCD_INITIAL_CLUSTER={}", quote(&initial.join(","))));
        out.line(format!("ETCD_INITIAL_ADVERTISE_PEER_URLS={}", quote(&self.peer_urls.join(","))));
        out.line("ETCD_INITIAL_CLUSTER_STATE=\"existing\"");
    }

    fn json(&self, style: Style) -> Option<impl Serialize> {
        let r = &self.response;
        Some(members_json(r.header.as_ref(), r.member.as_ref(), &r.members, style))
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        encode(&self.response)
    }
}

macro_rules! show_member_change {
    ($(#[$about:meta])* $name:ident, $response:ident, $verb:literal) => {
        $(#[$about])*
        #[derive(Clone, Debug, PartialEq)]
        pub struct $name {
            /// The member.
            pub id: u64,
            /// The response.
            pub response: $response,
        }

        impl Show for $name {
            fn simple(&self, _style: Style, out: &mut Text) {
                let cluster = self.response.header.as_ref().map_or(0, |h| h.cluster_id);
                out.line(format!(concat!("Member {:16x} ", $verb, " cluster {:16x}"), self.id, cluster));
            }

            fn json(&self, style: Style) -> Option<impl Serialize> {
                Some(members_json(self.response.header.as_ref(), None, &self.response.members, style))
            }

            fn protobuf(&self) -> Option<Vec<u8>> {
                encode(&self.response)
            }
        }
    };
}

show_member_change!(
    /// The result of `member remove`.
    MemberRemoved,
    MemberRemoveResponse,
    "removed from"
);
show_member_change!(
    /// The result of `member update`.
    MemberUpdated,
    MemberUpdateResponse,
    "updated in"
);
show_member_change!(
    /// The result of `member promote`.
    MemberPromoted,
    MemberPromoteResponse,
    "promoted in"
);
