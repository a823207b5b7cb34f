"""Converts between the site file's names, such as ``row-a``, and domain IDs, such as ``row:a``."""

from collections.abc import Collection, Container

from cluster.power.domain_ids import domain_argument, is_rack_domain
from cluster.power.units import PowerDomainId
from esnode.power.wiring.ids import is_circuit_domain, newest_domain_id

_ONLY = "main"
"""The name part of an ID whose name in the file is only a kind, such as ``site``."""


def domain_id_in_file(name: str) -> PowerDomainId:
    """Return the ID of a domain above racks: ``row-a`` is ``row:a``, and ``site`` ``site:main``."""
    if ":" in name:
        return PowerDomainId(name)
    kind, _, rest = name.partition("-")
    return PowerDomainId(f"{kind}:{rest or _ONLY}")


def name_in_file(domain_id: str) -> str:
    """Return the shortest name that stands for this domain."""
    if is_rack_domain(domain_id):
        return domain_argument(domain_id)
    if "." in domain_id:  # a phase or bank, which has no table of its own
        return domain_id
    short = domain_id.removesuffix(f":{_ONLY}").replace(":", "-")
    return short if short == short.lower() and domain_id_in_file(short) == domain_id else domain_id


def resolve_name(text: str, racks: Container[str], domain_ids: Collection[str]) -> str:
    """Return the ID of the domain that the site file calls `text`, unless a rack has that name."""
    if is_circuit_domain(text):
        return newest_domain_id(text, domain_ids)
    domain_id = domain_id_in_file(text)
    return domain_id if text not in racks and domain_id in domain_ids else text
