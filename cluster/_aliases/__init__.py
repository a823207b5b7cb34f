"""Released names and their replacements. `cluster._compat` applies these tables."""

from cluster._aliases.fields import FIELDS
from cluster._aliases.members import MEMBERS
from cluster._aliases.modules import MODULES
from cluster._aliases.names import NAMES
from cluster._aliases.parameters import PARAMETERS
from cluster._aliases.retired_methods import RETIRED_METHODS

__all__ = ("FIELDS", "MEMBERS", "MODULES", "NAMES", "PARAMETERS", "RETIRED_METHODS")
