"""Per module and dataclass: released fields, and the names that the source declares."""

FIELDS: dict[str, dict[str, dict[str, str]]] = {}
