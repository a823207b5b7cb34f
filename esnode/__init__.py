"""esnode: one agent per node of a GPU rack, and no controller."""

from esnode import _aliases, _shadowing

_shadowing.check_cluster_package()

from cluster import _compat  # noqa: E402  # after the check

__version__ = "0.12.0"


_compat.register(
    _aliases.MODULES,
    _aliases.NAMES,
    _aliases.MEMBERS,
    _aliases.PARAMETERS,
    _aliases.FIELDS,
    _aliases.RETIRED_METHODS,
)
