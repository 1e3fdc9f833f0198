#!/usr/bin/env python3
"""What operating a cluster costs (docs/benchmarks.md). DUNLIN_BIN_DIR names a folder with built binaries."""

import argparse
import base64
import os
import random
import statistics
import subprocess
import sys
import time
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1] / "tests/chaos"))

from cluster import ROOT, Cluster, binaries, isolate, run

VERBS = """--version, version, status, info, ready, ring, layout, describecluster, gossipinfo, failuredetector, config,
netstats, tpstats, tablestats, compactionstats, clientstats, proxyhistograms, toppartitions, tablehistograms dunlin kv, tombstones,
explain dunlin kv key1, getendpoints dunlin kv key1, getsstables dunlin kv key1, hints list, plan, wait, listsnapshots,
setlogginglevel info, reloadcerts, flush, compact, verify, scrub, cleanup, repair, snapshot --name s#, clearsnapshot s#"""
HOUR = 3600


def timed(action, *arguments, **options):
    started = time.monotonic()
    action(*arguments, **options)
    return time.monotonic() - started


def row(what, figure):
    print(f"| {what} | {figure} |", flush=True)


def size(folder):
    return sum(file.stat().st_size for file in folder.rglob("*") if file.is_file())


def load(cluster, keys):
    """Values of 10,000 bytes that LZ4 cannot compress. The file that has them."""
    file = cluster.dir / "rows.csv"
    with file.open("wb") as rows:
        rows.writelines(b"key%d,%s\n" % (key, base64.b64encode(random.randbytes(7500))) for key in keys)
    cluster.nodes[0].dunlin("shell", "-e", f"COPY kv FROM '{file}'", timeout=HOUR)
    return file


def memory(cluster, _):
    def resident():
        time.sleep(15)
        return statistics.median(node.metrics()["process_resident_memory_bytes"] for node in cluster.nodes) / (1 << 20)
    idle = resident()
    row("resident memory of an idle node", f"{idle:.0f} MiB")
    cluster.nodes[0].execute(";".join(f"CREATE TABLE t{table} (k text PRIMARY KEY, v text)" for table in range(1000)))
    row("more with 1,000 empty tables", f"{resident() - idle:.0f} MiB")


def verbs(cluster, _):
    load(cluster, range(100))
    for verb in map(str.strip, VERBS.split(",")):
        times = [timed(cluster.nodes[0].nodetool, *verb.replace("#", str(turn)).split()) for turn in range(11)]
        row(f"`nodetool {verb.replace('#', '')}`", f"{1000 * statistics.median(times):.1f} ms (best {1000 * min(times):.1f})")


def scrape(cluster, _):
    n1 = cluster.nodes[0]
    with subprocess.Popen([cluster.bin / "dunlin", "bench", n1.ip, "--mix=a", "--rate=2000", "--keys=1000", "--seconds=10"],
                          stdout=subprocess.DEVNULL):
        time.sleep(3)
        times = [timed(n1.get, "/metrics") for _ in range(100)]
        row("`/metrics` at 2,000 requests/s", f"{len(n1.metrics())} series, {len(n1.get('/metrics')) / 1000:.0f} kB, "
            f"{1000 * statistics.median(times):.1f} ms (best {1000 * min(times):.1f})")


def backup(cluster, megabytes):
    folder, keys, n1 = cluster.dir / "backups", range(100 * megabytes), cluster.nodes[0]

    def create(name):
        return [timed(node.dunlin, "backup", "create", name, "--to", folder, timeout=HOUR) for node in cluster.nodes]

    folder.mkdir()
    rows = load(cluster, keys).rename(cluster.dir / "all.csv")
    for node in cluster.nodes:
        node.nodetool("flush")
        node.nodetool("compact")
    copy = statistics.median(timed(run, "sh", "-c", "cp -r data/tables copy && find copy -exec sync {} +", cwd=node.dir)
                             for node in cluster.nodes)
    run("rm", "-r", *(node.dir / "copy" for node in cluster.nodes))
    row(f"`cp` and `sync` of one node's {size(n1.data / 'tables') / 1e6:.0f} MB", f"{copy:.1f} s")
    seconds, full = statistics.median(create("full")), size(folder)
    row("full backup of one node", f"{seconds:.1f} s, {copy / seconds:.2f} of the rate of `cp`")
    load(cluster, keys[::100])
    create("next")
    row("next backup, 1 % of the rows changed", f"{100 * (size(folder) - full) / full:.1f} % of the bytes")
    for node in cluster.nodes:
        node.kill()
        run("rm", "-r", node.data)
    start = timed(cluster.start)
    restore = timed(n1.dunlin, "backup", "restore", "full", "--from", folder, timeout=HOUR)
    row("restore onto three empty nodes", f"{restore:.1f} s, {3 * copy / restore:.2f} of the rate of `cp` for three copies")
    row("disaster drill: new cluster, restore, every row compared", f"{start + restore + timed(n1.dunlin, 'verify', rows, timeout=HOUR):.1f} s")


def package(cluster, _):
    row("Debian package", f"{os.path.getsize(run(ROOT / 'scripts/build-deb.sh', cluster.dir).strip()) / 1e6:.1f} MB")
    run("strip", "-o", cluster.dir / "stripped", binaries() / "dunlin")
    row("stripped `dunlin`, the image's only file", f"{os.path.getsize(cluster.dir / 'stripped') / 1e6:.1f} MB")


def main():
    parts = {part.__name__: part for part in (memory, scrape, backup, package, verbs)}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", nargs="+", choices=parts, default=parts)
    parser.add_argument("--megabytes", type=int, default=1000, help="of values to back up; takes about 12 times as much disk")
    args = parser.parse_args()
    isolate()
    for name in args.only:
        with Cluster(3, storage={}) as cluster:
            cluster.start()
            parts[name](cluster, args.megabytes)
    print(f"{os.cpu_count()} cores, load average {os.getloadavg()[0]:.1f}")


if __name__ == "__main__":
    main()
