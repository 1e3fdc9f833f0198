"""Mutation testing: each changed operator or result must fail a test.

    pip install tree-sitter==0.27.0 tree-sitter-rust==0.24.2

The mutants of all scopes are compiled once, in a copy under target/mutants, and a variable selects one at run time.
Each is run only against the tests that reach it, and first against those that have killed the most in the least time.

A run may be interrupted, and continues where it stopped. A killed mutant is tried again if its file has changed or the
test that killed it is gone, and a survivor if a test binary has changed.

Exit status 1 if a surviving mutant is not justified in survivors.txt, or if that file lists one that does not survive.
"""

import argparse
import json
import os
import signal
import subprocess
import sys
import tempfile
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from tests.mutants.build import COPY, ROOT, WORK, build, digest, directory_of, parse

# The files that each scope mutates, and the crates whose tests may kill its mutants.
SCOPES = {
    "types": (
        ["types/**/*.rs"],
        ["types", "ring", "cql", "planner", "peers", "replication", "ranges", "paxos", "cas", "watch", "cluster"],
    ),
    "ring": (["ring/**/*.rs"], ["ring", "peers", "replication"]),
    "ranges": (["ranges/**/*.rs"], ["ranges", "peers", "replication", "cas"]),
    "fanout": (
        ["peers/levels.rs", "peers/mask.rs"]
        + [f"replication/quorum/{name}.rs" for name in ("tracker", "responses", "calls", "fanout")],
        ["peers", "replication", "cas", "watch"],
    ),
    "routing": (
        ["replication/quorum/target.rs", "replication/quorum/fallback.rs", "peers/view/replica_set.rs"],
        ["peers", "replication", "cas", "watch"],
    ),
    "paxos": (["paxos/**/*.rs", "cas/acceptor.rs", "cas/proposer/round.rs"], ["paxos", "cas"]),
}
# In seconds of CPU time: the part of a test that counts, and the total test time per mutant.
TEST_MAX, MUTANT_MAX = 4, 12
# Exit codes of `timeout` at its own limit, and at that of CPU time. The reported CPU time can be well below the latter.
STOPPED = (124, -signal.SIGKILL, 128 + signal.SIGKILL)


@dataclass
class Test:
    binary: str
    crate: str
    program: Path
    name: str
    # CPU time without a mutant, in seconds, and the mutants that it reached in that time.
    took: float = 0
    reached: frozenset = frozenset()
    is_slow: bool = False

    def __str__(self):
        return f"{self.binary} {self.name}"

    def run(self, mutant, seconds, reached=""):
        """Returns whether the test passed, whether it was stopped after `seconds` of CPU time, and the CPU time."""
        environment = {
            "MUTANT": str(mutant),
            "REACHED": reached,
            "PROPTEST_RNG_SEED": "1",
            "PROPTEST_MAX_SHRINK_ITERS": "0",
            "PROPTEST_DISABLE_FAILURE_PERSISTENCE": "1",
        }
        # A mutant may loop and allocate forever. A limit on CPU time does not depend on the machine's load. `timeout`
        # starts a process group, so that an interrupt does not make the test fail.
        command = [
            "/usr/bin/timeout",
            str(20 * seconds),
            "/usr/bin/prlimit",
            f"--as={4 << 30}",
            f"--cpu={seconds}",
            "--core=0",
            self.program,
            "--include-ignored",
            "--exact",
            self.name,
        ]
        child = subprocess.Popen(
            command,
            cwd=COPY / directory_of(self.crate),
            env=environment,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
        )
        _, status, usage = os.wait4(child.pid, 0)
        child.returncode = os.waitstatus_to_exitcode(status)
        return child.returncode == 0, child.returncode in STOPPED, usage.ru_utime + usage.ru_stime

    def kills(self, mutant):
        passed, was_stopped, _ = self.run(mutant.number, TEST_MAX if self.is_slow else 2 + int(3 * self.took))
        return not passed and not (self.is_slow and was_stopped)


class Journal(dict):
    """Results that outlast the run. Each is appended to a file as soon as it is known."""

    def __init__(self, path):
        lines = path.read_text().splitlines(keepends=True) if path.exists() else []
        super().__init__(json.loads(line) for line in lines if line.endswith("\n"))
        path.write_text("".join(json.dumps(item) + "\n" for item in self.items()))
        self.path = path

    def add(self, key, value):
        self[key] = value
        with self.path.open("a") as file:
            file.write(json.dumps([key, value]) + "\n")


def version(program):
    return f"{program.name} {program.stat().st_mtime_ns}"


def survey(test, journal):
    """Runs a test without a mutant, to find its duration and the mutants that it reaches: none if it fails."""
    if journal.get(str(test), [None])[0] != version(test.program):
        with tempfile.NamedTemporaryFile("r") as file:
            passed, was_stopped, took = test.run(0, TEST_MAX, file.name)
            journal.add(
                str(test), [version(test.program), passed, was_stopped, took, list(map(int, file.read().split()))]
            )
    _, passed, test.is_slow, test.took, reached = journal[str(test)]
    if passed or test.is_slow:
        test.reached = frozenset(reached)
    else:
        print(f"skipped because it fails without a mutant: {test}", flush=True)


class Trial:
    """Tries the mutants of one source file."""

    def __init__(self, source, tests, journal):
        self.crate, self.tests, self.journal = source.name.split("/")[0], {str(test): test for test in tests}, journal
        self.source = digest(source.text)
        self.binaries = digest(repr(sorted({version(test.program) for test in tests})).encode())
        self.killed, self.missed = Counter(), Counter()

    def survives(self, mutant):
        source, binaries, killer = self.journal.get(mutant.name, [None] * 3)
        if source != self.source or not (killer in self.tests if killer else binaries == self.binaries):
            killer = self.find_killer(mutant, killer)
            self.journal.add(mutant.name, [self.source, self.binaries, killer])
        return not killer

    def find_killer(self, mutant, last_killer):
        def order(name):
            test = self.tests[name]
            return (
                name != last_killer,
                test.is_slow,
                test.crate != self.crate,
                test.took * (1 + self.missed[name]) / (1 + self.killed[name]),
            )

        spent = 0
        for name in sorted((name for name, test in self.tests.items() if mutant.number in test.reached), key=order):
            if spent >= MUTANT_MAX:
                break
            if self.tests[name].kills(mutant):
                self.killed[name] += 1
                return name
            self.missed[name] += 1
            spent += self.tests[name].took
        return None


def select(scope, sources):
    """Returns the scope's mutants, each after its source."""
    crate_and_pattern = (pattern.split("/", 1) for pattern in SCOPES[scope][0])
    paths = {
        path for crate, pattern in crate_and_pattern for path in (ROOT / directory_of(crate) / "src").glob(pattern)
    }
    in_scope = [source for file, source in sources.items() if ROOT / file in paths]
    return [(source, mutant) for source in in_scope for mutant in source.mutants]


def try_scope(scope, selected, unviable, binaries, pool):
    """Returns the selected mutants that compile, and those of them that survive."""
    surveys, verdicts = Journal(WORK / "surveys"), Journal(WORK / "verdicts")
    tests = [
        Test(binary, crate, program, line.removesuffix(": test"))
        for binary, crate, program in binaries
        if crate in SCOPES[scope][1]
        for line in subprocess.check_output([program, "--list", "--format=terse"], text=True).splitlines()
    ]
    list(pool.map(lambda test: survey(test, surveys), tests))
    trials = {source: Trial(source, tests, verdicts) for source in {source for source, _ in selected}}
    work = [(trials[source], mutant) for source, mutant in selected if mutant.number not in unviable]
    print(f"{scope}: {len(work)} mutants, {len(tests)} tests", flush=True)
    survivors = []
    for done, ((_, mutant), survived) in enumerate(
        zip(work, pool.map(lambda item: item[0].survives(item[1]), work)), 1
    ):
        survivors += [mutant] * survived
        if done % 100 == 0:
            print(f"{scope}: {done} tried, {len(survivors)} survive", flush=True)
    return [mutant for _, mutant in work], survivors


def main():
    parser = argparse.ArgumentParser(
        prog="python3 -m tests.mutants.run", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("scopes", nargs="*", metavar="SCOPE", help=f"{', '.join(SCOPES)} (default: all)")
    parser.add_argument(
        "--list", action="store_true", help="print the mutants and check the names in survivors.txt, without compiling"
    )
    parser.add_argument("--fresh", action="store_true", help="discard the verdicts of earlier runs")
    parser.add_argument("--jobs", type=int, default=os.cpu_count(), help="number of tests that run at a time")
    arguments = parser.parse_args()
    if unknown := set(arguments.scopes) - set(SCOPES):
        parser.error(f"unknown scope {unknown.pop()}; the scopes are {', '.join(SCOPES)}")
    sources = parse([pattern for patterns, _ in SCOPES.values() for pattern in patterns])
    scopes = {scope: select(scope, sources) for scope in arguments.scopes or SCOPES}
    justified = {
        line.strip()
        for line in Path(__file__).with_name("survivors.txt").read_text().splitlines()
        if line.startswith(" ")
    }
    names = {mutant.name for source in sources.values() for mutant in source.mutants}
    problems = [f"listed in survivors.txt but not in the code: {name}" for name in sorted(justified - names)]
    if arguments.list:
        print("\n".join(f"{mutant.name}\t{mutant.line}" for selected in scopes.values() for _, mutant in selected))
        sys.exit("\n".join(problems) or None)

    WORK.mkdir(parents=True, exist_ok=True)
    if arguments.fresh:
        (WORK / "verdicts").unlink(missing_ok=True)
    unviable, binaries = build(sources, sorted({crate for _, crates in SCOPES.values() for crate in crates}))
    table = [
        "| scope | mutants | killed | justified | other survivors | seconds in this run |",
        "|---|---|---|---|---|---|",
    ]
    with ThreadPoolExecutor(arguments.jobs) as pool:
        for scope, selected in scopes.items():
            start = time.monotonic()
            mutants, survivors = try_scope(scope, selected, unviable, binaries, pool)
            others = [mutant for mutant in survivors if mutant.name not in justified]
            problems += [f"survives, at line {mutant.line}: {mutant.name}" for mutant in others]
            problems += [
                f"listed in survivors.txt but killed: {m.name}"
                for m in mutants
                if m.name in justified and m not in survivors
            ]
            table.append(
                f"| {scope} | {len(mutants)} | {len(mutants) - len(survivors)} | "
                f"{len(survivors) - len(others)} | {len(others)} | {time.monotonic() - start:.0f} |"
            )
    print("\n".join(table))
    sys.exit("\n".join(problems) or None)


if __name__ == "__main__":
    main()
