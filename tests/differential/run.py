"""Sends random statements to Dunlin and to a reference, and compares the responses. See tests/differential/README.md.

Starts its own Dunlin cluster from the binaries in DUNLIN_BIN_DIR; without it they are built. Exit status 1 if there is
an unexplained difference, or if the replicas did not differ with --outages.
"""

import argparse
import difflib
import json
import re
import secrets
import sys
import time
from collections import Counter
from contextlib import ExitStack, closing, contextmanager
from itertools import islice, zip_longest
from pathlib import Path

from tests.differential.conditions import ConditionGenerator, CounterGenerator
from tests.differential.generator import Generator
from tests.differential.indexes import IndexGenerator
from tests.differential.known import applied, explain, normalized, reason_to_skip, result
from tests.differential.outages import NODES, SETTINGS, Coordinators, is_statement, script_with_outages
from tests.differential.pages import PageGenerator, slow_replica
from tests.support.cluster import ROOT, SMALL_STORE, Cluster, free_network
from tests.support.protocol import Connection

REPORTS = ROOT / "target" / "differential"
DIFFERENCES_PER_SCRIPT_MAX = 10
INDEX_BUILD_POLLS_MAX = 600
# A documented difference: an index on a clustering column makes Cassandra reject some multi-column relations.
TUPLE_FILTER_ERROR = re.compile("Multi-column slice restrictions cannot be used|Multicolumn IN filters")
GENERATORS = {
    "plain": Generator,
    "conditions": ConditionGenerator,
    "counters": CounterGenerator,
    "indexes": IndexGenerator,
    "pages": PageGenerator,
}
KINDS = ["plain", "conditions", "plain", "conditions", "counters", "indexes"]
KINDS_WITH_OUTAGES = [*["plain", "indexes"] * 3, "plain", "plain", "conditions", "counters"]
# Number of scripts that share their outages. Each has a table, and keeps its expected responses in memory.
SCRIPTS_TOGETHER = 100
# A run of so many statements must meet differing replicas with every feature.
COMPLETE_RUN_MIN = 100_000


@contextmanager
def keyspace(connection, replicas):
    """Yields the name of a new keyspace. `connection` returns a connection to a node that is up."""
    name = "differential_" + secrets.token_hex(4)
    connection().execute(
        f"CREATE KEYSPACE {name} WITH replication = {{'class': 'SimpleStrategy', 'replication_factor': {replicas}}}"
    )
    try:
        yield name
    finally:
        connection().execute(f"DROP KEYSPACE {name}")


def is_read(step):
    return step.get("cql", "").startswith("SELECT")


def was_written(lines):
    return applied(lines) != "false" and not any(line.startswith("error ") for line in lines)


def save(path, steps):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text("".join(json.dumps(step) + "\n" for step in steps))


def await_indexes(connection):
    """Waits until Cassandra has built the indexes of the connection's keyspace. Before that, it fails their queries."""

    def count(where):
        return connection.response({"cql": f"SELECT count(*) FROM {where} = '{connection.keyspace}'"})

    for _ in range(INDEX_BUILD_POLLS_MAX):
        time.sleep(0.05)
        if count('system."IndexInfo" WHERE table_name') == count("system_schema.indexes WHERE keyspace_name"):
            return
    raise TimeoutError("Cassandra has not built an index")


def record(address, steps, is_cassandra=True):
    """Adds the reference's response to each statement. It is not flushed, because that must not change its
    responses."""
    with closing(Connection(address)) as connection, keyspace(lambda: connection, 1) as name:
        connection.use(name)
        for step in steps:
            if "sleep" in step:
                time.sleep(step["sleep"])
            elif is_statement(step):
                step.pop("message", None)
                step["expected"], message = connection.response(step)
                if message:
                    step["message"] = message[:160]
                elif is_cassandra and step.get("cql", "").startswith("CREATE INDEX"):
                    await_indexes(connection)
                # Cassandra can lose a conditional write in the millisecond of a plain one.
                elif is_cassandra and not is_read(step) and "timestamp" not in step:
                    time.sleep(0.002)
    return steps


def record_without_indexes(address, steps):
    """Adds the rows that Cassandra returns without indexes, where those differ although no text option applies."""

    def without_index(step):
        return (
            {**step, "cql": step["cql"].removesuffix(" ALLOW FILTERING") + " ALLOW FILTERING"}
            if is_read(step)
            else dict(step)
        )

    others = [step for step in steps if not step.get("cql", "").startswith(("CREATE INDEX", "DROP INDEX"))]
    if len(others) == len(steps):
        return
    with_options = re.findall(r"(\w+)\W+ USING 'sai' WITH", " ".join(step.get("cql", "") for step in steps))
    for step, filtered in zip(others, record(address, [without_index(step) for step in others])):
        step.pop("without_indexes", None)
        is_comparable = "message" not in filtered and (
            "message" not in step or TUPLE_FILTER_ERROR.match(step["message"])
        )
        if is_read(step) and is_comparable and result(step["expected"]) != result(filtered["expected"]):
            if not set(with_options) & set(re.findall(r'(\w+)"? (?:=|IN|CONTAINS) ', step["cql"])):
                step["without_indexes"] = result(filtered["expected"])


def report(name, steps, actual, message, is_from_cassandra):
    """Prints the difference in the last step, and saves the steps that reproduce it."""
    *before, step = steps
    path = REPORTS / f"{name}-step-{len(steps)}.jsonl"
    # Where replicas differ, earlier reads matter, because they repair.
    save(path, [*(earlier for earlier in before if not (is_from_cassandra and is_read(earlier))), step])
    request = {key: value for key, value in step.items() if key not in ("expected", "message", "without_indexes")}
    lines = [
        earlier["cql"] + earlier.get("dunlin_suffix", "")
        for earlier in before
        if earlier.get("cql", "").startswith(("CREATE", "ALTER", "DROP"))
    ]
    lines.append(json.dumps(request))
    reference, tested, option = (
        ("Cassandra", "Dunlin", "") if is_from_cassandra else ("one node", "three nodes", "--outages ")
    )
    titles = f"{reference} {step.get('message', '')}", f"{tested} {message}"
    lines += list(difflib.unified_diff(normalized(step["expected"]), normalized(actual), *titles, lineterm="", n=1))[
        :16
    ]
    print(f"DIFFERENCE: reproduce with {option}--replay {path}", *lines, sep="\n    ", flush=True)


def compare(coordinators, name, steps, totals):
    """Executes a recorded script on Dunlin. Yields the value of each `down` step, which the caller must carry out."""
    nodes, differences = len(coordinators.cluster.nodes), 0
    # The rules in known.py excuse only what was recorded from Cassandra.
    is_from_cassandra = not any("down" in step for step in steps)
    with keyspace(lambda: coordinators.connection({}), nodes) as space:
        for index, step in enumerate(steps):
            if "down" in step:
                yield step["down"]
                continue
            if "sleep" in step:
                time.sleep(step["sleep"])
                continue
            if "nodetool" in step:
                coordinators.node({"node": index % nodes + 1, **step}).nodetool(step["nodetool"], space)
                totals[f"nodetool {step['nodetool']}"] += 1
                continue
            if is_from_cassandra and (reason := reason_to_skip(step)):
                totals[f"skipped: {reason}"] += 1
                continue
            if step.get("is_sampled"):
                coordinators.sample(step, space)
            with slow_replica(coordinators, step, totals):
                actual, message = coordinators.connection(step, space).response(
                    {**step, "cql": step.get("cql", "") + step.get("dunlin_suffix", "")}
                )
            has_rows = is_read(step) and not step["expected"][-1].startswith(("columns ", "error "))
            totals.update(
                {
                    "statements": 1,
                    "statements that return rows": int(has_rows),
                    "statements that are rejected": int(bool(message)),
                }
            )
            if outcome := applied(actual):
                totals[f"conditional statements with [applied] = {outcome}"] += 1
            if actual == step["expected"] or is_from_cassandra and normalized(actual) == normalized(step["expected"]):
                continue
            if is_from_cassandra and (reason := explain(step, actual, message)):
                totals[f"explained: {reason}"] += 1
            else:
                report(name, steps[: index + 1], actual, message, is_from_cassandra)
                differences += 1
            # After a write that only one server accepted, the data differs.
            if (
                differences == DIFFERENCES_PER_SCRIPT_MAX
                or not is_read(step)
                and was_written(actual) != was_written(step["expected"])
            ):
                break
    totals["unexplained differences"] += differences


def compare_together(coordinators, named_scripts, totals):
    """Executes scripts that have the same sequence of outages, so that one restart serves them all."""
    runs = [compare(coordinators, name, steps, totals) for name, steps in named_scripts]
    for outages in zip_longest(*runs):
        print(f"{totals['statements']} statements compared", file=sys.stderr)
        coordinators.set_down(next(filter(None, outages), None))
    coordinators.set_down(None)


def scripts(args):
    """Yields the name and the steps of each script."""
    for path in args.replay:
        yield path.stem, [json.loads(line) for line in path.read_text().splitlines()]
    for seed in [] if args.replay else range(args.seed, args.seed + args.seeds):
        kind = args.kinds[seed % len(args.kinds)]
        generator = GENERATORS[kind](seed)
        yield (
            f"seed-{seed}-{kind}",
            script_with_outages(generator, args.length) if args.outages else generator.script(args.length),
        )


def arguments():
    parser = argparse.ArgumentParser(prog="cargo xtask differential", description=__doc__)
    reference = parser.add_mutually_exclusive_group()
    reference.add_argument(
        "--cassandra", metavar="HOST[:PORT]", help="a single Cassandra 5.0 node without authentication"
    )
    reference.add_argument(
        "--outages", action="store_true", help="compare three nodes that miss writes in turn with a single Dunlin node"
    )
    parser.add_argument("--seed", type=int, default=0, help="the first seed (default: 0)")
    parser.add_argument("--seeds", type=int, default=200, help="number of seeds; each has one table (default: 200)")
    parser.add_argument(
        "--kinds",
        nargs="+",
        choices=GENERATORS,
        help="the kinds of script, which the seeds take in turn (default: all but pages)",
    )
    parser.add_argument("--length", type=int, default=1000, help="statements for each seed (default: 1000)")
    parser.add_argument(
        "--nodes",
        type=int,
        default=1,
        help="Dunlin nodes, and their replication factor (default: 1; always 3 with --outages)",
    )
    parser.add_argument("--record", type=Path, metavar="DIR", help="save the scripts here, with the expected responses")
    parser.add_argument(
        "--replay",
        type=Path,
        metavar="FILE",
        nargs="+",
        default=[],
        help="execute saved scripts; without --cassandra or --outages, compare with their recorded responses",
    )
    args = parser.parse_args()
    if not (args.cassandra or args.outages or args.replay):
        parser.error("give --cassandra, --outages or --replay")
    if args.outages and "pages" in (args.kinds or []):
        parser.error("scripts of the kind pages have no outages: use --cassandra with --nodes 3")
    args.kinds = args.kinds or (KINDS_WITH_OUTAGES if args.outages else KINDS)
    return args


@contextmanager
def started_cluster(size, settings):
    network = free_network()
    # Snapshots of the dropped tables would only fill the disk.
    storage = {**settings["storage"], "auto_snapshot": False}
    with Cluster(
        size, settings={**settings, "cluster": {"seeds": [f"{network}.1:7000"]}, "storage": storage}, network=network
    ) as cluster:
        cluster.start()
        yield cluster


def main():
    args, totals, missing = arguments(), Counter(), []
    with ExitStack() as stack:
        size, settings = (len(NODES), SETTINGS) if args.outages else (args.nodes, SMALL_STORE)
        coordinators = Coordinators(stack.enter_context(started_cluster(size, settings)))
        single_node = args.outages and stack.enter_context(started_cluster(1, SMALL_STORE)).nodes[0]
        remaining, done = scripts(args), 0
        while group := list(islice(remaining, SCRIPTS_TOGETHER if args.outages else 1)):
            for name, steps in group:
                if args.outages:
                    record(single_node.ip, steps, is_cassandra=False)
                elif args.cassandra:
                    record(args.cassandra, steps)
                    record_without_indexes(args.cassandra, steps)
                if args.record:
                    save(args.record / f"{name}.jsonl", steps)
            compare_together(coordinators, group, totals)
            done += len(group)
            print(f"{done} of {len(args.replay) or args.seeds} scripts compared", file=sys.stderr)
        if args.outages and not args.replay:
            missing = coordinators.missing_evidence(
                totals["statements"] >= COMPLETE_RUN_MIN and args.kinds == KINDS_WITH_OUTAGES
            )
    for what, count in sorted({**totals, **coordinators.evidence}.items()):
        print(f"{count:8} {what}")
    for what in missing:
        print(f"FAILED: the replicas did not differ enough: too few {what}")
    return 1 if totals["unexplained differences"] or missing else 0


if __name__ == "__main__":
    sys.exit(main())
