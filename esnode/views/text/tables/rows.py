"""The type of a table's row. A column or table that names no row type accepts any row."""

from collections.abc import Mapping
from typing import Any

type AnyRow = Mapping[str, Any]
