"""esnode: one agent per node of a GPU rack, and no controller."""

from cluster import _compat
from esnode import _aliases

__version__ = "0.4.0"


_compat.register(_aliases.MODULES, _aliases.NAMES, _aliases.MEMBERS)
