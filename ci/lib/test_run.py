#!/usr/bin/env python3
"""Tests ci/run with small tables of real commands."""

import json
import os
import re
import signal
import subprocess
import tempfile
import unittest
from pathlib import Path

import table
from polling import wait

REPOSITORY = Path(__file__).resolve().parents[2]
# Leaves an orphan in its own session that ignores SIGTERM, and saves its process ID.
ORPHAN = """(setsid sh -c 'trap "" TERM; echo $$ >$OUT/id; mv $OUT/id $OUT/pid; exec sleep 300' >/dev/null 2>&1 &)
until [ -e $OUT/pid ]; do sleep 0.1; done
"""


def row(name: str, command: str, extra: str = "", tier: str = "merge", minutes: float = 2) -> str:
    return f'[{name}]\ntier = "{tier}"\nminutes = {minutes}\ncommand = {json.dumps(command)}\n{extra}\n'


class Runner(unittest.TestCase):
    def setUp(self) -> None:
        self.out = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.env = {"PATH": f"{self.out}:{os.environ['PATH']}"}
        self.env |= dict.fromkeys(("OUT", "TMPDIR", "CARGO_TARGET_DIR"), str(self.out))

    def start(self, rows: str, *arguments: str) -> subprocess.Popen[str]:
        (self.out / "jobs.toml").write_text(rows)
        command = ["env", "--default-signal", str(REPOSITORY / "ci/run"), "--table=jobs.toml", *arguments]
        return subprocess.Popen(
            command, cwd=self.out, env=self.env, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
        )

    def expect(self, code: int, rows: str, *arguments: str) -> str:
        process = self.start(rows, *arguments)
        output = process.communicate(timeout=180)[0]
        self.assertEqual(process.returncode, code, output)
        return output

    def write_program(self, name: str, script: str) -> None:
        (self.out / name).write_text(f"#!/bin/sh\n{script}\n")
        (self.out / name).chmod(0o755)

    def git(self, *arguments: str) -> None:
        identity = ["-c", "user.name=Test", "-c", "user.email=test@example.com"]
        subprocess.run(["git", *identity, *arguments], cwd=self.out, env=self.env, check=True, capture_output=True)

    def commit(self, rows: str, *files: str) -> None:
        """Commits the table and these files, which are created or changed. The first call creates the repository."""
        (self.out / "jobs.toml").write_text(rows)
        self.edit(*files)
        self.git("init", "--initial-branch=main")
        self.git("add", "jobs.toml", *files)
        self.git("commit", "--message=Edit")

    def edit(self, *files: str) -> None:
        for path in (self.out / file for file in files):
            path.parent.mkdir(parents=True, exist_ok=True)
            with path.open("a") as file:
                file.write("edited\n")

    def changed(self, rows: str, *flags: str) -> list[str]:
        return re.findall(r"(?m)^(\S+) +\w+ +\d+ min", self.expect(0, rows, "changed", "--list", *flags))

    def orphan_has_ended(self) -> bool:
        return not Path("/proc", (self.out / "pid").read_text().strip()).exists()

    def test_a_tier_continues_after_a_failure(self) -> None:
        rows = row("a", "(exit 7) | cat; true") + row("b", "true") + row("c", "true", tier="nightly")
        self.assertRegex(self.expect(1, rows, "merge"), r"\na +FAILED with exit code 7 .*\nb +passed .*\n$")

    def test_a_resumed_run_skips_only_jobs_that_have_passed_on_the_same_source(self) -> None:
        self.write_program("git", "echo first commit")
        rows = row("a", "echo ran a", "size = { full = 2, reduced = 1 }") + row("b", "echo ran b; false")
        rows += row("c", "echo ran c; if mkdir $OUT/c; then sleep 300; fi")
        process = self.start(rows, "merge", "--resume")
        wait("the last job has started", (self.out / "c").exists)
        process.kill()
        process.communicate(timeout=60)

        output = self.expect(1, rows, "merge", "--resume")
        self.assertEqual(re.findall(r"ran (\w)", output), ["b", "c"])
        self.assertRegex(output, r"\na +passed .* in an earlier run")
        for flags in ([], ["--resume", "--reduced"], ["--resume", "--day=1"]):
            self.assertIn("ran a", self.expect(0, rows, "a", *flags))
        self.write_program("git", "echo second commit")
        self.assertIn("ran a", self.expect(0, rows, "a", "--resume"))

    def test_no_pass_is_recorded_after_an_edit_of_the_source(self) -> None:
        self.write_program("git", f"if [ -e {self.out}/edit ]; then echo edited; fi")
        rows = row("a", "touch $OUT/edit") + row("b", "rm $OUT/edit")
        for _ in range(2):
            self.assertEqual(self.expect(0, rows, "merge", "--resume").count("not recorded"), 2)

    def test_files_select_the_jobs_of_their_paths(self) -> None:
        rows = row("directory", "true", 'paths = ["core"]\nmerge = {}', tier="nightly")
        rows += row("module", "true", 'paths = ["*/src/lease*"]') + row("script", "true || ci/test.sh")
        self.commit(rows, "core/src/lease.rs", "core-2/lib.rs")
        for file, expected in (
            ("core/src/lease.rs", ["directory", "module"]),
            ("core/.ä b", ["directory"]),
            ("node/src/lease/timer.rs", ["module"]),
            ("node/member/src/lease.rs", []),
            ("core-2/lib.rs", []),
            ("ci/test.sh", ["script"]),
        ):
            self.edit(file)
            self.assertEqual(self.changed(rows), expected, file)
            self.git("stash", "--include-untracked")

    def test_the_changes_are_those_since_the_branch_has_left_its_base(self) -> None:
        rows = "".join(row(name, "true", f'paths = ["{name}"]') for name in "abcd")
        self.commit(rows, "a", "b")
        self.git("branch", "work")
        self.commit(rows, "a")
        self.git("switch", "work")
        self.git("mv", "b", "c")
        self.commit(rows)
        self.assertEqual(self.changed(rows), ["b", "c"])
        self.assertEqual(self.changed(rows, "--base=HEAD"), [])
        self.assertEqual(self.changed(rows + "background = true\n" + row("e", "true"), "--base=HEAD"), ["d", "e"])
        self.git("update-ref", "refs/remotes/origin/main", "HEAD")
        self.assertEqual(self.changed(rows), [])
        self.assertIn("check --base", self.expect(2, rows, "changed", "--base=missing"))

    def test_affected_jobs_run_at_their_reduced_size(self) -> None:
        rows = row("a", 'echo "size $size"; false', 'paths = ["src"]\nsize = { full = 2, reduced = 1 }') + row(
            "b", "true"
        )
        self.commit(rows)
        self.assertEqual(self.expect(0, rows, "changed"), "ci/run: no change affects a job\n")
        self.edit("src/lib.rs")
        self.assertRegex(
            self.expect(1, rows, "changed"), r"(?s)a is affected by src/lib.rs\n.*size 1\n.*\na +FAILED[^\n]*\n$"
        )

    def test_the_lint_reports_files_without_a_job_and_paths_without_a_file(self) -> None:
        self.commit(row("a", "true", 'paths = ["**", "jobs.toml", "src", "moved"]'), "src/lib.rs", "new.sh")
        command = [REPOSITORY / "ci/lint/job-paths.py", self.out / "jobs.toml"]
        result = subprocess.run(command, env=self.env, capture_output=True, text=True, check=False)
        self.assertEqual(result.returncode, 1)
        problems = [line.partition(":")[0] for line in result.stderr.splitlines()]
        self.assertEqual(problems, ["new.sh selects no job", "moved matches no tracked file"])

    def test_sizes_and_seeds(self) -> None:
        rows = row("a", 'seeds "$size"', "size = { full = 100, reduced = 2 }")
        for flags, seeds in (([], "300..400"), (["--reduced"], "6..8"), (["--size=5"], "15..20")):
            self.assertIn(f"\n{seeds}\n", self.expect(0, rows, "a", "--day=3", *flags))

    def test_an_earlier_tier_runs_a_job_with_its_own_size_and_fixed_seeds(self) -> None:
        fields = 'size = { full = 100, reduced = 10 }\nvariables = { WORD = "long" }\n'
        fields += 'merge = { size = 2, variables = { WORD = "short" } }\nrelease = { day = 1 }'
        rows = row("a", 'echo "$WORD $(seeds "$size")"', fields, tier="nightly")
        for name, expected in (
            ("merge", "short 0..2"),
            ("a:merge", "short 0..2"),
            ("--tier=release", "long 100..200"),
            ("a", "long 300..400"),
        ):
            self.assertEqual(re.findall(r"(?m)^\w+ \d+\.\.\d+$", self.expect(0, rows, name, "--day=3")), [expected])

    def test_the_time_limit_kills_every_process(self) -> None:
        self.assertIn("FAILED: timed out", self.expect(1, row("a", ORPHAN + "sleep 300", minutes=0.1), "a"))
        self.assertTrue(self.orphan_has_ended())

    def test_a_passed_job_leaves_no_process(self) -> None:
        self.expect(0, row("a", ORPHAN), "a")
        self.assertTrue(self.orphan_has_ended())

    def test_stopping_the_runner_stops_its_jobs(self) -> None:
        rows = row("a", ORPHAN + "sleep 300", "background = true") + row("b", "sleep 300") + row("c", "echo late")
        for number in (signal.SIGINT, signal.SIGKILL):
            process = self.start(rows, "merge")
            wait("the job has started", (self.out / "pid").exists)
            process.send_signal(number)
            self.assertNotIn("late", process.communicate(timeout=60)[0])
            self.assertNotEqual(process.returncode, 0)
            wait("the orphan has ended", self.orphan_has_ended)
            (self.out / "pid").unlink()

    def test_a_background_job_overlaps_others_until_one_needs_an_idle_machine(self) -> None:
        slow = "until [ -e $OUT/b ]; do sleep 0.1; done; sleep 1; nice; touch $OUT/a; false"
        rows = row("a", slow, "background = true") + row("b", "touch $OUT/b")
        output = self.expect(1, rows + row("c", "test -e $OUT/a", 'needs = ["idle"]'), "merge")
        self.assertRegex(output, r"(?s)\n19\n.*\na +FAILED with exit code 1.*\nb +passed.*\nc +passed")

    def test_a_background_job_has_its_own_session_and_outlasts_jobs_that_run_together(self) -> None:
        session = "python3 -c 'import os; print(os.getsid(0))' >$OUT/{}; "
        rows = row("a", session.format("a") + "until [ -e $OUT/c ]; do sleep 0.1; done", "background = true", minutes=1)
        rows += row("b", session.format("b"), "together = true") + row("c", "touch $OUT/c")
        self.expect(0, rows, "merge")
        self.assertNotEqual((self.out / "a").read_text(), (self.out / "b").read_text())

    def test_two_background_jobs_overlap(self) -> None:
        meet = "touch $OUT/{}; until [ -e $OUT/{} ]; do sleep 0.1; done"
        rows = [row(name, meet.format(name, other), "background = true") for name, other in ("ab", "ba")]
        self.expect(0, "".join(rows), "merge")

    def test_jobs_run_together_after_the_background_and_before_later_jobs(self) -> None:
        meet = "test -e $OUT/a; touch $OUT/{}; until [ -e $OUT/{} ]; do sleep 0.1; done; sleep 1; nice | tee -a $OUT/n"
        rows = row("a", "sleep 1; touch $OUT/a", "background = true")
        for name, other in ("bc", "cb"):
            rows += row(name, meet.format(name, other), 'together = true\nneeds = ["idle"]', minutes=1)
        output = self.expect(0, rows + row("d", "test $(wc -l <$OUT/n) = 2"), "merge")
        self.assertEqual(output.count(f"\n{os.nice(0)}\n"), 2)

    def test_the_cpu_time_includes_orphans_but_no_waiting(self) -> None:
        spin = "(python3 -c 'import time\nwhile time.process_time() < 3: pass' && touch $OUT/done &)\n"
        rows = row("a", spin + "until [ -e $OUT/done ]; do sleep 0.5; done") + row("b", "sleep 3")
        found = re.findall(r"passed after (\d+) s, using (\d+) s of CPU", self.expect(0, rows, "merge"))
        self.assertEqual([(int(wall) >= 3, int(cpu) >= 3) for wall, cpu in found], [(True, True), (True, False)])

    def test_a_job_hides_the_tier_of_the_same_name(self) -> None:
        rows = row("a", "false", tier="release") + row("release", "true", tier="nightly")
        self.assertIn("pass --tier release", self.expect(0, rows, "release"))
        self.assertRegex(self.expect(1, rows, "--tier=release"), r"--day \d+\na +FAILED.*\n$")

    def test_tests_are_excluded_by_their_reason(self) -> None:
        output = self.expect(0, row("a", "ignored_for 'needs (fish|chromium)'"), "a")
        self.assertIn("--skip=fish_completes_with_descriptions\n", output)
        self.assertNotIn("zsh", output)

    def test_a_skipped_test_fails(self) -> None:
        self.assertIn("this needs luck", self.expect(1, row("a", ". ci/lib/needs.sh; skip luck"), "a"))

    def test_a_filter_must_match_a_test(self) -> None:
        for count, code in ((0, 1), (1, 0)):
            self.write_program("cargo", f"echo 'test result: ok. {count} passed; 0 failed; 0 ignored'")
            self.expect(code, row("a", "tests renamed::"), "a")

    def test_jobs_that_are_left_out_are_named(self) -> None:
        rows = row("a", "false", 'needs = ["root"]') + row("b", "true")
        self.assertRegex(self.expect(0, rows, "merge", "--without=root"), r"\na +left out, because it needs root")
        matrix = json.loads(self.expect(0, rows, "--json"))
        self.assertEqual(matrix, [{"name": "a", "root": True}, {"name": "b", "root": False}])

    def test_the_list_describes_jobs_on_a_terminal_or_on_request(self) -> None:
        rows = row("a", "true", 'needs = ["root"]\ndescription = "Does nothing."')
        line = "a                          merge      2 min  root\n"
        self.assertEqual(self.expect(0, rows, "--list"), line)
        self.assertEqual(self.expect(0, rows, "--list", "--verbose"), line + "    Does nothing.\n")
        reader, writer = os.openpty()
        with os.fdopen(reader) as screen:
            with os.fdopen(writer, "w") as terminal:
                command = [str(REPOSITORY / "ci/run"), "--table=jobs.toml", "--list"]
                subprocess.run(command, cwd=self.out, stdout=terminal, check=True)
            self.assertEqual([screen.readline(), screen.readline()], [line, "    Does nothing.\n"])

    def test_a_program_is_built_once_unless_it_is_prebuilt(self) -> None:
        rows = "".join(row(name, "$QUORATE_BIN", 'needs = ["quorate"]') for name in "ab")
        self.write_program("cargo", "echo building; install -D /bin/true $OUT/debug/quorate")
        self.assertEqual(self.expect(0, rows, "merge").count("building"), 1)
        # The program of the earlier build must not hide this failure.
        self.write_program("cargo", "exit 101")
        self.expect(1, rows, "a")
        self.write_program("quorate", "echo prebuilt")
        self.env["QUORATE_PROGRAMS"] = str(self.out)
        self.assertIn("prebuilt", self.expect(0, rows, "a"))

    def test_mistakes_are_explained(self) -> None:
        for rows, argument, message in (
            (row("a", "true"), "b", "no job or tier is named b"),
            (row("a", "true"), "nightly", "no job is selected"),
            (row("a", "true", tier="weekly"), "a", "job a: tier must be"),
            (row("a", "true", "need = []"), "a", "'need'"),
            (row("a", "true", "size = { full = 1 }"), "a", "size must have"),
            (row("a", "true", 'paths = "core"'), "a", "paths must be"),
            (row("changed", "true"), "changed", "cannot be named"),
            (row("a", "true"), "--base=main", "--base needs"),
            (row("a", "true", "description = 1"), "a", "description must be"),
            (row("a", "true", "release = {}"), "a", "release must be an earlier tier"),
            (row("a", "true", 'merge = { command = "x" }', tier="nightly"), "a", "the same command"),
            (row("a", "true") * 2, "a", "line 6"),
        ):
            self.assertIn(message, self.expect(2, rows, argument))
        self.assertIn("how to provide 'luck'", self.expect(1, row("a", "true", 'needs = ["luck"]'), "a"))

    def test_the_real_table_leads_to_scripts(self) -> None:
        for job in table.load(REPOSITORY / "ci/jobs.toml"):
            subprocess.run(["bash", "-n", "-c", job.command], check=True)
            self.assertRegex(job.description, r"^[A-Z].*\.$", f"{job.name} needs a sentence as its description")
            self.assertEqual(bool(job.size), "$size" in job.command, job.name)
            for path in job.scripts:
                self.assertTrue((REPOSITORY / path).exists(), path)


if __name__ == "__main__":
    unittest.main()
