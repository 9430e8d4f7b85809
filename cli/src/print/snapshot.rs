//! Output for `snapshot status` and `hashkv`.

use quorate_core::store::KvHash;
use quorate_etcd::snapshot::FileStatus;
use serde::Serialize;

use crate::go;
use crate::json::object;
use crate::print::{Show, Style, Text};
use crate::table::Table;

impl Show for FileStatus {
    fn simple(&self, _style: Style, out: &mut Text) {
        out.line(columns(self).join(", "));
    }

    fn json(&self, _style: Style) -> Option<impl Serialize> {
        Some(object! {
            hash: self.hash,
            revision: self.revision,
            totalKey: self.keys,
            totalSize: self.bytes,
            version: &self.version,
        })
    }

    fn fields(&self, _style: Style, out: &mut Text) -> bool {
        out.field("Hash", self.hash);
        out.field("Revision", self.revision);
        out.field("Keys", self.keys);
        out.field("Size", self.bytes);
        out.field("Version", &self.version);
        true
    }

    fn table(&self, _style: Style) -> Option<String> {
        let mut table = Table::new(&["HASH", "REVISION", "TOTAL KEYS", "TOTAL SIZE", "VERSION"]);
        table.row(columns(self));
        Some(table.render())
    }
}

fn columns(status: &FileStatus) -> Vec<String> {
    vec![
        format!("{:x}", status.hash),
        status.revision.to_string(),
        status.keys.to_string(),
        go::format_size(status.bytes),
        status.version.clone(),
    ]
}

impl Show for KvHash {
    fn simple(&self, _style: Style, out: &mut Text) {
        out.line(format!("{}, {}, {}", self.hash, self.revision, self.compacted));
    }

    fn json(&self, _style: Style) -> Option<impl Serialize> {
        Some(object! { hash: self.hash, hashRevision: self.revision.0, compactRevision: self.compacted.0 })
    }

    fn fields(&self, _style: Style, out: &mut Text) -> bool {
        out.field("Hash", self.hash);
        out.field("Hash revision", self.revision);
        out.field("Compact revision", self.compacted);
        true
    }

    fn table(&self, _style: Style) -> Option<String> {
        let mut table = Table::new(&["HASH", "HASH REVISION", "COMPACT REVISION"]);
        table.row(vec![self.hash.to_string(), self.revision.to_string(), self.compacted.to_string()]);
        Some(table.render())
    }
}
