"""Faults of the network between nodes: nftables rules, and a UDP relay (not every kernel has netem)."""

import heapq
import re
import select
import socket
import struct
import time
from contextlib import ExitStack, contextmanager

from cluster import Failed, run

WORKER_PORTS = range(11000, 11031)
NODE_PORTS = [7000, *WORKER_PORTS]
# The relay receives the packets for a port this many ports higher.
RELAY_OFFSET = 1000


@contextmanager
def rules(hook, *lines):
    """Applies nftables rules inside the context. Each rule has a counter and must match at least one packet."""
    chain = "\n".join([f"type filter hook {hook} priority raw;", *lines])
    run("nft", "-f", "-", input=f"table ip chaos {{\nchain faults {{\n{chain}\n}}\n}}\n")
    yield
    counted = run("nft", "list", "table", "ip", "chaos")
    run("nft", "delete", "table", "ip", "chaos")
    if re.search(r"packets 0\b", counted):
        raise Failed(f"a rule matched no packet:\n{counted}")


def cut(*directions):
    """Silently drops the packets of each (senders, receivers). Clients still reach every node."""
    def addresses(nodes):
        return "{ " + ", ".join(node.ip for node in nodes) + " }"
    return rules("input", *(f"ip saddr {addresses(senders)} ip daddr {addresses(receivers)} meta l4proto udp counter drop"
                            for senders, receivers in directions))


def block_worker_ports(node):
    """Silently drops the packets for a node's worker ports, including the responses to its workers."""
    return rules("input", f"ip daddr {node.ip} udp dport {WORKER_PORTS[0]}-{WORKER_PORTS[-1]} counter drop")


def relay(nodes, seconds, delays):
    """Relays all internode packets for `seconds`. `delays()` returns one delay per copy to deliver; none drops a packet."""
    with ExitStack() as stack:
        addresses = [(node.ip, port + RELAY_OFFSET) for node in nodes for port in NODE_PORTS]
        inputs = [stack.enter_context(socket.socket(type=socket.SOCK_DGRAM)) for _ in addresses]
        for address, diverted in zip(addresses, inputs):
            diverted.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4 << 20)
            diverted.bind(address)
        # Raw, so that packets keep their sender; marked, so that they are not diverted again.
        output = stack.enter_context(socket.socket(type=socket.SOCK_RAW, proto=socket.IPPROTO_RAW))
        output.setsockopt(socket.SOL_SOCKET, socket.SO_MARK, 1)
        diversions = ", ".join(f"{port} : {port + RELAY_OFFSET}" for port in NODE_PORTS)
        stack.enter_context(rules("output", f"meta mark 0 udp dport set udp dport map {{ {diversions} }} counter",
                                  "meta mark 1 counter"))
        due, end = [], time.monotonic() + seconds
        while time.monotonic() < end:
            for diverted in select.select(inputs, [], [], 0.002)[0]:
                payload, sender = diverted.recvfrom(65535)
                receiver, port = diverted.getsockname()
                for delay in delays():
                    copy = packet(sender, (receiver, port - RELAY_OFFSET), payload)
                    heapq.heappush(due, (time.monotonic() + delay, copy, (receiver, 0)))
            while due and due[0][0] <= time.monotonic():
                output.sendto(*heapq.heappop(due)[1:])


def packet(sender, receiver, payload):
    """Builds an IPv4 UDP packet. The kernel fills in the IP length and checksum; the UDP checksum is optional."""
    ip = struct.pack("!B7xBB2x4s4s", 0x45, 64, socket.IPPROTO_UDP, socket.inet_aton(sender[0]), socket.inet_aton(receiver[0]))
    return ip + struct.pack("!HHH2x", sender[1], receiver[1], 8 + len(payload)) + payload
