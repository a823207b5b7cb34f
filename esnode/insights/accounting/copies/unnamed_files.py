"""Recognises a usage file on a node that cannot name it, by the file's oldest hour."""

# COMPAT(0.13): the whole module. A node that was rolled back and then renamed answers under a new
# node ID and without the file's ID, so the copy under its old name would count beside it.

import math
from collections.abc import Iterable
from contextlib import suppress

import trio
from msgspec import UNSET

from esnode.insights.accounting.copies.selection import HeldCopy
from esnode.insights.accounting.survey import NoAnswer, Survey
from esnode.insights.accounting.usage import HOUR_SECONDS, UsagePage, UsageQuery


async def find_owners(
    survey: Survey, copies: Iterable[tuple[HeldCopy, UsagePage]], owners: dict[str, str]
) -> None:
    """Add to `owners` the nodes that have the file of a copy whose own node is gone."""

    async def compare(copy: HeldCopy, node: str, hour: int) -> None:
        since, until = hour * HOUR_SECONDS, (hour + 1) * HOUR_SECONDS
        of_copy = UsageQuery(since, until, "node", copy=(copy.summary.node, copy.summary.file))
        async with survey.limiter:
            with suppress(NoAnswer):
                copied = await survey.read(copy.holder, of_copy)
                own = await survey.read(node, UsageQuery(since, until, "node"))
                if _is_same_record(copied, own):
                    owners[copy.summary.file] = node

    known = set(owners.values())
    oldest_hours = {
        node: page.first_hour
        for node, page in survey.pages.items()
        if page.file is UNSET and node not in known and page.first_hour is not None
    }
    async with trio.open_nursery() as nursery:
        for copy, page in copies:
            if page.first_hour is None or not survey.is_gone(copy.summary.node):
                continue
            end = (copy.summary.complete_until or 0) / HOUR_SECONDS
            for node, hour in oldest_hours.items():
                # The node may have expired hours that the copy still has.
                if page.first_hour <= hour < end:
                    nursery.start_soon(compare, copy, node, hour)


def _is_same_record(one: UsagePage, other: UsagePage) -> bool:
    """Equal nodes can hold equal GPU time, but do not measure the same energy to nine digits."""
    joules = [sum(row.usage.joules for row in page.rows) for page in (one, other)]
    seconds = [sum(row.usage.gpu_seconds for row in page.rows) for page in (one, other)]
    return joules[0] > 0 and math.isclose(*joules) and math.isclose(*seconds)
