"""Released names and their replacements. `cluster._compat` applies these tables."""

from esnode._aliases.fields import FIELDS
from esnode._aliases.members import MEMBERS
from esnode._aliases.modules import MODULES
from esnode._aliases.names import NAMES
from esnode._aliases.parameters import PARAMETERS
from esnode._aliases.retired_methods import RETIRED_METHODS

__all__ = ("FIELDS", "MEMBERS", "MODULES", "NAMES", "PARAMETERS", "RETIRED_METHODS")
