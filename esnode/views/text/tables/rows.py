"""The type variables of tables. A column or table that names no row type accepts any row."""

import typing
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:  # `typing.TypeVar` has no default before Python 3.13
    from collections.abc import Mapping

    import typing_extensions

    RowT = typing_extensions.TypeVar("RowT", bound=Mapping[str, Any], default=Mapping[str, Any])
    RowT_contra = typing_extensions.TypeVar(
        "RowT_contra", bound=Mapping[str, Any], default=Mapping[str, Any], contravariant=True
    )
else:
    RowT = typing.TypeVar("RowT")
    RowT_contra = typing.TypeVar("RowT_contra", contravariant=True)
