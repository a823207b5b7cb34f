"""Finds the power domain of a circuit, and chooses the ID of a new one.

A circuit's *owner* is the name of its rack, or the ID of its busway's domain.

A ledger needs a member to hold its shares. When a circuit loses its last node, its budget is
therefore removed, and the next node gets a new domain with a number, such as ``phase:r01.l1.2``.
"""

from collections.abc import Iterator, Mapping
from itertools import count

from cluster.power.ledger.commands import NAME_CHARACTERS_MAX
from cluster.power.ledger.domain_config import DomainConfig
from cluster.power.units import PowerDomainId
from esnode.power.wiring.ids import abbreviated, busway_tag, is_circuit_domain, rack_tag
from esnode.power.wiring.model import Circuit, CircuitKind

Configs = Mapping[PowerDomainId, DomainConfig]


def slot_name_of(load: str) -> str:
    """Return the name of a load's slot in a circuit.

    A slash or a colon would make the slot stand for a whole rack (`cluster.power.ledger.nesting`).
    """
    return abbreviated(load.replace("/", "-").replace(":", "-"), NAME_CHARACTERS_MAX)


def _domain_ids(owner: str, circuit: Circuit) -> Iterator[PowerDomainId]:
    """Yield the IDs that a circuit's domains have, one after another."""
    tag = busway_tag(owner) if circuit.kind is CircuitKind.LINE else rack_tag(owner)
    # After a dot, a bank's number would look like the number of a later domain.
    separator = "-" if circuit.kind is CircuitKind.BANK else "."
    first = f"{circuit.kind}:{tag}.{separator.join(filter(None, (circuit.feed, circuit.name)))}"
    yield PowerDomainId(first)
    for number in count(2):
        yield PowerDomainId(f"{first}.{number}")


def current_domain_id(owner: str, circuit: Circuit, configs: Configs) -> PowerDomainId:
    """Return the domain that a circuit has, or would get. `configs` includes removed budgets."""
    return next(
        domain_id
        for domain_id in _domain_ids(owner, circuit)
        if domain_id not in configs or not configs[domain_id].is_removed
    )


def unused_domain_id(owner: str, circuit: Circuit, configs: Configs) -> PowerDomainId:
    """Return the domain that would replace a circuit's present one."""
    return next(domain_id for domain_id in _domain_ids(owner, circuit) if domain_id not in configs)


def circuit_configs(owner: str, configs: Configs) -> list[DomainConfig]:
    """Return the circuits that have a budget, also those that the wiring no longer needs."""
    # The prefixes spare a large site most of the matching.
    prefixes: tuple[str, ...] = (f"phase:{rack_tag(owner)}.", f"bank:{rack_tag(owner)}.")
    if ":" in owner:
        prefixes = (f"line:{busway_tag(owner)}.",)
    return [
        config
        for domain_id, config in configs.items()
        if domain_id.startswith(prefixes) and is_circuit_domain(domain_id) and not config.is_removed
    ]
