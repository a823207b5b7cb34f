"""The address of a page. Every link is a bare query string, so any path prefix works."""

from collections.abc import Mapping
from typing import NamedTuple
from urllib.parse import urlencode

from esnode.base.inputs.names import fold_name
from esnode.jobs.model.list_filter import SEARCH_CHARACTERS_MAX

MAP_MEASURES = ("draw", "heat", "use")
CHART_SECONDS = {"15m": 900, "3h": 10_800, "24h": 86_400, "7d": 604_800}
"""The periods that a chart can show, by their name in the address."""
USAGE_SECONDS = {"24h": 86_400, "7d": 604_800, "30d": 2_592_000}
_LIST_CHOICES = {
    "gpus": ("all", "free"),
    "jobs": ("all", "running", "waiting", "ended", "failed"),
    "events": ("cluster", "all"),
}
"""The pages that are lists, with the values of their parameter `show`, the default first."""
_TEXT_CHARACTERS_MAX = 400
_TRAIL_PAGES_MAX = 8
_FIRST_PAGE = "first"
"""Stands for the first page in a trail."""


class Address(NamedTuple):
    """What a browser asks for. Unknown parameters are dropped, so equal pages share a cache key."""

    page: str
    subject: str = ""
    """A rack's or a node's name, or a job's ID."""
    rack: str = ""
    """Of a job or job list: the rack to ask, which a large cluster needs."""
    measure: str = MAP_MEASURES[0]
    """What the colours of the GPU map show; one of `MAP_MEASURES`."""
    period: str = ""
    show: str = ""
    """Which rows a list has."""
    user: str = ""
    """Of the job list: only this user's jobs."""
    name: str = ""
    """Of the job list: only the names that contain this text, or match this pattern."""
    cursor: str = ""
    """Of the job list: where the previous page ended."""
    trail: str = ""
    """Of the job list: the cursors of the last few pages, because a cursor only leads forward."""
    before: int = 0
    """Of the event list: only events before this Unix time in milliseconds."""

    @classmethod
    def parse(cls, query: Mapping[str, str]) -> Address:
        """Read a query string. An unknown period or measure is replaced by the default.

        The page is chosen by the first parameter that is present: `view`, `job`, `node`, `rack`.
        """
        texts = {name: text[:_TEXT_CHARACTERS_MAX] for name, text in query.items()}
        rack = fold_name(texts.get("rack", ""))
        measure = texts["map"] if texts.get("map") in MAP_MEASURES else MAP_MEASURES[0]
        if texts.get("view") == "usage":
            period = texts["period"] if texts.get("period") in USAGE_SECONDS else "7d"
            return cls("usage", period=period)
        period = texts["period"] if texts.get("period") in CHART_SECONDS else "15m"
        if (view := texts.get("view", "")) in _LIST_CHOICES:
            choices = _LIST_CHOICES[view]
            before = texts.get("before", "") if view == "events" else ""
            of_jobs = texts if view == "jobs" else {}
            return cls(
                view,
                rack=rack,
                show=texts["show"] if texts.get("show") in choices else choices[0],
                user=of_jobs.get("user", ""),
                name=of_jobs.get("name", "").strip()[:SEARCH_CHARACTERS_MAX],
                cursor=of_jobs.get("cursor", ""),
                trail=of_jobs.get("trail", ""),
                before=int(before) if before.isascii() and before.isdecimal() else 0,
            )
        if texts.get("job"):
            return cls("job", texts["job"], rack=rack, period=period)
        if texts.get("node"):
            return cls("node", fold_name(texts["node"]), period=period)
        if rack:
            return cls("rack", rack, measure=measure, period=period)
        return cls("cluster", measure=measure)

    def with_option(self, **option: str) -> str:
        """Link to this page with another option, such as `map` or `period`."""
        subject = {self.page: self.subject} if self.subject else {"view": self.page}
        options = {"rack": self.rack, "period": self.period, "show": self.show, "user": self.user}
        options["name"] = self.name
        if self.page in ("cluster", "rack"):
            options["map"] = self.measure
        return link(**(options | subject | option))

    def next_page(self, show: str, cursor: str) -> str:
        """Link to the following page of a job list."""
        trail = [*self.trail.split(), self.cursor or _FIRST_PAGE][-_TRAIL_PAGES_MAX:]
        return self.with_option(show=show, cursor=cursor, trail=" ".join(trail))

    def previous_page(self) -> str:
        """Link to the preceding page of a job list; empty if the trail has run out."""
        if not self.trail.split():
            return ""
        *trail, cursor = self.trail.split()
        return self.with_option(
            cursor="" if cursor == _FIRST_PAGE else cursor, trail=" ".join(trail)
        )


def link(**query: str | None) -> str:
    """Return a relative link."""
    return "?" + urlencode({name: text for name, text in query.items() if text}, errors="replace")
