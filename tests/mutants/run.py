#!/usr/bin/env python3
"""Mutation testing of dunlin-types, dunlin-ring and the quorum trackers: each changed operator or result must fail a test.

    pip install tree-sitter==0.27.0 tree-sitter-rust==0.24.2
    tests/mutants/run.py [--again]        --again: only those that survived the last run

All mutants are compiled at once, in a copy under target/mutants; each is run against the tests that reach it, fastest first.
Exit status 1 if a surviving mutant is not justified in survivors.txt, or if that file lists one that does not survive.
"""

import hashlib
import itertools
import json
import os
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

sys.dont_write_bytecode = True
from mutate import Source  # noqa: E402

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
WORK = ROOT / "target/mutants"
COPY = WORK / "copy"
MUTATED = {"types": ["**/*.rs"], "ring": ["**/*.rs"], "replication": ["quorum/levels.rs", "quorum/tracker.rs"]}
TESTED = [*MUTATED, "cql"]
# In seconds: slower tests are skipped, and the total test time per mutant.
TEST_MAX, MUTANT_MAX = 4, 12
SWITCH = """
fn mutant(number: usize) -> bool {
    use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
    static TAKEN: std::sync::LazyLock<usize> = std::sync::LazyLock::new(|| std::env::var("MUTANT").unwrap().parse().unwrap());
    static REACHED: [AtomicBool; 1 << 14] = [const { AtomicBool::new(false) }; 1 << 14];
    if *TAKEN == 0 && !REACHED[number].load(Relaxed) && !REACHED[number].swap(true, Relaxed) {
        let mut file = std::fs::File::options().append(true).open(std::env::var("REACHED").unwrap()).unwrap();
        std::io::Write::write_all(&mut file, format!("{number} ").as_bytes()).unwrap();
    }
    number == *TAKEN
}
"""


def put(path, text):
    """Writes a file only if its text differs, because cargo rebuilds by modification time."""
    path.parent.mkdir(parents=True, exist_ok=True)
    if not path.exists() or path.read_bytes() != text:
        path.write_bytes(text)


def cargo(*arguments, crates):
    profile = ["profile.dev.debug=false", "profile.dev.opt-level=0", 'profile.dev.package."*".opt-level=0', "profile.dev.package.dunlin-ring.opt-level=1"]
    command = ["cargo", *arguments, "--offline", "--message-format=json", *(f"--config={line}" for line in profile), *(f"-pdunlin-{c}" for c in crates)]
    environment = {**os.environ, "RUSTFLAGS": "--cap-lints=allow", "CARGO_TARGET_DIR": str(WORK / "target")}
    done = subprocess.run(command, cwd=COPY, env=environment, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True)
    return done.returncode == 0, [json.loads(line) for line in done.stdout.splitlines()]


def build():
    """Returns the mutants that compile, and the test binaries."""
    numbers, sources = itertools.count(1), {}
    for crate, patterns in MUTATED.items():
        src = ROOT / f"crates/dunlin-{crate}/src"
        for file in sorted(file for pattern in patterns for file in src.glob(pattern) if file.name != "lib.rs"):
            sources[str(file.relative_to(ROOT))] = Source(f"{crate}/{file.relative_to(src)}", file.read_bytes(), numbers)
    files = subprocess.check_output(["git", "ls-files", "-co", "--exclude-standard", "Cargo.*", "crates", "tests", "xtask"], cwd=ROOT, text=True)
    roots = {f"crates/dunlin-{crate}/src/lib.rs" for crate in MUTATED}
    for file in set(files.splitlines()) - set(sources):
        put(COPY / file, (ROOT / file).read_bytes() + (SWITCH.encode() if file in roots else b""))
    # Finding the mutants that do not compile takes several builds, so the result is cached by a hash of the sources.
    known = WORK / f"unviable-{hashlib.sha256(repr([(s.text, [m.name for m in s.mutants]) for s in sources.values()]).encode()).hexdigest()[:16]}"
    unviable = set(map(int, known.read_text().split())) if known.exists() else set()
    while True:
        for file, source in sources.items():
            put(COPY / file, source.written(unviable))
        is_built, messages = cargo("test", "--no-run", "--tests", crates=TESTED)
        if is_built:
            known.write_text(" ".join(map(str, unviable)))
            viable = [mutant for source in sources.values() for mutant in source.mutants if mutant.number not in unviable]
            return viable, [(m["executable"], Path(m["manifest_path"]).parent) for m in messages if m.get("executable") and m["profile"]["test"]]
        errors = [m["message"] for m in messages if m["reason"] == "compiler-message" and m["message"]["level"] == "error"]
        blamed = {number for error in errors for number in blame(error, sources, unviable)}
        if not blamed:
            sys.exit("".join(error["rendered"] for error in errors) or "cargo fails: try `cargo fetch`")
        unviable |= blamed
        print(f"{len(unviable)} mutants do not compile", flush=True)


def blame(error, sources, unviable):
    """Returns the mutant whose text contains a compiler error, or else the mutants of the smallest enclosing switch."""
    places = [(sources[span["file_name"]], span["byte_start"]) for span in error["spans"] if span["file_name"] in sources]
    for part in ("own", "switch"):
        around = [m for source, at in places for m in source.mutants if m.number not in unviable and at in getattr(m, part)]
        if around:
            least = min(len(getattr(mutant, part)) for mutant in around)
            return [mutant.number for mutant in around if len(getattr(mutant, part)) == least]
    return []


def passes(test, mutant, seconds, reached=""):
    program, directory, name = test
    environment = {"MUTANT": str(mutant), "REACHED": reached, "PROPTEST_RNG_SEED": "1", "PROPTEST_MAX_SHRINK_ITERS": "0", "PROPTEST_DISABLE_FAILURE_PERSISTENCE": "1"}
    # A mutant may loop and allocate forever. A limit on CPU time does not depend on the machine's load.
    command = ["/usr/bin/prlimit", f"--as={4 << 30}", f"--cpu={seconds}", "--core=0", program, "--include-ignored", "--exact", name]
    child = subprocess.Popen(["/usr/bin/timeout", str(20 * seconds), *command], cwd=directory, env=environment, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    _, child.returncode, usage = os.wait4(child.pid, 0)
    return child.returncode == 0, usage.ru_utime + usage.ru_stime


def survey(test):
    """Returns a test's duration, the test, and the mutants that it reaches (none if it fails or is too slow)."""
    with tempfile.NamedTemporaryFile("r") as reached:
        passed, took = passes(test, 0, TEST_MAX, reached.name)
        if not passed:
            print(f"skipped because it fails or takes more than {TEST_MAX} s: {test[2]}", flush=True)
        return took, test, set(map(int, reached.read().split())) if passed else set()


def survives(mutant, tests):
    spent = 0
    for took, test, reached in tests:
        if mutant.number in reached and spent < MUTANT_MAX:
            if not passes(test, mutant.number, 2 + int(3 * took))[0]:
                return False
            spent += took
    return True


def main():
    start = time.monotonic()
    mutants, programs = build()
    last = WORK / "survivors"
    if "--again" in sys.argv:
        names = {line.split("\t")[0] for line in last.read_text().splitlines()}
        mutants = [mutant for mutant in mutants if mutant.name in names]
    listed = [(program, directory, line.removesuffix(": test")) for program, directory in programs
              for line in subprocess.check_output([program, "--list", "--format=terse"], text=True).splitlines()]
    with ThreadPoolExecutor(os.cpu_count()) as pool:
        tests = sorted(pool.map(survey, listed), key=lambda test: test[0])
        print(f"{len(mutants)} mutants, {len(tests)} tests", flush=True)
        survivors = []
        for done, (mutant, survived) in enumerate(zip(mutants, pool.map(lambda mutant: survives(mutant, tests), mutants)), 1):
            survivors += [mutant] * survived
            if done % 200 == 0:
                print(f"{done} tried, {len(survivors)} survive", flush=True)
    last.write_text("".join(f"{mutant.name}\t{mutant.line}\n" for mutant in survivors))
    justified = {line.strip() for line in (HERE / "survivors.txt").read_text().splitlines() if line.startswith(" ")}
    problems = [f"survives, at line {mutant.line}: {mutant.name}" for mutant in survivors if mutant.name not in justified]
    problems += [f"listed in survivors.txt but killed: {name}" for name in sorted(justified - {mutant.name for mutant in survivors})]
    print(f"{len(mutants) - len(survivors)} of {len(mutants)} mutants killed, in {time.monotonic() - start:.0f} s")
    sys.exit("\n".join(problems) or None)


if __name__ == "__main__":
    main()
