"""Compiles the mutants of all scopes into one set of test binaries, in a copy of the workspace."""

import hashlib
import itertools
import json
import os
import subprocess
import sys
from functools import cache
from pathlib import Path

from tests.mutants.mutate import Source

ROOT = Path(__file__).resolve().parents[2]
WORK = ROOT / "target/mutants"
COPY = WORK / "copy"
# Each crate has its own numbers, so that a change to one does not renumber, and so rebuild, another.
CRATE_MUTANTS_MAX = 1 << 12
# Returns whether a mutant is selected. With MUTANT=0, it lists the mutants that are reached in the file REACHED.
SWITCH = b"""
fn mutant(number: usize) -> bool {
    use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
    static TAKEN: std::sync::LazyLock<usize> =
        std::sync::LazyLock::new(|| std::env::var("MUTANT").unwrap().parse().unwrap());
    static REACHED: [AtomicBool; %d] = [const { AtomicBool::new(false) }; %d];
    let (taken, reached) = (*TAKEN, &REACHED[number %% REACHED.len()]);
    if taken == 0 && !reached.load(Relaxed) && !reached.swap(true, Relaxed) {
        let mut file = std::fs::File::options().append(true).open(std::env::var("REACHED").unwrap()).unwrap();
        std::io::Write::write_all(&mut file, format!("{number} ").as_bytes()).unwrap();
    }
    number == taken
}
""" % (CRATE_MUTANTS_MAX, CRATE_MUTANTS_MAX)


def digest(data):
    return hashlib.sha256(data).hexdigest()[:16]


@cache
def directory_of(crate):
    """Returns a crate's directory in the repository, such as `crates/core/ring` for `ring`."""
    for directory in ROOT.glob(f"crates/*/{crate}"):
        return directory.relative_to(ROOT)
    sys.exit(f"there is no crate {crate}: update SCOPES in run.py")


def parse(patterns):
    """Returns the sources that match patterns such as `ring/**/*.rs`, by their path in the repository."""
    numbers, sources = {}, {}
    for crate, pattern in (pattern.split("/", 1) for pattern in patterns):
        src = ROOT / directory_of(crate) / "src"
        own = numbers.setdefault(crate, itertools.count(len(numbers) * CRATE_MUTANTS_MAX + 1))
        files = [file.relative_to(src) for file in sorted(src.glob(pattern))]
        if not files:
            sys.exit(f"no file matches {crate}/{pattern}: update SCOPES in run.py")
        for file in files:
            if file.name != "lib.rs" and "tests" not in str(file):
                sources[str((src / file).relative_to(ROOT))] = Source(f"{crate}/{file}", (src / file).read_bytes(), own)
    return sources


def put(path, text):
    """Writes a file only if its text differs, because cargo rebuilds by modification time."""
    path.parent.mkdir(parents=True, exist_ok=True)
    if not path.exists() or path.read_bytes() != text:
        path.write_bytes(text)


def copy(sources):
    """Copies all other files, and adds the switch to the mutated crates and to the loom tests, which include their
    files."""
    listed = subprocess.check_output(
        ["git", "ls-files", "-co", "--exclude-standard", "Cargo.*", "bench", "crates", "tests", "xtask"],
        cwd=ROOT,
        text=True,
    )
    files = {file for file in listed.splitlines() if (ROOT / file).is_file()}
    roots = {
        f"{file.split('/src/')[0]}/{root}" for file in sources for root in ("src/lib.rs", "tests/interleavings.rs")
    }
    for file in files - set(sources):
        put(COPY / file, (ROOT / file).read_bytes() + (SWITCH if file in roots else b""))
    for removed in [file for file in COPY.rglob("*") if file.is_file() and str(file.relative_to(COPY)) not in files]:
        removed.unlink()


def cargo(crates):
    command = [
        "cargo",
        "build",
        "--profile=test",
        "--tests",
        "--keep-going",
        "--message-format=json",
        *(f"-pdunlin-{crate}" for crate in crates),
    ]
    environment = {**os.environ, "RUSTFLAGS": "--cap-lints=allow", "CARGO_TARGET_DIR": str(WORK / "target")}
    done = subprocess.run(command, cwd=COPY, env=environment, capture_output=True, text=True)
    return done, [json.loads(line) for line in done.stdout.splitlines()]


def build(sources, crates):
    """Returns the numbers of the mutants that do not compile, and the name, crate and path of each test binary."""
    copy(sources)
    # Finding the mutants that do not compile takes several builds, so they are remembered until their file changes.
    known = WORK / "unviable"
    keys = {
        f"{digest(source.text)} {mutant.name}": mutant.number
        for source in sources.values()
        for mutant in source.mutants
    }
    unviable = {keys[key] for key in known.read_text().splitlines() if key in keys} if known.exists() else set()
    while True:
        for file, source in sources.items():
            put(COPY / file, source.written(unviable))
        done, messages = cargo(crates)
        if done.returncode == 0:
            binaries = [
                (m, Path(m["manifest_path"]).parent.name)
                for m in messages
                if m.get("executable") and m["profile"]["test"]
            ]
            return unviable, [(f"{crate}/{m['target']['name']}", crate, Path(m["executable"])) for m, crate in binaries]
        errors = [
            m["message"] for m in messages if m["reason"] == "compiler-message" and m["message"]["level"] == "error"
        ]
        blamed = [(error, blame(error, sources, unviable)) for error in errors if error["spans"]]
        if not any(numbers for _, numbers in blamed):
            # The code itself is broken, so some mutants may have been blamed wrongly.
            known.unlink(missing_ok=True)
            sys.exit("".join(error["rendered"] for error in errors) or done.stderr)
        unviable.update(*(numbers for _, numbers in blamed))
        known.write_text("".join(f"{key}\n" for key, number in keys.items() if number in unviable))
        print(f"{len(unviable)} mutants do not compile", flush=True)


def blame(error, sources, unviable):
    """Returns the mutant whose text contains a compiler error, or else those of the smallest enclosing switch or
    function."""
    spans = [
        (os.path.normpath(span["file_name"]), span["byte_start"])
        for message in (error, *error["children"])
        for span in message["spans"]
    ]
    places = [(sources[file], at) for file, at in spans if file in sources]
    for part in ("own", "switch", "function"):
        around = [
            m for source, at in places for m in source.mutants if m.number not in unviable and at in getattr(m, part)
        ]
        if around:
            least = min(len(getattr(mutant, part)) for mutant in around)
            return [mutant.number for mutant in around if len(getattr(mutant, part)) == least]
    return []
