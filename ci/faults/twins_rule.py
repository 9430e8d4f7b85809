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

from twins_symptoms import OUTAGE, RECOVERY, Symptom, Symptoms

CONFIRMING_LEAD, CONFIRMING_OUTLIERS, REPETITIONS_MAX = 5, 7, 15
# A run compares about 50 symptoms.
SIGNIFICANCE = 0.0005
# An outage of this many seconds has lasted until the harness ended the fault.
UNENDING = 9
# Each member must take a put within this many seconds after a fault has ended. It is the timeout of a request.
RECOVERY_MAX = 7
TIMED_OUT = "etcdserver: request timed out"


def clearly_more(symptom: Symptom, value: float, baseline: float) -> bool:
    if symptom.is_duration:
        return value > 1.25 * baseline + 0.3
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
        if symptom == RECOVERY:
            return 0
        theirs, ours = self.etcd.get(symptom, 0), self.quorate.get(symptom, 0)
        return clearly_more(symptom, ours, self.baseline(symptom)) - clearly_more(symptom, theirs, ours)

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
        values = (pair.quorate.get(self.symptom, 0) for pair in self.pairs if self.symptom.is_duration)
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
            " ".join(f"{round(pair[n].get(self.symptom, 0), 1):g}" for pair in self.pairs) for n in range(2)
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
