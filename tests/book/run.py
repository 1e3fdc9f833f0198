"""Tests the book's links and references to code, and the commands in the book and the README.

DUNLIN_BIN_DIR names a directory with built binaries.
Transcripts marked `<!-- run -->` are run (transcript.py). For all other `dunlin` and `nodetool` commands, such as those
that need systemd or a second machine, the subcommands and options are looked up in `--help`.
"""

import re
import subprocess
import sys
from functools import cache

from tests.support.cluster import ROOT, binaries, run

DOCS = ROOT / "docs"
PAGES = sorted(page for page in DOCS.rglob("*.md") if page.name != "SUMMARY.md")
PAGES_WITH_COMMANDS = [ROOT / "README.md", *PAGES]


def broken_links():
    run("cargo", "xtask", "book", cwd=ROOT, timeout=None)
    for page in PAGES:
        built = ROOT / "target/book" / page.relative_to(DOCS).with_suffix(".html")
        if not built.exists():
            yield f"{page.name} is not in docs/SUMMARY.md"
            continue
        content = re.search(r"<main>.*</main>", built.read_text(), re.S)[0]
        for file, anchor in re.findall(r'(?:href|src)="(?!\w+:)([^"#]*)#?([^"]*)"', content):
            target = built.parent / file if file else built
            if not target.exists() or anchor and f'id="{anchor}"' not in target.read_text():
                yield f"{page.name}: the link to {file}#{anchor} is broken"


def missing_references():
    for code in re.findall(r'= "([A-Z_]+)",', (ROOT / "crates/core/types/src/error.rs").read_text()):
        if f"| `{code}` |" not in (DOCS / "reference/errors.md").read_text():
            yield f"errors.md lacks {code}"
    sources = "".join(
        file.read_text() for directory in ("crates", "tests/tests") for file in (ROOT / directory).rglob("*.rs")
    )
    for last_cell in re.findall(r"\| ([^|]*) \|$", (ROOT / "design/testing/security.md").read_text(), re.M):
        for test in re.findall(r"`(\w+)`", last_cell):
            if f"fn {test}(" not in sources:
                yield f"security.md cites the test {test}, which does not exist"


@cache
def help_of(program, *subcommands):
    done = subprocess.run([binaries() / program, *subcommands, "--help"], capture_output=True, text=True)
    return done.stdout if done.returncode == 0 else ""


def is_known(program, *arguments):
    subcommands = []
    for before, argument in zip(("", *arguments), arguments):
        is_value = before.startswith("--") and f"{before} <" in help_of(program, *subcommands)
        has_subcommands = "commands:\n" in help_of(program, *subcommands).lower()
        if re.fullmatch(r"[a-z][a-z-]*", argument) and not is_value and has_subcommands:
            subcommands.append(argument)
    text = help_of(program, *subcommands)
    return text and all(
        re.search(rf"{option}(?![\w-])", text) for option in re.findall(r"--\w[\w-]*", " ".join(arguments))
    )


def unknown_commands():
    commands = [
        (page, command)
        for page in PAGES_WITH_COMMANDS
        for command in re.findall(r"(?:`|^[$#] | -- |until )((?:dunlin|nodetool) [^`|;&#\n]*)", page.read_text(), re.M)
    ]
    print(f"{len(commands)} commands looked up in --help", flush=True)
    return [
        f"{page.name}: unknown subcommand or option: {command}"
        for page, command in commands
        if not is_known(*command.split())
    ]


def failed_transcripts():
    for page in PAGES_WITH_COMMANDS:
        if "\n<!-- run" in page.read_text():
            if subprocess.run([sys.executable, "-m", "tests.book.transcript", page]).returncode:
                yield f"{page.name}: a transcript fails"


if __name__ == "__main__":
    sys.exit("\n".join([*broken_links(), *missing_references(), *unknown_commands(), *failed_transcripts()]) or None)
