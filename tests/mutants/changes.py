"""Finds the lines of the crates that have changed since a commit."""

import re
import subprocess
import sys

from tests.mutants.build import ROOT


def git(*arguments):
    done = subprocess.run(["git", *arguments], cwd=ROOT, capture_output=True, text=True)
    return done.stdout if done.returncode == 0 else sys.exit(done.stderr)


def changed_lines(commit):
    """Returns the numbers of the new and changed lines of each changed file, by its path in the repository.

    It compares with the working tree. A file that was only moved has not changed.
    """
    untracked = git("ls-files", "--others", "--exclude-standard", "crates/*.rs").splitlines()
    changed = {file: set(range(1, (ROOT / file).read_bytes().count(b"\n") + 2)) for file in untracked}
    for line in git("diff", "--find-renames", "-l0", "--unified=0", "--no-prefix", commit, "--", "crates/*.rs").split(
        "\n"
    ):
        if line.startswith("+++ "):
            lines = changed.setdefault(line.removeprefix("+++ "), set())
        elif hunk := re.match(r"@@ \S+ \+(\d+)(?:,(\d+))? @@", line):
            first, count = int(hunk[1]), int(hunk[2] or 1)
            lines.update(range(first, first + count))
    return changed
