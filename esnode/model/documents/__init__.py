"""Types of the JSON documents that the agent serves and the CLI and console read.

mypy checks both ends against them; nothing is validated at run time. An older agent omits newer
keys, so read those with `get`. Rows that are only shown as tables are plain `TableRow`s.
"""

from typing import Any

TableRow = dict[str, Any]
