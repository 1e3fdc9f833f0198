"""Runs the transcripts of one page as they are written, in one shell, on a private network and with an empty /mnt.

    <!-- run -->  or  <!-- run: COMMANDS that prepare the example -->
    ```console
    $ a command                  has to succeed, or to fail if it ends in `# fails`
    dunlin> its input
    its output                   if any is shown; `...` stands for anything
    ```

`--context A...` stands for the context printed last. `dunlin local` without a command keeps running in the background,
as in another terminal.
"""

import os
import re
import shlex
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.support.cluster import ROOT, TIMEOUT, binaries, isolate, run

END = "end of command, status"
PRELUDE = """
set -o pipefail
dunlin() {
  [[ $1 = local && $2 != [a-z]* ]] || { command dunlin "$@"; return; }
  local out=$(mktemp -p .)
  env dunlin "$@" > "$out" 2>&1 &
  until grep -qx ready "$out" || ! kill -0 $!; do sleep 0.1; done
  cat "$out"; kill -0 $!
}
"""


class Shell:
    def __init__(self, directory):
        environment = {"PATH": f"{binaries()}:{os.environ['PATH']}", "HOME": directory}
        self.bash = subprocess.Popen(
            ["bash"],
            cwd=directory,
            env=environment,
            text=True,
            bufsize=1,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
        )
        self.context = ""
        self.check(PRELUDE)

    def check(self, command, typed="", expected=""):
        command = re.sub(r"--context \S+\.\.\.", f"--context {self.context}", command)
        signal.signal(signal.SIGALRM, lambda *_: sys.exit(f"$ {command}\ntimed out"))
        signal.alarm(TIMEOUT)
        self.bash.stdin.write(f"{{ {command}\n}} <<< {shlex.quote(typed)}; echo {END} $?\n")
        output = ""
        while END not in output:
            output += self.bash.stdout.readline() or sys.exit(f"$ {command}\n{output}terminated the shell")
        output, status = output.split(END)
        # Progress lines appear only on a slow machine.
        output = re.sub(r"^(.* token ranges|waiting .*) \(\d+ s\)\n", "", output, flags=re.M)
        self.context = [self.context, *re.findall(r'"context": ?"([^"]+)"', output)][-1]
        pattern = ".*".join(re.escape(" ".join(part.split())) for part in (expected or "...").split("..."))
        if (int(status) != 0) != command.endswith("# fails") or not re.fullmatch(pattern, " ".join(output.split())):
            sys.exit(f"$ {command}\n{output}(exit status {int(status)}); the page expects:\n{expected}")


def main(page):
    isolate()
    run("mount", "-t", "tmpfs", "tmpfs", "/mnt")
    commands = 0
    with tempfile.TemporaryDirectory(prefix="dunlin-book.", ignore_cleanup_errors=True) as directory:
        Path(directory, "examples").symlink_to(ROOT / "examples")
        shell = Shell(directory)
        for setup, block in re.findall(
            r"^<!-- run(?::(.*?))? -->\n```console\n(.*?)^```", page.read_text(), re.M | re.S
        ):
            shell.check(setup or ":")
            for command, rest in re.findall(r"^\$ (.*)\n((?:(?!\$ ).*\n)*)", block, re.M):
                typed = re.compile(r"^dunlin> (.*\n)", re.M)
                shell.check(command, "".join(typed.findall(rest)), typed.sub("", rest))
                commands += 1
    print(f"{page.name}: {commands} commands run")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
