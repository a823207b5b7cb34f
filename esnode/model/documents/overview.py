"""The output of `esnode node overview`, which is read without the agent."""

from typing import Literal, TypedDict

OverviewKey = Literal["agent", "peers", "gpus", "engines", "disks", "warnings"]


class OverviewFinding(TypedDict):
    """A row. Its other keys are the fields of its class in `esnode.views.overview.model`."""

    level: str


class OverviewNote(OverviewFinding):
    """A message below a table."""

    text: str


class OverviewSection(TypedDict):
    """One table."""

    rows: list[OverviewFinding]
    notes: list[OverviewNote]


class OverviewSections(TypedDict):
    """The tables, by `OverviewKey`."""

    agent: OverviewSection
    peers: OverviewSection
    gpus: OverviewSection
    engines: OverviewSection
    disks: OverviewSection
    warnings: OverviewSection


class NodeOverview(OverviewSections):
    """The whole document."""

    schema: str
    hostname: str
    generated_at: str
    needs_attention: bool
