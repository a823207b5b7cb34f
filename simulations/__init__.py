"""Deterministic simulation of the protocol cores. Production code must not import this."""

from cluster import _compat
from simulations import _aliases

_compat.register(
    _aliases.MODULES, _aliases.NAMES, _aliases.MEMBERS, _aliases.PARAMETERS, _aliases.FIELDS
)
