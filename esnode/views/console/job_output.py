"""The document of a `JOB_LOG` query."""

from typing import TypedDict


class OutputLine(TypedDict):
    """One line of a job's output. `id` counts the lines."""

    id: int
    text: str


class JobOutput(TypedDict):
    """The last lines of a job's output."""

    is_following: bool
    lines: list[OutputLine]
