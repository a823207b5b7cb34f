"""What a job's spec says about the work on its GPUs."""

from typing import NamedTuple


class DeclaredWork(NamedTuple):
    """The job fields from which `jobs` estimates a speed, so that forecasts use them too."""

    load: str = "mixed"
    expected_watts: float | None = None
    """The uncapped draw of one GPU. A draw that the agent has seen takes precedence."""
