#!/usr/bin/env python3
"""Runs the same applications and seeded faults against etcd and Quorate, and fails if Quorate's clients are worse off.

`ci/run twins` provides the programs and tools. The output has a line for each episode, with the columns of the final
table. twins_faults.py lists the faults, and twins_rule.py has the rule.
"""

import argparse
import itertools
import math
import random
import shutil
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))

from twins_faults import FAULTS, Episode
from twins_pair import Programs, TwinError, run_pair
from twins_rule import RECOVERY_MAX, Pair, Suspicion, lopsided
from twins_site import ENDPOINTS, LINKS, Setup
from twins_symptoms import OUTAGE, RECOVERY, Symptom
from twins_table import row, table

EPISODES_PER_CLUSTER = 4


def schedule(options: argparse.Namespace) -> Iterator[tuple[int, Setup, list[Episode]]]:
    """Yields the number of the pass and a cluster's plan. A pass has each fault once, with other links than before."""
    rng = random.Random(options.seed)
    faults, links, endpoints = (rng.sample(xs, len(xs)) for xs in (options.faults, options.links, options.endpoints))
    count = math.ceil(len(faults) / EPISODES_PER_CLUSTER)
    groups = [faults[n::count] for n in range(count)]
    for number in itertools.count():
        for turn, group in enumerate(groups, number):
            size = rng.choice(options.members)
            setup = Setup(size, links[turn % len(links)], endpoints[turn % len(endpoints)], rng.getrandbits(32))
            leader, *followers = rng.sample(range(1, size + 1), size)
            # The last two of FAULTS leave a large store, which would slow down the backups of later episodes.
            names = [name for name in FAULTS if name in group]
            yield (
                number,
                setup,
                [Episode(name, leader, rng.choice(followers), rng.randint(0, 100) / 100) for name in names],
            )


class Comparison:
    def __init__(self, programs: Programs, logs: Path) -> None:
        self.programs, self.logs = programs, logs
        self.clusters: list[list[Pair]] = []
        self.results: dict[str, list[Pair]] = {fault: [] for fault in FAULTS}
        self.confirmed: set[tuple[str, Symptom]] = set()
        self.failures: list[str] = []

    def fail(self, reason: str) -> None:
        print(f"FAILED {reason}", flush=True)
        self.failures.append(reason.splitlines()[0])

    def measure(self, setup: Setup, episodes: list[Episode]) -> dict[Episode, Pair]:
        """Runs the episodes, and replaces the clusters if necessary. An episode without a result fails the job."""
        pairs, remaining, retried = {}, list(episodes), set()
        while remaining:
            home = self.logs / str(len(self.clusters))
            print(f"cluster {home.name}: {setup}", flush=True)
            self.clusters.append([])
            try:
                for pair in run_pair(home, self.programs, setup, list(remaining)):
                    pairs[episode := remaining.pop(0)] = pair
                    self.clusters[-1].append(pair)
                    print(f"  {row(episode.fault, [pair])}", flush=True)
                    if pair.recovers_late:
                        late = f"a member took no put for {pair.quorate[RECOVERY]:.1f} s after the fault"
                        self.fail(f"{episode}, {setup}: {late}, but the limit is {RECOVERY_MAX} s")
            except TwinError as error:
                if error.server == "etcd" and remaining[0] not in retried:
                    print(f"  retrying, because {error}", flush=True)
                    retried.add(remaining[0])
                else:
                    self.fail(f"{remaining.pop(0)}, {setup}: {error}")
            for data in home.glob("*/m[0-9]"):
                shutil.rmtree(data, ignore_errors=True)
            for backup in home.glob("*/backup.db*"):
                backup.unlink()
        return pairs

    def examine(self, setup: Setup, episodes: list[Episode]) -> None:
        """Runs the episodes, and repeats each on new clusters until its differences are confirmed or dismissed."""
        suspicions: dict[Episode, dict[Symptom, Suspicion]] = {}
        while episodes:
            pairs = self.measure(setup, episodes)
            for episode, pair in pairs.items():
                self.results[episode.fault].append(pair)
                # If each repetition could raise any suspicion, chance alone would keep the repetitions going.
                candidates = [OUTAGE] if episode in suspicions else list(pair.quorate)
                known = suspicions.setdefault(episode, {})
                for suspicion in known.values():
                    if suspicion.is_open:
                        suspicion.pairs.append(pair)
                        self.report(setup, episode, suspicion)
                for symptom in candidates:
                    is_new = symptom not in known and (episode.fault, symptom) not in self.confirmed
                    if is_new and pair.compare(symptom) > 0:
                        known[symptom] = Suspicion(symptom, [pair])
                        print(f"  suspected in {episode.fault}: {known[symptom]}", flush=True)
            episodes = [episode for episode in pairs if any(each.is_open for each in suspicions[episode].values())]

    def report(self, setup: Setup, episode: Episode, suspicion: Suspicion) -> None:
        if suspicion.is_confirmed:
            self.confirmed.add((episode.fault, suspicion.symptom))
            self.fail(f"{episode}, {setup}: {suspicion}")
        elif not suspicion.is_open:
            print(f"  dismissed in {episode.fault}: {suspicion}", flush=True)


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    for name, contents in {
        "quorate": "quorate and quoratectl",
        "etcd": "etcd, etcdctl and etcdutl, 3.6 or later",
        "clients": "go-service, jetcd and etcd3gw",
    }.items():
        parser.add_argument(f"--{name}", type=Path, required=True, metavar="DIR", help=f"the directory with {contents}")
    parser.add_argument("--seed", type=int, default=0, help="selects the schedule, but does not reproduce its timing")
    parser.add_argument("--minutes", type=float, default=0, help="continue for this long (default: each fault once)")
    for name, values in {"faults": tuple(FAULTS), "links": LINKS, "endpoints": ENDPOINTS}.items():
        parser.add_argument(
            f"--{name}", nargs="+", choices=values, default=values, metavar="NAME", help=", ".join(values)
        )
    parser.add_argument("--members", nargs="+", type=int, choices=(3, 5, 7), default=(3, 3, 5, 7), help="cluster sizes")
    parser.add_argument("--keep", action="store_true", help="keep the logs even if the run passes")
    return parser.parse_args()


def main() -> int:
    options, began = parse_options(), time.monotonic()
    programs = Programs(options.etcd.resolve(), options.quorate.resolve(), options.clients.resolve())
    comparison = Comparison(programs, Path(tempfile.mkdtemp(prefix="quorate-twins-")))
    congestion_control = Path("/proc/sys/net/ipv4/tcp_congestion_control").read_text().strip()
    print(f"seed {options.seed}, congestion control {congestion_control}, logs in {comparison.logs}")
    for number, setup, episodes in schedule(options):
        if number > 0 and time.monotonic() > began + 60 * options.minutes:
            break
        comparison.examine(setup, episodes)
    for symptom, (worse, better) in lopsided(comparison.clusters).items():
        comparison.fail(f"{symptom}: worse than etcd in {worse} clusters, and better in {better}")
    print(f"\nMeans per episode, as etcd / Quorate:\n\n{table(comparison.results)}\n")
    episodes_run, minutes = sum(map(len, comparison.clusters)), (time.monotonic() - began) / 60
    print(
        f"{len(comparison.failures)} failures in {episodes_run} episodes and {minutes:.0f} minutes",
        *comparison.failures,
        sep="\n  ",
    )
    if not comparison.failures and not options.keep:
        shutil.rmtree(comparison.logs)
    return 1 if comparison.failures else 0


if __name__ == "__main__":
    sys.exit(main())
