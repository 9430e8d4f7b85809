//! The diagnosis of a cluster that has no leader while some of its voters are without data.

use serde_json::Value;

use crate::cause::Cause;
use crate::{kind, runbook};

/// The maximum number of names in a finding, and of characters in each, because a browser may have sent them.
const NAMES_MAX: usize = 9;
const NAME_CHARS_MAX: usize = 100;

/// What a member without a leader has found out about the voters' data. A worse loss is greater.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct DataLoss {
    /// Whether the remaining voters are no majority.
    is_quorum_lost: bool,
    /// The names of the voters without data.
    voters: String,
}

impl DataLoss {
    /// Reads the loss from a member's `/setup`, if it reports one.
    pub(crate) fn parse(page: &Value) -> Option<Self> {
        let names = page["voters_without_data"].as_array()?.iter().filter_map(Value::as_str).take(NAMES_MAX);
        let mut names = Vec::from_iter(names.map(|name| String::from_iter(name.chars().take(NAME_CHARS_MAX))));
        names.sort();
        (!names.is_empty()).then(|| Self { is_quorum_lost: page["is_quorum_lost"] == true, voters: names.join(", ") })
    }

    pub(crate) fn is_quorum_lost(&self) -> bool {
        self.is_quorum_lost
    }

    /// Diagnoses a member that has no leader.
    pub(crate) fn cause(&self) -> Cause {
        let Self { voters, is_quorum_lost } = self;
        let runbook = runbook::LOST_QUORUM;
        match is_quorum_lost {
            true => Cause::new(
                kind::LOST_QUORUM,
                format!(
                    "has no leader, and none can be elected, because too many voters have lost their data ({voters})"
                ),
                format!(
                    "waiting does not help. If their disks are only unmounted, restart these members on their original \
                     data. Otherwise rebuild the cluster from a survivor or a backup: see {runbook}"
                ),
            ),
            false => Cause::new(
                kind::NO_LEADER,
                format!("has no leader, and the voters that have lost their data ({voters}) cannot elect one"),
                format!(
                    "start the members that still have their data, and check the network between them. If they are lost \
                     too, see {runbook}"
                ),
            ),
        }
    }
}
