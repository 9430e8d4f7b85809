"""Turns the applications' output into symptoms.

An application prints a line for each outcome. Its fields are separated by tabs: the Unix time in milliseconds, the
activity, the kind and a detail. These kinds have a special meaning, and every other kind is counted as a symptom:

    ok      The activity made progress. The longest time without progress is its pause.
    error   A call failed. It is counted by its text.
    wrote   A write was acknowledged. The detail is its revision.
    read    The detail is the revision that was read, and the time at which the read began.
"""

import itertools
import re
from collections import Counter, defaultdict
from collections.abc import Iterable
from pathlib import Path
from typing import NamedTuple


class Symptom(NamedTuple):
    activity: str
    kind: str
    detail: str = ""

    def __str__(self) -> str:
        return ": ".join(filter(None, self))

    @property
    def is_duration(self) -> bool:
        return self.kind in ("pause", "age")


# The values are seconds, counts or shares.
Symptoms = dict[Symptom, float]
# The longest time in which no client completed a put.
OUTAGE = Symptom("all puts", "pause")
# The time from the end of a fault until each member has taken a put.
RECOVERY = Symptom("all members", "recovery")
# The kind of the symptom that has the share of an activity's calls that failed.
FAILED_SHARE = "failed share"
# The wording of these errors depends on the system call or the timer that noticed the problem first.
TRANSPORT_ERRORS = {
    "timeout": "deadline ?exceeded|Timeout(Exception|Error)|Read timed out",
    "connection lost": "connection (refused|reset|aborted)|broken pipe|EOF|closed network connection|Network closed",
}


class Record(NamedTuple):
    time: float
    activity: str
    kind: str
    detail: str


def error_kind(text: str) -> str:
    """Returns the server's message if the error has one, and otherwise the text without addresses and IDs."""
    if message := re.search('etcdserver: [^"]*', text):
        return message[0]
    kinds = (kind for kind, pattern in TRANSPORT_ERRORS.items() if re.search(pattern, text, re.IGNORECASE))
    return next(kinds, re.sub(r"\b[0-9a-fx]*\d[0-9a-fx.:]*", "N", text))


def age(revision: int, began: float, writes: list[tuple[float, int]]) -> float:
    """Returns the time since the last write that a stale read has, or 0 if the read has all acknowledged writes.

    The time since the first missing write would favour a cluster that accepts no writes while a member is cut off.
    """
    for n, (time, written) in enumerate(writes):
        if written > revision and time < began:
            return began - writes[max(n - 1, 0)][0]
    return 0


class Journal:
    """The output of all applications of one twin. Times are Unix times in seconds."""

    def __init__(self) -> None:
        self.offsets: dict[Path, int] = {}
        self.progress: dict[tuple[Path, str], list[float]] = {}
        self.records: list[Record] = []

    def follow(self, source: Path, activities: Iterable[str]) -> None:
        self.offsets[source] = 0
        self.progress |= {(source, activity): [0] for activity in activities}

    def read(self) -> None:
        for source, offset in self.offsets.items():
            with source.open("rb") as file:
                file.seek(offset)
                lines = [line for line in file.read().splitlines(keepends=True) if line.endswith(b"\n")]
            self.offsets[source] += sum(map(len, lines))
            for line in lines:
                time, activity, kind, detail = line.decode().rstrip("\n").split("\t", 3)
                if kind == "ok":
                    self.progress[source, activity].append(int(time) / 1000)
                else:
                    self.records.append(Record(int(time) / 1000, activity, kind, detail))

    def idle(self, since: float) -> list[str]:
        """Returns the activities that have made no progress since this time."""
        self.read()
        return [activity for (_, activity), times in self.progress.items() if times[-1] <= since]

    def failed_shares(self, start: float, end: float) -> Symptoms:
        """Returns the share of failed calls of each activity that had any, over all applications."""
        self.read()
        failed = Counter(each.activity for each in self.records if each.kind == "error" and start < each.time < end)
        calls = failed.copy()
        for (_, activity), times in self.progress.items():
            calls[activity] += sum(start < time < end for time in times)
        return {Symptom(activity, FAILED_SHARE): count / calls[activity] for activity, count in failed.items()}

    def symptoms(self, start: float, end: float) -> Symptoms:
        """Returns the total of each count, and the maximum of each duration, over all applications."""

        def longest_gap(times: Iterable[float]) -> float:
            inside = sorted(time for time in times if start < time < end)
            return max(later - earlier for earlier, later in itertools.pairwise([start, *inside, end]))

        def keep_longest(symptom: Symptom, seconds: float) -> None:
            found[symptom] = max(found[symptom], seconds)

        self.read()
        found: Symptoms = defaultdict(float)
        writes = sorted((record.time, int(record.detail)) for record in self.records if record.kind == "wrote")
        found[OUTAGE] = longest_gap(time for time, _ in writes)
        for (_, activity), times in self.progress.items():
            keep_longest(Symptom(activity, "pause"), longest_gap(times))
        for record in self.records:
            if record.kind == "wrote" or not start < record.time < end:
                continue
            if record.kind == "read":
                revision, began = map(int, record.detail.split())
                keep_longest(Symptom(record.activity, "age"), age(revision, began / 1000, writes))
            else:
                found[Symptom(record.activity, record.kind, error_kind(record.detail))] += 1
        return dict(found)
