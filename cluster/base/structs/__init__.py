"""A `dataclass` decorator backed by `msgspec.Struct`, for faster imports and construction.

The standard decorator's code generation would double agent startup time. Type checkers,
`dataclasses.fields` and `asdict` still work. Use the standard decorator for fields with
`init=False` or `compare=False`, and `base_dataclass` for base classes.
"""

from typing import TYPE_CHECKING

__all__ = ("base_dataclass", "dataclass", "replace")

if TYPE_CHECKING:
    from dataclasses import dataclass, replace
    from dataclasses import dataclass as base_dataclass
else:
    from cluster.base.structs.decorators import base_dataclass, dataclass, replace
