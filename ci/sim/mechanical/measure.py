#!/usr/bin/env python3
"""Measures how many randomly sampled mechanical mutations of core and node/member the simulator detects.

One build of a copy of the source contains the whole sample. The seeds and the component tests first run without a
mutation. Each mutation then gets the seeds and the tests that reached its code, and a separate verdict from each kind.

If no run detects a mutation, the verdict is `missed` if it affected a run, `unchanged` if all traces stayed the same,
and `unreached` if no run executed the code.
"""

import argparse
import json
import os
import random
import re
import subprocess
import sys
import tempfile
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from mutations import Mutation, find_mutations, plant

ROOT = Path(__file__).resolve().parents[3]
COPY = ROOT / "target/sim-mechanical"
# A mutation can cause an endless loop. These limits end such a run, which counts as a detection.
LIMITS = ["prlimit", "--cpu=30", f"--data={4 << 30}", "--core=0"]


@dataclass(frozen=True)
class Run:
    arguments: list[str]
    failure: str | None
    # The trace hash, or the whole output of a test, which has none.
    trace: str
    reached: set[int]


def write_copy(mutations: dict[int, Mutation]) -> dict[str, dict[int, int]]:
    """Updates the copy of the source, and returns the offsets of the mutations in each file."""
    offsets = {}
    for file in subprocess.check_output(["git", "ls-files", "-z"], cwd=ROOT, text=True).split("\0"):
        if (ROOT / file).is_file():
            source, offsets[file] = plant(file, (ROOT / file).read_bytes(), mutations)
            path = COPY / file
            if not path.exists() or path.read_bytes() != source:
                path.parent.mkdir(parents=True, exist_ok=True)
                path.write_bytes(source)
    return offsets


def build(sample: int, count: int, cargo_flags: list[str]) -> tuple[str, dict[int, Mutation]]:
    """Builds the simulator with `count` mutations. A mutation that does not compile is replaced by the next one."""
    candidates = list(find_mutations(ROOT))
    print(f"sampling {count} of {len(candidates)} mutations", flush=True)
    random.Random(sample).shuffle(candidates)
    chosen: dict[int, Mutation] = {}
    remaining = enumerate(candidates)
    for command in (["check", "-p", "quorate-member"], ["build", "-p", "quorate-sim"]):
        while True:
            while len(chosen) < count:
                number, mutation = next(remaining)
                if not any(map(mutation.overlaps, chosen.values())):
                    chosen[number] = mutation
            offsets = write_copy(chosen)
            cargo = ["cargo", *command, "--locked", "--quiet", "--message-format=json", *cargo_flags]
            result = subprocess.run(cargo, cwd=COPY, capture_output=True, text=True, check=False)
            messages = [json.loads(line) for line in result.stdout.splitlines()]
            if result.returncode == 0:
                break
            errors = [it["message"] for it in messages if it.get("message", {}).get("level") == "error"]
            for span in (span for error in errors for span in error["spans"] if span["is_primary"]):
                starts = offsets.get(span["file_name"], {})
                if before := [(start, number) for number, start in starts.items() if start <= span["byte_end"]]:
                    chosen.pop(max(before)[1], None)
            if len(chosen) == count:
                sys.exit("".join(error["rendered"] for error in errors) + result.stderr)
    return next(it["executable"] for it in messages if it.get("executable")), chosen


def commands(first: int, count: int) -> list[list[str]]:
    """Returns the arguments of each run. One run in twenty uses each of the simulator's other kinds."""
    others = {5: "migration --seed {0}", 10: "liveness --seed {0}", 15: "failover --seed {0}"}
    usual = "--scheduler queue --seed {0}"
    return [others.get(seed % 20, usual).format(seed).split() for seed in range(first, first + count)]


def component_commands(program: str, first: int, count: int) -> list[list[str]]:
    """Returns the arguments that run each component test with `count` seeds."""
    catalogue = subprocess.check_output([program, "--list", "components"], text=True)
    flags = ["--seeds", f"{first}..{first + count}", "--strict", "--jobs=1"]
    return [["search", line.split()[1], *flags] for line in catalogue.splitlines()]


def simulate(program: str, arguments: list[str], mutation: int | None) -> Run:
    environment = {**os.environ, "MUTATION": str(mutation)}
    command = [*LIMITS, program, *arguments]
    # A search writes its results to the working directory.
    with tempfile.TemporaryDirectory() as cwd:
        result = subprocess.run(command, cwd=cwd, env=environment, capture_output=True, errors="replace", check=False)
    trace = re.search(r"trace hash +(\w+)", result.stdout)
    oracle = re.search(r"(?:FAILED at .*\n|\npromise \()([a-z0-9-]+)", result.stdout)
    failure = None if result.returncode == 0 else oracle[1] if oracle else f"exit status {result.returncode}"
    reached = set(map(int, re.findall(r"reached mutation (\d+)", result.stderr)))
    return Run(arguments, failure, trace[1] if trace else result.stdout, reached)


def examine(program: str, runs: list[Run], mutation: int) -> tuple[str, str]:
    """Repeats `runs` with a mutation until one fails. Returns the verdict, and its evidence."""
    changed = 0
    for tries, run in enumerate(runs, 1):
        mutated = simulate(program, run.arguments, mutation)
        if mutated.failure:
            return "detected", f"{mutated.failure}, in run {tries}: {' '.join(run.arguments)}"
        changed += mutated.trace != run.trace
    return "missed" if changed else "unchanged" if runs else "unreached", f"{changed} of {len(runs)} traces differ"


def examine_by_tests(program: str, tests: list[Run], mutation: int) -> tuple[str, str]:
    """Returns the verdict of the component tests, which have no trace, and its evidence."""
    verdict, evidence = examine(program, tests, mutation)
    if verdict == "detected":
        return verdict, evidence
    return "missed" if tests else "unreached", f"{len(tests)} tests reach it"


def summarize(verdicts: list[tuple[str, str]]) -> str:
    """Returns the totals of the verdicts, each of which is a pair for the seeds and for the component tests."""
    lines = []
    for kind, column in zip(("seeds", "component tests"), zip(*verdicts, strict=True), strict=True):
        lines.append(f"{kind}: " + ", ".join(f"{count} {it}" for it, count in Counter(column).most_common()))
    kills = Counter((seeds == "detected", tests == "detected") for seeds, tests in verdicts)
    lines.append(
        f"{len(verdicts) - kills[False, False]} of {len(verdicts)} detected: {kills[True, True]} by both, "
        f"{kills[True, False]} only by seeds, {kills[False, True]} only by component tests"
    )
    return "\n".join(lines)


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("sample", type=int, help="the number that selects the mutations and the seeds")
    parser.add_argument("--count", type=int, default=60, help="the number of mutations (default: 60)")
    parser.add_argument("--runs", type=int, default=400, help="the number of seeds (default: 400)")
    parser.add_argument("--tries", type=int, help="the most seeds per mutation (default: all that reach it)")
    parser.add_argument("--test-seeds", type=int, default=40, help="the seeds of each component test (default: 40)")
    parser.add_argument("--jobs", type=int, default=os.cpu_count(), help="the number of parallel runs")
    parser.add_argument("--config", help="a Cargo configuration file for the build")
    parser.add_argument("--profile", default="release", help="the Cargo profile of the build (default: release)")
    options = parser.parse_args()
    if options.tries is None:
        options.tries = options.runs
    sizes = (options.count, options.runs, options.tries, options.test_seeds, options.jobs)
    if options.sample < 0 or min(sizes) < 1 or options.count > 1000:
        parser.error("the numbers must be positive, and --count at most 1000")
    return options


def main() -> None:
    options = parse_options()
    config = ["--config", str(Path(options.config).resolve())] if options.config else []
    program, mutations = build(options.sample, options.count, [*config, "--profile", options.profile])
    first, verdicts = options.sample * 10_000, []
    with ThreadPoolExecutor(options.jobs) as pool:
        seeds = list(pool.map(lambda it: simulate(program, it, None), commands(first, options.runs)))
        arguments = component_commands(program, first, options.test_seeds)
        tests = list(pool.map(lambda it: simulate(program, it, None), arguments))
        failed = [run for run in seeds + tests if run.failure]
        for run in failed:
            print(f"FAILED without a mutation: quorate-sim {' '.join(run.arguments)}: {run.failure}", flush=True)

        def reaching(runs: list[Run], mutation: int) -> list[Run]:
            return [run for run in runs if mutation in run.reached and not run.failure]

        by_seeds = (pool.submit(examine, program, reaching(seeds, it)[: options.tries], it) for it in mutations)
        by_tests = (pool.submit(examine_by_tests, program, reaching(tests, it), it) for it in mutations)
        for (number, it), *results in list(zip(mutations.items(), by_seeds, by_tests, strict=True)):
            (seed_verdict, seed_evidence), (test_verdict, test_evidence) = (result.result() for result in results)
            verdicts.append((seed_verdict, test_verdict))
            print(f"{number:>3} {it.file}:{it.line} {it.description}")
            print(f"    seeds: {seed_verdict:<9} ({seed_evidence})")
            print(f"    tests: {test_verdict:<9} ({test_evidence})", flush=True)
    print(summarize(verdicts))
    print(f"to run a seed with one mutation: MUTATION=NUMBER {program} --scheduler queue --seed SEED")
    sys.exit(bool(failed))


if __name__ == "__main__":
    main()
