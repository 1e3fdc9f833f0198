"""Takes the README's picture of the status page, while `dunlin bench` loads three nodes with half reads and half
writes.

Needs Chromium and an idle machine. Uses a release build, or the binaries in DUNLIN_BIN_DIR.
"""

import argparse
import base64
import json
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from tests.support.cluster import ROOT, Failed, binaries, isolate, wait_until

WIDTH = 1280
# Chromium reads commands of the DevTools protocol from descriptor 3, and responds on 4.
CHROMIUM = """exec chromium --headless --no-sandbox --disable-gpu --disable-dev-shm-usage --no-proxy-server \
    --hide-scrollbars --remote-debugging-pipe --user-data-dir=profile 3<&0 4>&1 >/dev/null 2>&1"""
# Returns the height of the page down to its panel on replication, and hides the sections that this would cut off.
CROP = """const height = document.querySelector('#replication').parentNode.getBoundingClientRect().bottom + 8;
for (const section of document.querySelectorAll('section'))
    if (section.getBoundingClientRect().bottom > height) section.style.visibility = 'hidden';
height"""


class Browser:
    """One tab of a headless Chromium."""

    def __init__(self, directory):
        self.process = subprocess.Popen(
            CHROMIUM, shell=True, cwd=directory, stdin=subprocess.PIPE, stdout=subprocess.PIPE
        )
        self.session, self.received = {}, b""
        tab = self.call("Target.createTarget", url="about:blank")
        self.session = self.call("Target.attachToTarget", **tab, flatten=True)

    def call(self, method, **params):
        self.process.stdin.write(
            json.dumps({"id": 1, "method": method, "params": params, **self.session}).encode() + b"\0"
        )
        self.process.stdin.flush()
        while True:
            while b"\0" not in self.received:
                self.received += self.process.stdout.read1() or sys.exit("Chromium is not installed, or has exited")
            message, self.received = self.received.split(b"\0", 1)
            message = json.loads(message)
            if "error" in message:
                raise Failed(f"{method}: {message['error']}")
            if "id" in message:
                return message["result"]


def start(directory, arguments, file, text):
    """Starts `dunlin` with its output in COMMAND.log, and waits until `file` contains `text`."""
    log, file = directory / f"{arguments[0]}.log", directory / file
    process = subprocess.Popen(
        [binaries() / "dunlin", *arguments], cwd=directory, stdout=log.open("w"), stderr=subprocess.STDOUT
    )
    wait_until(f"dunlin {arguments[0]} has started", lambda: process.poll() is not None or text in file.read_text())
    if process.poll() is not None:
        raise Failed(log.read_text())
    return process


def main():
    parser = argparse.ArgumentParser(prog="python3 -m tests.book.screenshot", description=__doc__)
    parser.add_argument("--output", type=Path, default=ROOT / "docs/pictures/status-page.png")
    parser.add_argument(
        "--seconds", type=float, default=59, help="time for which the page is open; its charts span a minute"
    )
    parser.add_argument("options", nargs="*", help="further options of `dunlin bench`, after `--`")
    args = parser.parse_args()
    # All processes end with this one.
    isolate()
    with tempfile.TemporaryDirectory(prefix="dunlin-screenshot.", ignore_cleanup_errors=True) as directory:
        directory = Path(directory)
        browser = Browser(directory)
        nodes = start(directory, ["local"], "local.log", "\nready\n")
        arguments = [
            "bench",
            "127.0.0.1",
            "127.0.0.2",
            "127.0.0.3",
            "--mix=a",
            "--seconds=86400",
            "--timeline=timeline",
        ]
        load = start(directory, arguments + args.options, "timeline", "\n")
        browser.call("Emulation.setDeviceMetricsOverride", width=WIDTH, height=800, deviceScaleFactor=1, mobile=False)
        browser.call("Page.navigate", url="http://127.0.0.1:7199/")
        time.sleep(args.seconds)
        if load.poll() is not None:
            raise Failed((directory / "bench.log").read_text())
        height = browser.call("Runtime.evaluate", expression=CROP)["result"]["value"]
        picture = browser.call(
            "Page.captureScreenshot", clip={"x": 0, "y": 0, "width": WIDTH, "height": height, "scale": 1}
        )
        args.output.write_bytes(base64.b64decode(picture["data"]))
        print(args.output)
        load.kill()
        for process in (browser.process, nodes):
            process.terminate()
            process.wait()


if __name__ == "__main__":
    main()
