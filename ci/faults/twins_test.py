#!/usr/bin/env python3
"""Tests how the twin runs measure symptoms, and how often their rule is wrong."""

import random
import tempfile
import unittest
from collections.abc import Callable
from pathlib import Path

from twins_rule import Pair, Suspicion, lopsided
from twins_symptoms import FAILED_SHARE, OUTAGE, RECOVERY, Journal, Symptom

ERROR = Symptom("put", "error", "timeout")
Draw = Callable[[random.Random], float]


def failure_rate(symptom: Symptom, etcd: Draw, quorate: Draw) -> float:
    """Returns the share of episodes that end with a confirmed suspicion."""
    rng, confirmed, episodes = random.Random(0), 0, 10_000

    def draw() -> Pair:
        return Pair({symptom: etcd(rng)}, {symptom: quorate(rng)})

    for _ in range(episodes):
        suspicion = Suspicion(symptom, [draw()])
        while suspicion.pairs[0].compare(symptom) > 0 and suspicion.is_open:
            suspicion.pairs.append(draw())
        confirmed += suspicion.is_confirmed
    return confirmed / episodes


def election(rng: random.Random) -> float:
    """The duration of an election, with an occasional split vote."""
    return rng.uniform(1, 2) + (rng.random() < 0.1) * rng.uniform(1, 2)


def chance(probability: float) -> Draw:
    return lambda rng: rng.random() < probability


class Rule(unittest.TestCase):
    def test_an_election_is_excused_only_if_it_ends_an_outage_that_etcd_keeps(self) -> None:
        pause, lease = Symptom("get", "pause"), Symptom("mutex", "lost lease")
        ours = {OUTAGE: 3, pause: 3.5, ERROR: 1, lease: 1}
        self.assertEqual([Pair({OUTAGE: 11}, ours).compare(each) for each in (pause, ERROR, lease)], [0, 0, 1])
        self.assertEqual([Pair({OUTAGE: 7}, ours).compare(each) for each in (pause, ERROR)], [1, 1])
        self.assertEqual(Pair({OUTAGE: 11, pause: 11}, ours).compare(ERROR), 1)
        self.assertEqual(Pair({OUTAGE: 11}, {OUTAGE: 3, pause: 10}).compare(pause), 1)

    def test_a_few_abandoned_keys_are_excused_only_if_etcd_took_no_writes(self) -> None:
        key = Symptom("lock service", "abandoned key")
        self.assertEqual(Pair({OUTAGE: 11}, {OUTAGE: 3, key: 2}).compare(key), 0)
        self.assertEqual(Pair({OUTAGE: 11}, {OUTAGE: 3, key: 5}).compare(key), 1)
        self.assertEqual(Pair({OUTAGE: 11}, {OUTAGE: 7, key: 1}).compare(key), 1)
        self.assertEqual(Pair({OUTAGE: 3}, {OUTAGE: 1, key: 1}).compare(key), 1)

    def test_a_timeout_may_name_a_lost_connection_if_etcd_timed_out_too(self) -> None:
        plain = Symptom("mutex", "error", "etcdserver: request timed out")
        lost = plain._replace(detail=f"{plain.detail}, possibly due to connection lost")
        self.assertEqual(Pair({plain: 2}, {lost: 1}).compare(lost), 0)
        self.assertEqual(Pair({}, {lost: 1}).compare(lost), 1)

    def test_calls_that_fail_on_both_twins_are_compared_by_their_share(self) -> None:
        pause, share = Symptom("get", "pause"), Symptom("get", FAILED_SHARE)
        unlucky = Pair({pause: 3, share: 0.1}, {pause: 9, share: 0.12})
        self.assertEqual([unlucky.compare(pause), unlucky.compare(share)], [0, 0])
        self.assertEqual(Suspicion(pause, [unlucky]).outliers, 0)
        self.assertEqual(Pair({pause: 9, share: 0.1}, {pause: 3, share: 0.3}).compare(share), 1)
        self.assertEqual(Pair({pause: 1, ERROR: 1}, {pause: 12, ERROR: 4}).compare(pause), 1)
        self.assertEqual(Pair({pause: 0.2}, unlucky.quorate).compare(pause), 1)
        self.assertEqual(Pair(unlucky.etcd, {pause: 20, share: 0.1}).compare(pause), 1)

    def test_equal_servers_pass(self) -> None:
        self.assertLess(failure_rate(OUTAGE, election, election), 0.0005)
        self.assertLess(failure_rate(ERROR, chance(0.5), chance(0.5)), 0.002)
        self.assertLess(failure_rate(OUTAGE, chance(0.3), chance(0.3)), 0.002)

    def test_worse_server_fails(self) -> None:
        self.assertGreater(failure_rate(OUTAGE, election, lambda _: 3), 0.75)
        self.assertGreater(failure_rate(ERROR, chance(0), chance(0.9)), 0.75)
        self.assertEqual(failure_rate(ERROR, lambda _: 10, lambda _: 30), 1)

    def test_intermittent_stall_fails_although_the_other_runs_are_faster(self) -> None:
        self.assertGreater(failure_rate(OUTAGE, election, lambda rng: rng.choice([0.5, 10])), 0.25)

    def test_one_late_recovery_fails_even_if_etcd_is_later(self) -> None:
        self.assertTrue(Pair({RECOVERY: 30}, {RECOVERY: 7.1}).recovers_late)
        in_time = Pair({RECOVERY: 0}, {RECOVERY: 6.9})
        self.assertEqual((in_time.recovers_late, in_time.compare(RECOVERY)), (False, 0))

    def test_rare_symptom_fails_if_it_is_one_sided(self) -> None:
        worse, better, equal = Pair({}, {ERROR: 1}), Pair({ERROR: 1}, {}), Pair({}, {})
        self.assertEqual(lopsided([[worse]] * 11 + [[equal]] * 50), {ERROR: (11, 0)})
        self.assertEqual(lopsided([[worse]] * 11 + [[better]] * 5), {})
        self.assertEqual(lopsided([[worse] * 11]), {})


class Measurement(unittest.TestCase):
    def test_symptoms_of_an_episode(self) -> None:
        lines = [
            "500\tput\terror\tbefore the episode",
            "2000\tput\twrote\t7",
            "3000\tput\twrote\t8",
            "3000\tput\tok\t",
            "4000\tput\terror\tcontext deadline exceeded",
            "5000\tput\terror\trpc error: code = Unavailable desc = etcdserver: no leader",
            "6000\tget\tread\t7 5500",
            "9000\tget\tread\t8 8500",
            "6000\tget\tok\t",
            "7000\tget\terror\tan unfinished li",
        ]
        journal = Journal()
        with tempfile.TemporaryDirectory() as directory:
            (output := Path(directory, "output")).write_text("\n".join(lines))
            journal.follow(output, ["put", "get", "cache"])
            self.assertEqual(journal.idle(since=4), ["put", "cache"])
            expected = {
                OUTAGE: 7,
                Symptom("put", "pause"): 7,
                Symptom("get", "pause"): 5,
                Symptom("cache", "pause"): 9,
                Symptom("get", "age"): 3.5,
                ERROR: 1,
                Symptom("put", "error", "etcdserver: no leader"): 1,
            }
            self.assertEqual(journal.symptoms(1, 10), expected)
            self.assertEqual(journal.failed_shares(1, 10), {Symptom("put", FAILED_SHARE): 2 / 3})


if __name__ == "__main__":
    unittest.main()
