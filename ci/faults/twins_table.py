"""Formats the results of the twin runs as a table, of which docs/reference/performance.md shows some columns."""

from collections.abc import Callable, Sequence
from statistics import mean

from twins_rule import Pair
from twins_symptoms import OUTAGE, RECOVERY, Symptom, Symptoms

COLUMNS: dict[str, Callable[[Symptom], bool]] = {
    "No puts (s)": lambda symptom: symptom == OUTAGE,
    # Backups are seconds apart anyway.
    "Longest pause (s)": lambda symptom: symptom.kind == "pause" and symptom.activity != "backup",
    "Errors": lambda symptom: symptom.kind == "error",
    "Lost leases": lambda symptom: symptom.kind == "lost lease",
    "Broken watches": lambda symptom: symptom.kind in ("ended watch", "silent watch", "missed event"),
    "Oldest read (s)": lambda symptom: symptom.kind == "age" and symptom.activity != "backup",
    "Oldest backup (s)": lambda symptom: symptom == Symptom("backup", "age"),
    "Recovery (s)": lambda symptom: symptom == RECOVERY,
}


def total(symptoms: Symptoms, column: str) -> float:
    values = [value for symptom, value in symptoms.items() if COLUMNS[column](symptom)]
    return max(values, default=0) if column.endswith("(s)") else sum(values)


def cell(pairs: Sequence[Pair], column: str) -> str:
    """Returns the means per episode as "etcd / Quorate", in bold if etcd's is lower."""
    theirs, ours = (round(mean(total(pair[n], column) for pair in pairs), 1) for n in range(2))
    return f"**{theirs:g} / {ours:g}**" if theirs < ours else f"{theirs:g} / {ours:g}"


def row(fault: str, pairs: Sequence[Pair]) -> str:
    return f"| `{fault}` | {len(pairs)} | {' | '.join(cell(pairs, column) for column in COLUMNS)} |"


def table(results: dict[str, list[Pair]]) -> str:
    head = [f"| Fault | Runs | {' | '.join(COLUMNS)} |", "|---" * (len(COLUMNS) + 2) + "|"]
    return "\n".join(head + [row(fault, pairs) for fault, pairs in results.items() if pairs])
