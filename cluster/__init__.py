"""Peer-to-peer protocols: I/O-free state machines and their transports. Never imports `esnode`."""

from cluster import _aliases, _compat

_compat.register(
    _aliases.MODULES,
    _aliases.NAMES,
    _aliases.MEMBERS,
    _aliases.PARAMETERS,
    _aliases.FIELDS,
    _aliases.RETIRED_METHODS,
)
