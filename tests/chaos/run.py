"""Injects faults into a cluster of real processes while the checker verifies the clients' history
(design/testing/chaos.md).

DUNLIN_BIN_DIR names a directory with built binaries. Exit status 0: every fault took effect, healed, and caused no
violation.
"""

import argparse
import os
from contextlib import nullcontext
from itertools import islice

from tests.chaos import containers, far, faults
from tests.chaos.checker import check
from tests.chaos.http_load import http_load
from tests.chaos.sloppy import SloppyLoad
from tests.support.cluster import SMALL_STORE, Cluster, add_workers_option, binaries, isolate


def main():
    parser = argparse.ArgumentParser(prog="python3 -m tests.chaos.run", description=__doc__)
    parser.add_argument(
        "faults", nargs="*", metavar="FAULT", help=f"default: all of {', '.join(faults.FAULTS)}, outage, ring-change"
    )
    parser.add_argument("--seed", type=int, default=1, help="determines order, victims and severity")
    parser.add_argument(
        "--minutes",
        type=float,
        default=0,
        help="repeat the faults until this much time has passed (default: each fault once)",
    )
    parser.add_argument("--nodes", type=int, default=5, choices=range(3, 65), metavar="3..64")
    parser.add_argument("--clients", type=int, default=8, help="each sends up to 50 requests a second")
    parser.add_argument(
        "--serial-clients", type=int, default=6, help="further clients for registers, locks and counters"
    )
    parser.add_argument("--conflicts", default="siblings", choices=["siblings", "last_write_wins"])
    parser.add_argument(
        "--far",
        type=int,
        default=0,
        metavar="N",
        help=f"put N nodes into a second data centre, behind a slow, lossy link; adds {', '.join(far.FAULTS)}",
    )
    parser.add_argument(
        "--docker", action="store_true", help="disconnect containers instead; see docker/with-engine.sh"
    )
    add_workers_option(parser)
    args = parser.parse_args()
    sloppy = SloppyLoad(args.seed)
    known = containers.FAULTS if args.docker else faults.FAULTS | {"outage": (20, None, sloppy.outage)}
    if args.far:
        if args.docker or not 2 <= args.far < args.nodes:
            parser.error("--far must be at least 2 and less than --nodes, and excludes --docker")
        known = {name: fault for name, fault in known.items() if name not in far.EXCLUDED} | far.FAULTS
    elif not args.docker and args.nodes > 3:
        known["ring-change"] = (30, None, faults.ring_change)
    if not args.docker:
        isolate()
    os.environ.pop("DUNLIN_NODE__WORKERS", None)
    chosen = args.faults or [name for name in known if name != "worker-ports" or args.workers > 1]
    if "worker-ports" in chosen and args.workers == 1:
        parser.error("worker-ports needs --workers 2 or more")
    for name in chosen:
        if name not in known:
            parser.error(f"unknown fault {name}; the faults are {', '.join(known)}")
        if not args.docker and name in faults.FAULTS and (missing := faults.missing_requirement(name, binaries())):
            parser.error(f"{name} needs {missing}; install it, or name only the other faults")
    settings = {**SMALL_STORE, "node": {"workers": args.workers}}
    with (containers.Containers if args.docker else Cluster)(args.nodes, settings=settings) as cluster:
        if "full-disk" in chosen:
            faults.mount_small_disk(cluster)
        steps = faults.schedule(cluster, {name: known[name] for name in chosen}, args.seed)
        flags = [f"--serial-clients={args.serial_clients}", f"--conflicts={args.conflicts}"]
        # A write is relayed only if it has several replicas in the other data centre.
        flags += [f"--replicas={min(args.nodes, far.REPLICAS)}"] if args.far else []
        with far.two_centers(cluster, args.far, args.seed) if args.far else nullcontext():
            cluster.start()
            with http_load(cluster, args.seed), sloppy.running(cluster):
                each_once = islice(steps, len(chosen))
                check(cluster, each_once, args.seed, args.clients, flags, further=steps, minutes=args.minutes)


if __name__ == "__main__":
    main()
