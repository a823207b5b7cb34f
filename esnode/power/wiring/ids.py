"""Reads the IDs of circuits' power domains: ``phase:r01.l1``, ``bank:r01.b2`` or ``line:row-a.l1``.

Commands that only display import this module, so it must not import the ledger.
"""

import hashlib
import re
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

_RACK_CHARACTERS_MAX = 16
"""Leaves room in an ID for the longest names of a feed and a phase, and for a number."""
_HASH_CHARACTERS = 6
# Matches phase:RACK[.FEED].l1[-l2][.NUMBER] and bank:RACK.BANK[.NUMBER], and captures RACK.
_CIRCUIT_ID = re.compile(
    r"phase:([a-z0-9-]+)(?:\.[a-z0-9-]+)?\.l[123](?:-l[123])?(?:\.\d+)?"
    r"|bank:([a-z0-9-]+)\.[a-z0-9-]+(?:\.\d+)?"
)
"""Narrow, because a domain from `esnode power create --file` can have any name."""
_LINE_ID = re.compile(r"line:([a-z0-9-]+)(?:\.[a-z0-9-]+)?\.l[123](?:-l[123])?(?:\.\d+)?")


def abbreviated(name: str, characters_max: int) -> str:
    """Keep the end of a long name, where names usually differ, and a hash of the whole."""
    if len(name) <= characters_max:
        return name
    digest = hashlib.sha256(name.encode()).hexdigest()[:_HASH_CHARACTERS]
    tail_characters = characters_max - _HASH_CHARACTERS - 1
    return f"{digest}-{name[-tail_characters:]}"


def rack_tag(rack: str) -> str:
    """Return the part of a circuit's ID that stands for its rack."""
    return abbreviated(rack, _RACK_CHARACTERS_MAX)


def rack_tag_in(domain_id: str) -> str:
    """Return the `rack_tag` in the ID of a phase or bank; empty for any other domain."""
    match = _CIRCUIT_ID.fullmatch(domain_id)
    return (match[1] or match[2]) if match else ""


def busway_tag(domain_id: str) -> str:
    """Return the part of a line's ID that stands for the domain of its busway."""
    return rack_tag(domain_id.replace(":", "-"))


def busway_tag_in(domain_id: str) -> str:
    """Return the `busway_tag` in the ID of a line; empty for any other domain."""
    match = _LINE_ID.fullmatch(domain_id)
    return match[1] if match else ""


def is_circuit_domain(domain_id: str) -> bool:
    """Whether a domain follows from a wiring, and so has no table in the site file."""
    return bool(rack_tag_in(domain_id) or busway_tag_in(domain_id))


def racks_of_domains(
    racks_by_domain: Mapping[str, Sequence[str]], racks: Iterable[str]
) -> dict[str, list[str]]:
    """Complete the racks that load each domain. A circuit names its rack or busway only by ID."""
    by_rack_tag = {rack_tag(rack): [rack] for rack in racks}
    by_busway_tag = {busway_tag(key): own for key, own in racks_by_domain.items() if own}
    return {
        key: list(
            own or by_rack_tag.get(rack_tag_in(key)) or by_busway_tag.get(busway_tag_in(key), ())
        )
        for key, own in racks_by_domain.items()
    }


def newest_domain_id(text: str, domain_ids: Iterable[str]) -> str:
    """Return a circuit's newest domain for any of its names, so that scripts keep working."""
    base, _ = _split_number(text)
    numbered = (domain_id for domain_id in domain_ids if _split_number(domain_id).base == base)
    return max(numbered, key=_split_number, default=text)


class _NumberedId(NamedTuple):
    base: str
    number: int


def _split_number(domain_id: str) -> _NumberedId:
    """Split a circuit's ID. Its first domain has no suffix, and counts as number 1."""
    base, _, number = domain_id.rpartition(".")
    if is_circuit_domain(domain_id) and number.isdecimal() and is_circuit_domain(base):
        return _NumberedId(base, int(number))
    return _NumberedId(domain_id, 1)
