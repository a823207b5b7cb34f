"""The power domains of circuits, such as ``phase:r01.l1`` and ``bank:r01.b2``.

A *power domain* is anything that has a power budget. A *circuit* is one phase or PDU bank of a
rack, and gets a domain so that the agents keep its nodes within the circuit's rating. This module
derives the IDs of those domains, and finds them in the operator log.

A ledger needs a member to hold its shares. When a circuit loses its last node, its budget is
therefore removed, and the next node gets a new domain with a number, such as ``phase:r01.l1.2``.
"""

import hashlib
import re
from collections.abc import Iterable, Iterator, Mapping
from itertools import count
from typing import NamedTuple

from cluster.identity.operator_log import OperatorLog
from cluster.rack.domain_ids import rack_domain_id
from cluster.rack.ledger.commands import NAME_CHARACTERS_MAX
from cluster.rack.ledger.domain_config import DomainConfig, domain_configs_of
from cluster.rack.units import PowerDomainId
from esnode.power._wiring.model import Circuit, Wiring
from esnode.power._wiring.record import wiring_of

Configs = Mapping[PowerDomainId, DomainConfig]

_RACK_CHARACTERS_MAX = 16
"""Leaves room in an ID for the longest names of a feed and a phase, and for a number."""
_HASH_CHARACTERS = 6
# Matches phase:RACK[.FEED].l1[-l2][.NUMBER] and bank:RACK.BANK[.NUMBER], and captures RACK.
_CIRCUIT_ID = re.compile(
    r"phase:([a-z0-9-]+)(?:\.[a-z0-9-]+)?\.l[123](?:-l[123])?(?:\.\d+)?"
    r"|bank:([a-z0-9-]+)\.[a-z0-9-]+(?:\.\d+)?"
)
"""Narrow, because a domain from `esnode power create --file` can have any name."""


def _abbreviated(name: str, characters_max: int) -> str:
    """Keep the end of a long name, where names usually differ, and a hash of the whole."""
    if len(name) <= characters_max:
        return name
    digest = hashlib.sha256(name.encode()).hexdigest()[:_HASH_CHARACTERS]
    tail_characters = characters_max - _HASH_CHARACTERS - 1
    return f"{digest}-{name[-tail_characters:]}"


def rack_tag(rack: str) -> str:
    """Return the part of a circuit's ID that stands for its rack."""
    return _abbreviated(rack, _RACK_CHARACTERS_MAX)


def rack_tag_in(domain_id: str) -> str:
    """Return the `rack_tag` in the ID of a circuit; empty for any other domain."""
    match = _CIRCUIT_ID.fullmatch(domain_id)
    return (match[1] or match[2]) if match else ""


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
    if rack_tag_in(domain_id) and number.isdecimal() and rack_tag_in(base):
        return _NumberedId(base, int(number))
    return _NumberedId(domain_id, 1)


def slot_name_of(load: str) -> str:
    """Return the name of a load's slot in a circuit.

    A slash or a colon would make the slot stand for a whole rack (`cluster.rack.ledger.nesting`).
    """
    return _abbreviated(load.replace("/", "-").replace(":", "-"), NAME_CHARACTERS_MAX)


def _domain_ids(rack: str, circuit: Circuit) -> Iterator[PowerDomainId]:
    """Yield the IDs that a circuit's domains have, one after another."""
    parts = filter(None, (rack_tag(rack), circuit.feed, circuit.name))
    first = f"{circuit.kind}:{'.'.join(parts)}"
    yield PowerDomainId(first)
    for number in count(2):
        yield PowerDomainId(f"{first}.{number}")


def current_domain_id(rack: str, circuit: Circuit, configs: Configs) -> PowerDomainId:
    """Return the domain that a circuit has, or would get. `configs` includes removed budgets."""
    return next(
        domain_id
        for domain_id in _domain_ids(rack, circuit)
        if domain_id not in configs or not configs[domain_id].is_removed
    )


def unused_domain_id(rack: str, circuit: Circuit, configs: Configs) -> PowerDomainId:
    """Return the domain that would replace a circuit's present one."""
    return next(domain_id for domain_id in _domain_ids(rack, circuit) if domain_id not in configs)


def circuit_configs(rack: str, configs: Configs) -> list[DomainConfig]:
    """Return a rack's circuits that have a budget, also those that its wiring no longer lists."""
    tag = rack_tag(rack)
    prefixes = f"phase:{tag}.", f"bank:{tag}."  # spares a large site most of the matching
    return [
        config
        for domain_id, config in configs.items()
        if domain_id.startswith(prefixes) and rack_tag_in(domain_id) and not config.is_removed
    ]


class SignedWiring(NamedTuple):
    """A rack's wiring, and the domains of those circuits that have one."""

    wiring: Wiring
    configs: Mapping[Circuit, DomainConfig]

    def counts(self, domain_id: PowerDomainId, node_name: str) -> bool:
        """Whether a domain is one of the circuits that a node of the rack must join."""
        return any(
            self.configs[circuit].domain_id == domain_id
            for circuit in self.wiring.circuits_counting([node_name])
            if circuit in self.configs
        )


NO_WIRING = SignedWiring(Wiring(), {})


def signed_wiring(log: OperatorLog, rack: str) -> SignedWiring:
    """Read a rack's wiring and its circuits from the operator log."""
    wiring = wiring_of(log, rack)
    configs = domain_configs_of(log, include_removed=True) if wiring.circuits else {}
    domain_ids = {circuit: current_domain_id(rack, circuit, configs) for circuit in wiring.circuits}
    present = {circuit: configs[key] for circuit, key in domain_ids.items() if key in configs}
    return SignedWiring(wiring, present)


def required_domains(log: OperatorLog, rack: str, node_name: str) -> list[PowerDomainId]:
    """Return the circuits that must admit a node before it may draw more than its floor."""
    circuits = wiring_of(log, rack).circuits_counting([node_name])
    configs = domain_configs_of(log, include_removed=True) if circuits else {}
    rack_config = configs.get(rack_domain_id(rack))
    if rack_config is None or rack_config.is_removed:
        return []
    return [current_domain_id(rack, circuit, configs) for circuit in circuits]
