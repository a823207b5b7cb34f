"""Names of power domains: ``KIND:NAME``, such as ``rack:r01``, ``row:a`` or ``feed-a:r01``."""

from cluster.power.units import PowerDomainId

_RACK = "rack"


def rack_domain_id(rack: str) -> PowerDomainId:
    """Return the power domain of a rack."""
    return PowerDomainId(f"{_RACK}:{rack}")


def domain_id_of(argument: str) -> PowerDomainId:
    """Return the domain that an operator names: a rack, or any domain by its full name."""
    return PowerDomainId(argument) if ":" in argument else rack_domain_id(argument)


def domain_argument(domain_id: str) -> str:
    """Return the shortest text that `domain_id_of` resolves to this domain."""
    return domain_id.removeprefix(f"{_RACK}:")


def domain_kind(domain_id: str) -> str:
    """Return the part before the colon, which messages use as the noun for the domain."""
    return domain_id.partition(":")[0]


def is_rack_domain(domain_id: str) -> bool:
    """Whether this is a rack's own domain."""
    return domain_kind(domain_id) == _RACK
