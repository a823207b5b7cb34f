"""The result of applying a plan."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any


@dataclass(frozen=True, kw_only=True)
class Outcome:
    """The result of applying a plan."""

    is_confirmed: bool
    """Whether the nodes reported the effect. False if `apply` did not wait for that."""
    records: tuple[str, ...] = ()
    """The agent's summary of each record that it accepted during this call."""
    limit_id: str | None = None
    """The temporary limit that was added."""
    job_id: str | None = None
    """The job that was submitted, stopped, resumed or migrated."""
    document: Mapping[str, Any] = field(default_factory=dict, repr=False)
    """For jobs, migrations and recoveries: what the command's ``--json`` prints."""
