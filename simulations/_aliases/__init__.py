"""Released names and their replacements. `cluster._compat` applies these tables."""

from simulations._aliases.fields import FIELDS
from simulations._aliases.members import MEMBERS
from simulations._aliases.modules import MODULES
from simulations._aliases.names import NAMES
from simulations._aliases.parameters import PARAMETERS

__all__ = ("FIELDS", "MEMBERS", "MODULES", "NAMES", "PARAMETERS")
