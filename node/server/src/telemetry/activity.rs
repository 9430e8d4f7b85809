//! Reports the calls of clients to the audit log and to `quoratectl top`.
//!
//! Every API describes a call as a [`Record`], and passes it to [`Activity::record`] when the call ends. Handlers check
//! [`Activity::is_observed`] first, so they build no records while both features are unused.

pub(crate) mod audit;
mod audit_file;
mod line;
pub(crate) mod record;
pub(crate) mod traffic;

use self::audit::AuditLog;
use self::record::Record;
use self::traffic::Samples;

/// The observers of one member's calls.
pub(crate) struct Activity {
    /// `None` without `--audit-log`.
    pub(crate) audit: Option<AuditLog>,
    pub(crate) samples: Samples,
}

impl Activity {
    pub(crate) fn new(audit: Option<AuditLog>) -> Self {
        Self { audit, samples: Samples::default() }
    }

    /// Returns whether calls must be recorded. This costs one relaxed atomic load.
    #[inline]
    pub(crate) fn is_observed(&self) -> bool {
        self.audit.is_some() || self.samples.is_counting()
    }

    /// Returns whether an observer would use the record of this call, which has ended.
    pub(crate) fn wants(&self, record: &Record) -> bool {
        self.samples.is_counting() || (self.audit.is_some() && record.is_audited())
    }

    /// Reports a call that has ended. Never waits for I/O.
    pub(crate) fn record(&self, record: Record) {
        self.samples.count_call(&record);
        if let Some(audit) = self.audit.as_ref().filter(|_| record.is_audited()) {
            audit.add(record);
        }
    }
}
