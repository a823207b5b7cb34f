"""A second driver for the same cores, in virtual time. Nothing may import this package."""

from cluster import _compat
from simulations import _aliases

_compat.register(_aliases.MODULES, _aliases.NAMES)
