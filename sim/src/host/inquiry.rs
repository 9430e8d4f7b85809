//! Carries the questions of a starting process to its peers, in place of the server's `Peer.Members` calls.

use quorate_api::quorate::peer::v1 as pb;
use quorate_core::request::Member;
use quorate_core::{Incarnation, NodeId};
use quorate_member::boot::BootOptions;
use quorate_member::peer::applicant::Joined;
use quorate_member::peer::flags::{StartFlags, Survey, has_quorum_without};
use quorate_member::peer::inquiry::{NO_INCARNATION, is_sound};
use quorate_member::url::Url;

use crate::env::member::Process;
use crate::plan::addresses::CLUSTER;

/// Fills the incarnation in the options of a start. [`Process::start_with`] draws the real one.
pub(crate) const UNDRAWN: Incarnation = Incarnation(0);

/// The processes that a starting one reaches, by their URLs.
pub(crate) struct Peers<'a, 'p>(pub(crate) &'a dyn Fn(&Url) -> Option<&'p Process>);

impl Peers<'_, '_> {
    /// Returns the answers from which a process without a log identifies itself.
    pub(crate) fn survey(&self, flags: StartFlags<'_>) -> Vec<pb::MembersResponse> {
        let (mut survey, mut answers) = (Survey::new(flags), Vec::new());
        loop {
            let new = Vec::from_iter(survey.take_urls().iter().filter_map(|url| self.ask(url, None)));
            if new.is_empty() {
                return answers;
            }
            new.iter().for_each(|answer| survey.answered(answer));
            answers.extend(new);
        }
    }

    /// Returns the options with which member `id` may give up its data, if a quorum of its peers confirms that.
    pub(crate) fn confirm_rebuild(&self, flags: StartFlags<'_>, id: NodeId) -> Option<(BootOptions, Joined)> {
        let answer = flags.other_urls().find_map(|url| self.ask(url, None).filter(|it| is_sound(it, CLUSTER)))?;
        let joined = Joined::new(&answer, id);
        let is_intact = |url| self.ask(url, Some(NO_INCARNATION)).is_some_and(|it| is_sound(&it, CLUSTER));
        let sound = joined.others.iter().filter(|(_, urls)| urls.iter().any(is_intact)).map(|(id, _)| *id);
        Some((joined.confirmed_options(UNDRAWN, &Vec::from_iter(sound))?, joined))
    }

    /// Returns whether the other `recorded` members keep a process from starting with `--force-new-cluster`.
    pub(crate) fn prevent_force(&self, flags: StartFlags<'_>, recorded: &[Member]) -> bool {
        let Some(own) = flags.forced_member(recorded) else { return false };
        let ask = |record: &Member| {
            let mut urls = record.peer_urls.iter().filter_map(|url| url.parse().ok());
            Some((record.id, urls.find_map(|url| self.ask(&url, Some(NO_INCARNATION)))?))
        };
        has_quorum_without(own, &Vec::from_iter(recorded.iter().filter(|record| record.id != own).filter_map(ask)))
    }

    fn ask(&self, url: &Url, asked: Option<pb::MemberIncarnation>) -> Option<pb::MembersResponse> {
        self.0(url)?.answer_inquiry(asked)
    }
}
