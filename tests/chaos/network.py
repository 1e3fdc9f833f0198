"""Faults of the network between nodes: nftables rules, and a UDP relay (not every kernel has netem)."""

import heapq
import os
import re
import resource
import selectors
import socket
import struct
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress

from tests.support.cluster import Failed, run

WORKER_PORTS = range(11000, 11031)
NODE_PORTS = [7000, *WORKER_PORTS]
# The relay receives the packets for a port this many ports higher.
RELAY_OFFSET = 1000


@contextmanager
def rules(hook, *lines, table="chaos"):
    """Applies nftables rules inside the context. Each rule has a counter and must match at least one packet."""
    chain = "\n".join([f"type filter hook {hook} priority raw;", *lines])
    run("nft", "-f", "-", input=f"table ip {table} {{\nchain faults {{\n{chain}\n}}\n}}\n")
    yield
    counted = run("nft", "list", "table", "ip", table)
    run("nft", "delete", "table", "ip", table)
    if re.search(r"packets 0\b", counted):
        raise Failed(f"a rule matched no packet:\n{counted}")


def match(senders, receivers):
    """Returns the nftables expression for the packets from some nodes to others."""
    sources, destinations = (", ".join(node.ip for node in nodes) for nodes in (senders, receivers))
    return f"ip saddr {{ {sources} }} ip daddr {{ {destinations} }}"


def cut(*directions):
    """Silently drops the packets of each (senders, receivers). Clients still reach every node."""
    return rules("input", *(f"{match(*direction)} meta l4proto udp counter drop" for direction in directions))


def block_worker_ports(node):
    """Silently drops the packets for a node's worker ports, including the responses to its workers."""
    return rules("input", f"ip daddr {node.ip} udp dport {WORKER_PORTS[0]}-{WORKER_PORTS[-1]} counter drop")


def relay(nodes, seconds, delays):
    """Relays all internode packets for `seconds`. `delays()` returns one delay per copy to deliver; none drops a
    packet."""
    end = time.monotonic() + seconds
    relay_while(lambda: time.monotonic() < end, nodes, [""], lambda sender, size: delays())


@contextmanager
def relay_between(some, others, delays):
    """Relays the packets between two sets of nodes inside the context, with the `delays(sender's address, size)`."""
    ended = threading.Event()
    with ThreadPoolExecutor(initializer=raise_thread_priority) as pool:
        matches = [match(some, others), match(others, some)]
        relayed = pool.submit(relay_while, lambda: not ended.is_set(), some + others, matches, delays)
        try:
            yield
        finally:
            ended.set()
        relayed.result()


def raise_thread_priority():
    """Keeps many busy nodes on few cores from starving this thread, if the process has the privilege."""
    with suppress(PermissionError):
        os.setpriority(os.PRIO_PROCESS, threading.get_native_id(), -10)


def relay_while(is_running, nodes, matches, delays):
    # There is a socket for each port of each node: more than the usual limit allows, or than select() can watch.
    resource.setrlimit(resource.RLIMIT_NOFILE, 2 * resource.getrlimit(resource.RLIMIT_NOFILE)[1:])
    with ExitStack() as stack:
        addresses = [(node.ip, port + RELAY_OFFSET) for node in nodes for port in NODE_PORTS]
        inputs = [stack.enter_context(socket.socket(type=socket.SOCK_DGRAM)) for _ in addresses]
        selector = stack.enter_context(selectors.DefaultSelector())
        for address, diverted in zip(addresses, inputs):
            diverted.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4 << 20)
            diverted.bind(address)
            selector.register(diverted, selectors.EVENT_READ, address)
        # Raw, so that packets keep their sender; marked, so that they are not diverted again.
        output = stack.enter_context(socket.socket(type=socket.SOCK_RAW, proto=socket.IPPROTO_RAW))
        output.setsockopt(socket.SOL_SOCKET, socket.SO_MARK, 1)
        diversions = ", ".join(f"{port} : {port + RELAY_OFFSET}" for port in NODE_PORTS)
        diverting = (
            f"{packets} meta mark 0 udp dport set udp dport map {{ {diversions} }} counter" for packets in matches
        )
        stack.enter_context(rules("output", *diverting, "meta mark 1 counter", table="relay"))
        due = []
        while is_running():
            for ready, _ in selector.select(0.002):
                payload, sender = ready.fileobj.recvfrom(65535)
                receiver, port = ready.data
                for delay in delays(sender[0], len(payload)):
                    copy = packet(sender, (receiver, port - RELAY_OFFSET), payload)
                    heapq.heappush(due, (time.monotonic() + delay, copy, (receiver, 0)))
            while due and due[0][0] <= time.monotonic():
                output.sendto(*heapq.heappop(due)[1:])


def packet(sender, receiver, payload):
    """Builds an IPv4 UDP packet. The kernel fills in the IP length and checksum; the UDP checksum is optional."""
    ip = struct.pack(
        "!B7xBB2x4s4s", 0x45, 64, socket.IPPROTO_UDP, socket.inet_aton(sender[0]), socket.inet_aton(receiver[0])
    )
    return ip + struct.pack("!HHH2x", sender[1], receiver[1], 8 + len(payload)) + payload
