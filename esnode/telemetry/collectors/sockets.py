"""Sockets and tracked connections of the host's network namespace: tables that can run full.

Its own file because `network` has its hands full with interfaces and protocols. It must not know
how full is too full.
Sources: net/ipv4/proc.c (sockstat_seq_show), net/ipv6/proc.c, and
net/netfilter/nf_conntrack_standalone.c (ct_cpu_seq_show).
"""

import os
import re
from functools import lru_cache

from esnode.drivers.files import Unreadable, parse_count, read_number, read_text
from esnode.telemetry.collectors.root import HostRoot

Counters = dict[str, int]
_PAGE_BYTES = os.sysconf("SC_PAGE_SIZE")
_TRACKED = "entries"
_HEXADECIMAL = re.compile(r"[0-9A-Fa-f]{1,16}")
_HEXADECIMAL_ROW = re.compile(r"(?:[0-9a-f]{1,16} +)*[0-9a-f]{1,16} *")


def parse_hexadecimal(word: str) -> int | None:
    """A number of at most 64 bits, as the kernel's tables of sockets have them."""
    return int(word, 16) if _HEXADECIMAL.fullmatch(word) else None


def parse_sockets(text: str) -> Counters:
    """``TCP: inuse 4 mem 1`` as ``TCP_inuse`` and ``TCP_mem``, which are pages, and in bytes."""
    return {name: count for line in text.splitlines() for name, count in _read_protocol(line)}


@lru_cache(maxsize=16)  # most of them are the same for long
def _read_protocol(line: str) -> tuple[tuple[str, int], ...]:
    protocol, _, rest = line.partition(":")
    words = rest.split()
    found = []
    for name, word in zip(words[::2], words[1::2], strict=False):
        count = parse_count(word)
        if count is not None:
            found.append((f"{protocol}_{name}", count))
            if name == "mem":
                found.append((f"{protocol}_mem_bytes", count * _PAGE_BYTES))
    return tuple(found)


def parse_protocols_6(text: str) -> Counters:
    """``Udp6InErrors 3`` as ``Udp6_InErrors``, in the form that IPv4's counters have."""
    found = {}
    for line in text.splitlines():
        name, _, rest = line.partition("6")
        count = parse_count(rest.split()[-1]) if len(rest.split()) == 2 else None
        if count is not None:
            found[f"{name}6_{rest.split()[0]}"] = count
    return found


def parse_tracking(text: str) -> Counters | None:
    """One line of names, then one for each CPU in hexadecimal; the entries are those of all."""
    header, *lines = text.splitlines() or [""]
    names = header.split()
    found: Counters = {}
    for line in lines:
        for name, count in zip(names, _read_row(line), strict=False):
            if count is None:
                return None
            found[name] = count if name == _TRACKED else found.get(name, 0) + count
    return found or None


def _read_row(line: str) -> list[int | None]:
    words = line.split()
    if _HEXADECIMAL_ROW.fullmatch(line):  # as the kernel writes it; there is a row for each CPU
        return [int(word, 16) for word in words]
    return list(map(parse_hexadecimal, words))


def read_sockets(net: str) -> Counters:
    """Both families of addresses; what the kernel does not have is left out."""
    texts = [read_text(f"{net}/{name}") for name in ("sockstat", "sockstat6")]
    return {k: v for text in texts if isinstance(text, str) for k, v in parse_sockets(text).items()}


def read_tracking(root: HostRoot, net: str) -> tuple[Counters, int | None]:
    """(the firewall's counters, the most connections that it follows); nothing without one.

    The number under `/proc/sys` is that of our own namespace, so it is only asked where the kernel
    tells nothing of the host's.
    """
    limit = read_number(root.proc("sys/net/netfilter/nf_conntrack_max"), parse_count, read_text)
    if isinstance(limit, Unreadable):
        return {}, None
    text = read_text(f"{net}/stat/nf_conntrack")
    found = None if isinstance(text, Unreadable) else parse_tracking(text)
    if found is None:
        path = root.proc("sys/net/netfilter/nf_conntrack_count")
        count = read_number(path, parse_count, read_text)
        found = {} if isinstance(count, Unreadable) else {_TRACKED: count}
    return found, limit
