"""Decides whether Quorate is worse than etcd.

One episode proves nothing, because election timeouts and the clients' choices of a member are random. A difference
counts if it returns when the episode is repeated (`Suspicion`), or if it is one-sided over the whole run (`lopsided`).
That would miss most intermittent stalls, so the recovery from a fault has an absolute bound (`Pair.recovers_late`).
"""

import math
import re
from collections.abc import Sequence
from dataclasses import dataclass
from typing import NamedTuple

from twins_symptoms import FAILED_SHARE, OUTAGE, RECOVERY, Symptom, Symptoms

CONFIRMING_LEAD, CONFIRMING_OUTLIERS, REPETITIONS_MAX = 5, 7, 15
# A run compares about 50 symptoms.
SIGNIFICANCE = 0.0005
# An outage of this many seconds has lasted until the harness ended the fault.
UNENDING = 9
# Each member must take a put within this many seconds after a fault has ended. It is the timeout of a request.
RECOVERY_MAX = 7
# A pause of this many seconds has outlasted its fault, so failed calls do not explain it.
STUCK = 15
TIMED_OUT = "etcdserver: request timed out"


def clearly_more(symptom: Symptom, value: float, baseline: float) -> bool:
    if symptom.is_duration:
        return value > 1.25 * baseline + 0.3
    if symptom.kind == FAILED_SHARE:
        return value > 1.25 * baseline + 0.05
    return value > (1.25 * baseline + 3 if baseline else 0)


class Pair(NamedTuple):
    """The symptoms of both twins in one episode."""

    etcd: Symptoms
    quorate: Symptoms

    @property
    def recovers_late(self) -> bool:
        """Whether Quorate has missed the bound for its recovery. One such episode is a failure, whatever etcd did."""
        return self.quorate[RECOVERY] > RECOVERY_MAX

    def compare(self, symptom: Symptom) -> int:
        """Returns 1 if Quorate is clearly worse, -1 if etcd is, and otherwise 0."""
        # The applications' pauses already compare the recoveries.
        if symptom == RECOVERY or self.is_explained(symptom):
            return 0
        theirs, ours = self.etcd.get(symptom, 0), self.quorate.get(symptom, 0)
        return clearly_more(symptom, ours, self.baseline(symptom)) - clearly_more(symptom, theirs, ours)

    def is_explained(self, symptom: Symptom) -> bool:
        """Whether this is the pause of an activity for which both twins have a share of failed calls to compare instead.

        Each call that draws an impaired member costs one deadline, so the pause only shows how many did so in a row.
        """
        share = Symptom(symptom.activity, FAILED_SHARE)
        have_failed = share in self.etcd and share in self.quorate
        return symptom.kind == "pause" and have_failed and self.quorate.get(symptom, 0) < STUCK

    def baseline(self, symptom: Symptom) -> float:
        """Returns the value that Quorate must not clearly exceed. It is usually etcd's.

        If etcd keeps a leader that cannot commit, its reads neither pause nor age. No server that replaces such a
        leader can match that, so the election may cost half the time of etcd's outage, and a few timeouts.

        During such an outage, etcd's contenders make no further call and cannot look for their keys. Ours continue, and may
        use the former leader, which cannot remove a key any more than a follower of etcd with the same link.
        `mtu-follower` and `mtu-outgoing-follower` compare that.

        The second of those faults has a known difference. Quorate notices that the follower's connection is stuck, and says
        so in its timeouts. Such errors are therefore compared with both forms of etcd's.
        """
        theirs, outage = self.etcd.get(symptom, 0), self.etcd.get(OUTAGE, 0)
        if symptom.detail == f"{TIMED_OUT}, possibly due to connection lost":
            theirs += self.etcd.get(symptom._replace(detail=TIMED_OUT), 0)
        if outage < UNENDING or 2 * self.quorate.get(OUTAGE, 0) > outage:
            return theirs
        if symptom.kind == "abandoned key":
            return max(theirs, 1)
        keeps_leader = self.etcd.get(Symptom("get", "pause"), 0) < outage / 4
        if not keeps_leader:
            return theirs
        if symptom.is_duration:
            return max(theirs, outage / 2)
        return max(theirs, 1) if re.search("timeout|timed out", symptom.detail) else theirs


@dataclass
class Suspicion:
    """A sequential test of one symptom. `pairs` has the episode that raised the suspicion, and then its repetitions.

    If equal servers have a symptom at random, only Quorate has it in at most a quarter of the repetitions. The test
    then confirms about 0.3% of the suspicions. It confirms 88% if Quorate is worse nine times out of ten.
    """

    symptom: Symptom
    pairs: list[Pair]

    @property
    def lead(self) -> int:
        """The number of repetitions in which Quorate was clearly worse, minus the number of the others."""
        return sum(1 if pair.compare(self.symptom) > 0 else -1 for pair in self.pairs[1:])

    @property
    def outliers(self) -> int:
        """The number of Quorate's durations that clearly exceed etcd's longest. They reveal an intermittent stall."""
        longest = max(pair.baseline(self.symptom) for pair in self.pairs)
        pairs = (pair for pair in self.pairs if self.symptom.is_duration and not pair.is_explained(self.symptom))
        values = (pair.quorate.get(self.symptom, 0) for pair in pairs)
        return sum(clearly_more(self.symptom, value, longest) for value in values)

    @property
    def is_confirmed(self) -> bool:
        return self.lead >= CONFIRMING_LEAD or self.outliers >= CONFIRMING_OUTLIERS

    @property
    def is_open(self) -> bool:
        is_plausible = self.lead >= 0 or 3 * self.outliers > len(self.pairs)
        return is_plausible and not self.is_confirmed and len(self.pairs) <= REPETITIONS_MAX

    def __str__(self) -> str:
        theirs, ours = (
            " ".join(f"{round(pair[n].get(self.symptom, 0), 2):g}" for pair in self.pairs) for n in range(2)
        )
        return f"{self.symptom} (etcd {theirs}; Quorate {ours})"


def lopsided(clusters: Sequence[Sequence[Pair]]) -> dict[Symptom, tuple[int, int]]:
    """Returns the symptoms that fail a sign test, each with the number of clusters that were worse and better than etcd.

    This finds symptoms that are too rare to return in most repetitions. The episodes of one cluster are not independent,
    so they have one vote together.
    """
    found = {}
    for symptom in {symptom for pairs in clusters for pair in pairs for symptom in pair.quorate}:
        votes = [vote for pairs in clusters if (vote := sum(pair.compare(symptom) for pair in pairs))]
        better = sum(vote < 0 for vote in votes)
        if sum(math.comb(len(votes), n) for n in range(better + 1)) / 2 ** len(votes) < SIGNIFICANCE:
            found[symptom] = (len(votes) - better, better)
    return found
