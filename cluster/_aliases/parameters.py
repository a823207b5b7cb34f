"""Per module and function: released parameters, and their names today."""

PARAMETERS: dict[str, dict[str, dict[str, str]]] = {}
