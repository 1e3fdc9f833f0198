"""Samples the resources of a node, and decides whether they grow too fast."""

import re
import statistics
import time
from contextlib import suppress
from os import path, walk
from pathlib import Path

from tests.support.cluster import Failed

MIB = 1 << 20
# In a shorter run, caches are still filling and the first purges are still to come after the first third.
VERDICT_MINUTES_MIN = 90
# From the second third of a run to the last, a mean may rise by this factor plus the resource's slack.
GROWTH_MAX = 1.1
SLACK = {
    "MiB of resident memory": 2,
    "MiB of anonymous memory": 2,
    "file descriptors": 5,
    "threads": 4,
    "MiB of commit log": 8,
    "MiB of other files": 2,
    "MiB of checked tables": 0.25,
}


def disk_usage(directory):
    size = 0
    for parent, _, files in walk(directory):
        for file in files:
            with suppress(FileNotFoundError):
                size += path.getsize(path.join(parent, file))
    return size / MIB


def anonymous_memory(pid):
    """Returns a process's anonymous memory in MiB. Unlike resident memory, it does not fall when files are evicted."""
    status = Path(f"/proc/{pid}/status").read_text()
    return sum(int(kib) for kib in re.findall(r"^(?:RssAnon|VmSwap):\s+(\d+) kB", status, re.MULTILINE)) / 1024


class Resources:
    def __init__(self, node, tables):
        """`tables` are prefixes of table names. These are also measured apart, because the bulk data would hide their
        growth."""
        self.node, self.tables, self.hours, self.samples = node, tables, [], []

    def sample(self):
        metrics, data = self.node.metrics(), self.node.data
        log = disk_usage(data / "commitlog")
        checked = sum(disk_usage(table) for prefix in self.tables for table in data.glob(f"tables/dunlin/{prefix}*"))
        self.hours.append(time.monotonic() / 3600)
        self.samples.append(
            [
                metrics["process_resident_memory_bytes"] / MIB,
                anonymous_memory(self.node.process.pid),
                metrics["process_open_fds"],
                metrics["process_threads"],
                log,
                disk_usage(data) - log,
                checked,
            ]
        )
        print(f"{self.node}:", ", ".join(f"{value:.4g} {name}" for name, value in zip(SLACK, self.samples[-1])))

    def summarize(self):
        """Prints the means of each third of the run, and returns the names of the resources that keep growing."""
        third, growing = len(self.samples) // 3, []
        if third:
            print(
                f"\n| {self.node} | first third | second | last | maximum | trend per hour after the first |"
                f"\n|---|---|---|---|---|---|"
            )
            for name, values in zip(SLACK, zip(*self.samples)):
                first, second, last = map(
                    statistics.mean, (values[: -2 * third], values[-2 * third : -third], values[-third:])
                )
                slope = statistics.linear_regression(self.hours[-2 * third :], values[-2 * third :]).slope
                print(f"| {name} | {first:.1f} | {second:.1f} | {last:.1f} | {max(values):.1f} | {slope:+.1f} |")
                if last > GROWTH_MAX * second + SLACK[name]:
                    growing.append(name)
        return growing

    def report(self, minutes):
        """Prints the summary. Raises Failed if the run is long enough, and a resource keeps growing."""
        growing = self.summarize()
        if minutes < VERDICT_MINUTES_MIN:
            print(f"\nno verdict on resources: that needs --minutes {VERDICT_MINUTES_MIN} or more")
        elif growing:
            raise Failed(f"still growing on {self.node}: {', '.join(growing)}")
        else:
            print("\nno resource grew by more than its limit; slower growth shows in the trend")
