//! Tells all members which exclusions only make room, so that they do not report those as corruption.
//!
//! A rebuild for lack of room raises the same alarm as a diverged or damaged state. A member therefore sends a *notice* to
//! its peers while it asks for such a rebuild. Once the alarm is active, each member that has the notice repeats it, so a
//! member that restarts gets it again. Without a notice, an exclusion counts as corruption. A member withdraws its notice
//! if its state turns out to be wrong after all.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::time::Duration;

use crate::Instant;
use crate::replica::io::Output;
use crate::replica::{PeerMessage, Replica};
use crate::request::Alarm;

/// A notice is kept this long for an alarm that is not active. An alarm that a failed leader has proposed commits by then.
const LIFETIME: Duration = Duration::from_secs(30);

/// The notices that this member knows.
#[derive(Clone, Debug, Default)]
pub(super) struct Notices {
    by_alarm: BTreeMap<Alarm, Notice>,
    /// The messages that this member is repeating. A change is sent without delay.
    messages: Vec<PeerMessage>,
    /// The time at which this member repeats its notices.
    next_send: Instant,
}

#[derive(Clone, Copy, Debug)]
struct Notice {
    expiry: Instant,
    /// A withdrawal is repeated like a notice, and no later copy of the notice undoes it.
    is_withdrawn: bool,
}

impl Notices {
    /// Records or renews a notice.
    fn record(&mut self, now: Instant, alarm: Alarm, is_withdrawn: bool) {
        let is_withdrawn = is_withdrawn || self.by_alarm.get(&alarm).is_some_and(|notice| notice.is_withdrawn);
        self.by_alarm.insert(alarm, Notice { expiry: now + LIFETIME, is_withdrawn });
    }
}

impl Replica {
    /// Returns whether `alarm` excludes a member that has no room for a second copy, and whose state was not wrong.
    #[must_use]
    pub fn is_exclusion_for_room(&self, alarm: Alarm) -> bool {
        self.space.notices.by_alarm.get(&alarm).is_some_and(|notice| !notice.is_withdrawn)
    }

    /// Handles [`PeerMessage::RebuildForRoom`].
    pub(in crate::replica) fn on_rebuild_notice(&mut self, alarm: Alarm, is_withdrawn: bool) {
        self.space.notices.record(self.now, alarm, is_withdrawn);
    }

    /// Repeats the notices in the next step, because a peer that has just connected may have restarted.
    pub(in crate::replica) fn hurry_rebuild_notices(&mut self) {
        self.space.notices.next_send = self.now;
    }

    /// Renews and sends this member's own notice and those of active alarms, and lets the others expire.
    pub(super) fn run_rebuild_notices(&mut self, out: &mut Vec<Output>) {
        if self.space.notices.by_alarm.is_empty() && !self.wants_rebuild() {
            return;
        }
        let (now, own) = (self.now, Alarm::excluding(self.member, self.raft.identity().incarnation));
        let is_wrong = self.is_diverged() || self.exclusion.is_damaged();
        let has_own = self.wants_rebuild() || (is_wrong && self.space.notices.by_alarm.contains_key(&own));
        if has_own {
            self.space.notices.record(now, own, is_wrong);
        }
        let mut messages = Vec::new();
        for (&alarm, notice) in &mut self.space.notices.by_alarm {
            if self.exclusion.alarms().contains(&alarm) || (has_own && alarm == own) {
                notice.expiry = now + LIFETIME;
                messages.push(PeerMessage::RebuildForRoom { alarm, is_withdrawn: notice.is_withdrawn });
            }
        }
        self.space.notices.by_alarm.retain(|_, notice| now < notice.expiry);
        self.send_rebuild_notices(messages, out);
    }

    fn send_rebuild_notices(&mut self, messages: Vec<PeerMessage>, out: &mut Vec<Output>) {
        if messages == self.space.notices.messages && self.now < self.space.notices.next_send {
            return;
        }
        for to in self.peers() {
            out.extend(messages.iter().map(|message| Output::Send { to, message: message.clone() }));
        }
        self.space.notices.messages = messages;
        self.space.notices.next_send = self.now + self.renewal_interval();
    }
}
