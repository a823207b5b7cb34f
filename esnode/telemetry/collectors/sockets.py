"""Socket and conntrack statistics of the host's network namespace.

Sources: net/ipv4/proc.c (sockstat_seq_show), net/ipv6/proc.c, and
net/netfilter/nf_conntrack_standalone.c (ct_cpu_seq_show).
"""

import re
from functools import lru_cache

from cluster.base import system
from esnode.drivers.files import Unreadable, parse_count, read_number, read_text
from esnode.telemetry.collectors.root import HostRoot

Counters = dict[str, int]
_TRACKED = "entries"
_HEXADECIMAL = re.compile(r"[0-9A-Fa-f]{1,16}")
_HEXADECIMAL_ROW = re.compile(r"(?:[0-9a-f]{1,16} +)*[0-9a-f]{1,16} *")


def parse_hexadecimal(word: str) -> int | None:
    """Parse a hexadecimal number of at most 64 bits; None if malformed."""
    return int(word, 16) if _HEXADECIMAL.fullmatch(word) else None


def parse_sockets(text: str) -> Counters:
    """Parse ``TCP: inuse 4 mem 1`` into ``TCP_inuse``, ``TCP_mem`` (pages), ``TCP_mem_bytes``."""
    return {name: count for line in text.splitlines() for name, count in _read_protocol(line)}


@lru_cache(maxsize=16)  # most lines rarely change
def _read_protocol(line: str) -> tuple[tuple[str, int], ...]:
    protocol, _, rest = line.partition(":")
    words = rest.split()
    counters = []
    for name, word in zip(words[::2], words[1::2], strict=False):
        count = parse_count(word)
        if count is not None:
            counters.append((f"{protocol}_{name}", count))
            if name == "mem":
                counters.append((f"{protocol}_mem_bytes", count * system.PAGE_BYTES))
    return tuple(counters)


def parse_protocols_6(text: str) -> Counters:
    """Parse `/proc/net/snmp6`, renaming ``Udp6InErrors`` to the IPv4-style ``Udp6_InErrors``."""
    counters = {}
    for line in text.splitlines():
        protocol, _, rest = line.partition("6")
        words = rest.split()
        if len(words) != 2:
            continue
        name, value = words
        if (count := parse_count(value)) is not None:
            counters[f"{protocol}6_{name}"] = count
    return counters


def parse_conntrack(text: str) -> Counters | None:
    """Sum the per-CPU conntrack counters, except ``entries``, which is already global."""
    header, *lines = text.splitlines() or [""]
    names = header.split()
    counters: Counters = {}
    for line in lines:
        for name, count in zip(names, _read_row(line), strict=False):
            if count is None:
                return None
            counters[name] = count if name == _TRACKED else counters.get(name, 0) + count
    return counters or None


def _read_row(line: str) -> list[int | None]:
    words = line.split()
    if _HEXADECIMAL_ROW.fullmatch(line):  # fast path; there is one row per CPU
        return [int(word, 16) for word in words]
    return list(map(parse_hexadecimal, words))


def read_sockets(net: str) -> Counters:
    """Read the available IPv4 and IPv6 socket statistics."""
    counters: Counters = {}
    for name in ("sockstat", "sockstat6"):
        text = read_text(f"{net}/{name}")
        if isinstance(text, str):
            counters |= parse_sockets(text)
    return counters


def read_conntrack(root: HostRoot, net: str) -> tuple[Counters, int | None]:
    """Return (conntrack counters, table capacity); empty without conntrack.

    The count in `/proc/sys` is only a fallback, because it covers the agent's own namespace.
    """
    limit = read_number(root.proc("sys/net/netfilter/nf_conntrack_max"), parse_count, read_text)
    if isinstance(limit, Unreadable):
        return {}, None
    text = read_text(f"{net}/stat/nf_conntrack")
    counters = None if isinstance(text, Unreadable) else parse_conntrack(text)
    if counters is None:
        path = root.proc("sys/net/netfilter/nf_conntrack_count")
        count = read_number(path, parse_count, read_text)
        counters = {} if isinstance(count, Unreadable) else {_TRACKED: count}
    return counters, limit
