//! The changes that `--revisions`, `--since` and `--until` select. Only the archive knows the time of a revision.

use quorate_member::archive::{ReadError, WallTime, state_at};
use time::format_description::well_known::Rfc3339;
use time::{Duration, OffsetDateTime};
use tokio::task::block_in_place;

use super::archived::Lag;
use crate::commands::archive::{Archive, LazyArchive, clock_note, failure, parse_time};
use crate::failure::{Failure, Result};
use crate::flags::Args;
use crate::history::{History, Revisions, Span};

/// Each end of a period is a revision, a time, or open.
pub(crate) struct Period {
    pub(crate) revisions: Revisions,
    since: Option<Moment>,
    /// `--until now` leaves the end open, so that it needs neither a clock nor an archive.
    until: Option<Moment>,
}

#[derive(Clone, Copy)]
struct Moment {
    flag: &'static str,
    time: WallTime,
    is_relative: bool,
    is_future: bool,
}

impl Period {
    pub(crate) fn parse(args: &Args) -> Result<Self> {
        // Otherwise `--archive --apply` would only print the plan.
        let url = args.string("archive");
        let needs_url = ["archive", "timeline", "writer"].iter().any(|flag| args.is_given(flag));
        if needs_url && (url.is_empty() || url.starts_with('-')) {
            return Err(Failure::bad_args("name the archive with --archive URL"));
        }
        let revisions = Revisions::parse(args.string("revisions"))?;
        if revisions.first.is_some() && args.is_given("since") || revisions.last.is_some() && args.is_given("until") {
            return Err(Failure::bad_args(
                "give each end as either a revision or a time, as in \"--revisions 120.. --until now\"",
            ));
        }
        let now = OffsetDateTime::now_utc();
        let (since, until) = (Moment::parse(args, "since", now)?, Moment::parse(args, "until", now)?);
        let until = until.filter(|_| !args.string("until").trim().eq_ignore_ascii_case("now"));
        if since.zip(until).is_some_and(|(since, until)| since.time > until.time) {
            return Err(Failure::bad_args("--since must be earlier than --until"));
        }
        Ok(Self { revisions, since, until })
    }

    /// Whether the archive is needed to find the revisions.
    pub(crate) fn has_times(&self) -> bool {
        self.since.or(self.until).is_some()
    }

    /// Whether the user has named the start, by a revision or a time.
    pub(crate) fn has_start(&self) -> bool {
        self.revisions.first.is_some() || self.since.is_some()
    }

    /// Returns the latest revision of `span` that has come from a time.
    pub(crate) fn last_dated(&self, span: Span) -> Option<i64> {
        self.until.map(|_| span.last).or(self.since.map(|_| span.base))
    }

    /// Whether the same flags may select other revisions later.
    pub(crate) fn is_relative(&self) -> bool {
        self.since.is_some_and(|it| it.is_relative)
            || self.until.map_or(self.revisions.last.is_none(), |it| it.is_relative)
    }

    /// Finds the revisions. With `may_widen`, a `--since` that precedes the archive leaves the start open.
    pub(crate) async fn resolve(
        &self,
        archive: &mut LazyArchive<'_>,
        history: &History,
        may_widen: bool,
    ) -> Result<Span> {
        if self.has_times() && !archive.is_given() {
            return Err(Failure::bad_args(
                "only the archive knows the time of a revision. Add --archive URL, or use --revisions",
            ));
        }
        let Revisions { first, last } = self.revisions;
        let head = history.head_including(first.max(last).unwrap_or(1)).await?;
        let mut find = |moment: Moment, may_widen| block_in_place(|| moment.revision(archive.open()?, head, may_widen));
        let base = self.since.map_or(Ok(self.revisions.base()), |since| find(since, may_widen))?;
        let last = self.until.map(|until| find(until, false)).transpose()?.or(last);
        let (latest, newest) = (last.map_or(base, |last| last.max(base)), history.head().await?.revision);
        if latest > newest {
            return Err(Failure::error(format!(
                "the archive is not the history of this cluster: it has revision {latest}, but the cluster is only at \
                 revision {newest}"
            )));
        }
        match last.unwrap_or(head.max(base)) {
            last if last < base => Err(Failure::error(format!(
                "the start must precede the end, but it follows revision {base}, and the end is revision {last}"
            ))),
            last => Ok(Span { base, last }),
        }
    }
}

impl Moment {
    fn parse(args: &Args, flag: &'static str, now: OffsetDateTime) -> Result<Option<Self>> {
        if !args.is_given(flag) {
            return Ok(None);
        }
        let text = args.string(flag);
        let time = parse_time(text, now)
            .map_err(|error| Failure::bad_args(format!("invalid --{flag} {text:?}: {}", reword(&error.to_string()))))?;
        let is_relative = parse_time(text, now + Duration::DAY).ok() != Some(time);
        let is_future = i128::from(time.0) * 1_000_000 > now.unix_timestamp_nanos();
        Ok(Some(Self { flag, time, is_relative, is_future }))
    }

    /// Returns the revision that was current at this time. `head` is the cluster's revision now.
    fn revision(self, archive: &mut Archive, head: i64, may_widen: bool) -> Result<i64> {
        let Self { flag, time, .. } = self;
        let mut lag = Lag::new();
        loop {
            let timeline = archive.only_timeline()?;
            let ranges = timeline.ranges();
            let first = ranges.first().map(|range| range.first).filter(|first| may_widen && time < first.time);
            let last = ranges.last().map(|range| range.last).filter(|last| last.time < time);
            let point = match (state_at(&timeline, time, archive), first, last) {
                (Ok(point), ..) => point,
                (Err(ReadError::Unrestorable { .. }), Some(first), None) => {
                    eprintln!(
                        "Warning: ignoring --{flag}, because the timeline only starts at {}, after {time}.",
                        first.time
                    );
                    return Ok(1);
                }
                (Err(ReadError::Unrestorable { .. }), _, Some(last)) if timeline.lost_end().is_none() => {
                    if self.is_future {
                        return Err(Failure::bad_args(format!("invalid --{flag}: {time} is in the future")));
                    } else if last.revision.0 >= head {
                        // The cluster has been idle since then. The archive alone cannot tell that from lost changes.
                        last
                    } else if lag.wait() {
                        continue;
                    } else {
                        return Err(Failure::error(format!(
                            "cannot find the revision at {time}, because the timeline ends at revision {} ({}) and the \
                             cluster is at revision {head}. Retry after the next upload, or use --revisions",
                            last.revision, last.time
                        )));
                    }
                }
                (Err(error), ..) => return Err(failure(error)),
            };
            eprintln!("--{flag} is {time}, when the cluster was at revision {}.", point.revision);
            clock_note(&timeline, point).iter().for_each(|note| eprintln!("{note}"));
            return Ok(point.revision.0);
        }
    }
}

/// Refuses an argument that may be the rest of a time without quotation marks, such as its zone.
pub(super) fn check_stray_words(args: &Args) -> Result<()> {
    for (index, word) in args.positional().iter().enumerate() {
        let Some(flag @ ("since" | "until")) = args.flag_before(index) else { continue };
        let joined = format!("{} {word}", args.string(flag));
        // A time in RFC 3339 already ends with its zone.
        let is_complete = OffsetDateTime::parse(args.string(flag), &Rfc3339).is_ok();
        let is_clearly_keys = is_complete
            || word.contains('*')
            || word.ends_with('/')
            || word.split_once('/').is_some_and(|(first, _)| !starts_zone_or_date(first));
        if !is_clearly_keys && (args.words().len() > 1 || parse_time(&joined, OffsetDateTime::now_utc()).is_ok()) {
            return Err(Failure::bad_args(format!(
                "{word:?} follows the value of --{flag}. Put the whole time in quotation marks, as in --{flag} \
                 {joined:?}, or put the keys before the flag"
            )));
        }
    }
    Ok(())
}

/// Returns whether `word` can precede a slash in a time, as in `Europe/Berlin` or `3/4`.
fn starts_zone_or_date(word: &str) -> bool {
    const AREAS: &str = "africa america antarctica arctic asia atlantic australia brazil canada chile etc europe indian \
                         mexico pacific us";
    word.starts_with(|c: char| !c.is_alphabetic()) || AREAS.split(' ').any(|area| area.eq_ignore_ascii_case(word))
}

/// Adapts advice that names the flag of `archive export`.
fn reword(advice: &str) -> String {
    advice.replace("--revision", "--revisions")
}
