//! A Quorate member's own view of a migration from etcd, from `GET /migration` on its client port.

use std::collections::BTreeMap;

use quorate_etcd::adapter::Stalemate;
use quorate_etcd::peer::{Obstacle, Version};
use serde_json::Value;

use crate::Cause;
pub use crate::kind::{DIVERGED, HALTED, STALEMATE};

/// The parsed page.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct Report {
    pub member: u64,
    pub phase: Phase,
    pub forbids_unplanned_switch: bool,
    pub comparison: Comparison,
    /// Why the member has stopped following etcd, if it has.
    pub halted: Option<String>,
    /// Why the member's log keeps etcd from electing a leader, if it does.
    pub stalemate: Option<String>,
    /// The members at whose peer URLs this member has no connection.
    pub no_connection_to: Vec<u64>,
    /// The etcd members that have no connection at this member's peer URLs.
    pub no_connection_from: Vec<u64>,
    /// The program that the member saw last on each other member.
    pub programs: BTreeMap<u64, Program>,
    /// The client URLs of the other members.
    pub client_urls: Vec<String>,
}

/// The program that a member runs.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Program {
    Etcd(Version),
    /// Quorate, with its version if that is known.
    Quorate(Option<String>),
    Unknown,
}

/// Where a member's log comes from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Phase {
    /// The member follows etcd's log.
    #[default]
    Following,
    /// The cluster has migrated from etcd, or has never run etcd.
    Switched,
}

/// The result of the member's last comparison with etcd's state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Comparison {
    #[default]
    Unknown,
    /// The histories are equal up to this revision.
    Equal(i64),
    /// The states differ, as the text describes.
    Different(String),
}

impl Report {
    /// Parses the page. etcd has none.
    pub fn parse(text: &str) -> Option<Self> {
        let page: Value = serde_json::from_str(text).ok()?;
        let id = |hex: &str| u64::from_str_radix(hex, 16).ok();
        let comparison = &page["comparison"];
        let peers = || page["peers"].as_object().into_iter().flatten();
        let urls = peers().filter_map(|(_, peer)| peer["client_urls"].as_array()).flatten();
        let marked = |field: &str| peers().filter(|(_, it)| it[field] == true).filter_map(|(hex, _)| id(hex)).collect();
        Some(Self {
            member: id(page["member"].as_str()?)?,
            phase: match page["phase"].as_str()? {
                "following" => Phase::Following,
                "switched" | "native" => Phase::Switched,
                _ => return None,
            },
            forbids_unplanned_switch: page["forbids_unplanned_switch"] == true,
            comparison: match comparison["result"].as_str() {
                Some("equal") => Comparison::Equal(comparison["revision"].as_i64()?),
                Some("different") => Comparison::Different(comparison["detail"].as_str().unwrap_or("").to_owned()),
                _ => Comparison::Unknown,
            },
            halted: page["halted"].as_str().map(str::to_owned),
            stalemate: page["stalemate"].as_str().map(str::to_owned),
            no_connection_to: marked("no_connection_to"),
            no_connection_from: marked("no_connection_from"),
            programs: peers().filter_map(|(hex, peer)| Some((id(hex)?, program(peer)?))).collect(),
            client_urls: urls.filter_map(|url| url.as_str().map(str::to_owned)).collect(),
        })
    }

    /// Returns the stalemate that the member reports, with the way out.
    fn stalemate(&self) -> Option<Cause> {
        let problem =
            format!("is in a stalemate with etcd, so no leader can be elected ({})", self.stalemate.as_ref()?);
        Some(Cause { kind: STALEMATE, problem, advice: Stalemate::WAY_OUT.to_owned() })
    }

    /// Returns why the member cannot serve clients, if it has halted, its state differs from etcd's, or it is in a stalemate.
    pub fn refusal(&self) -> Option<Cause> {
        let (kind, problem) = match (self.phase, &self.halted, &self.comparison) {
            (Phase::Following, Some(why), _) => (HALTED, format!("has stopped following etcd ({why})")),
            (Phase::Following, None, Comparison::Different(how)) => {
                (DIVERGED, format!("has a different state than etcd ({how})"))
            }
            _ => return self.stalemate(),
        };
        let advice = match self.halted == Some(Obstacle::V2Data.to_string()) {
            true => "start quorate on the other members to finish the move, or go back as migrate status shows",
            false => "keep its log and data directory for a bug report, and go back as migrate status shows",
        };
        Some(Cause { kind, problem, advice: advice.to_owned() })
    }
}

fn program(peer: &Value) -> Option<Program> {
    let version = peer["version"].as_str();
    match peer["program"].as_str()? {
        "etcd" => Version::parse(version?).map(Program::Etcd),
        "quorate" => Some(Program::Quorate(version.map(str::to_owned))),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: &str = r#"{"phase":"following","member":"a1","cluster_version":"3.6.0","forbids_unplanned_switch":true,
        "comparison":{"result":"equal","revision":7,"detail":null},"halted":null,
        "peers":{"b":{"program":"etcd","version":"3.6.18","client_urls":["http://b:2379"]},
                 "c":{"program":"quorate","version":null},"d":{"program":null,"version":null}}}"#;

    #[test]
    fn the_page_is_parsed() {
        let expected = Report {
            member: 0xa1,
            forbids_unplanned_switch: true,
            comparison: Comparison::Equal(7),
            programs: [(0xb, Program::Etcd(Version::new(3, 6, 18))), (0xc, Program::Quorate(None))].into(),
            client_urls: vec!["http://b:2379".to_owned()],
            ..Report::default()
        };
        assert_eq!(Report::parse(PAGE), Some(expected));
        for other in ["", "[]", "{}", "404 page not found", &PAGE.replace("following", "later")] {
            assert_eq!(Report::parse(other), None, "{other}");
        }
    }

    #[test]
    fn a_member_refuses_clients_only_until_the_switch() {
        let kind = |page: &str| Report::parse(page).unwrap().refusal().map(|cause| cause.kind);
        let different = PAGE.replace("equal", "different");
        assert_eq!(kind(PAGE), None);
        assert_eq!(kind(&different), Some(DIVERGED));
        assert_eq!(kind(&PAGE.replace(r#""halted":null"#, r#""halted":"v2 keys""#)), Some(HALTED));
        assert_eq!(kind(&different.replace("following", "switched")), None);
    }
}
