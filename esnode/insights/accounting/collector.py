"""Collects the GPU usage of every node for a usage report.

The agent that receives the request for a report asks all members of the cluster. It then reads a
copy of each usage file that none of them has, and merges the answers.
"""

from collections.abc import Container, Mapping, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING

import msgspec
import trio

from cluster.base.ids import NodeId
from esnode.base.clock import unix_seconds
from esnode.base.thread_pools import thread_pool
from esnode.base.times import optional_utc_text, utc_text
from esnode.federation.cluster_peers import ClusterPeers
from esnode.federation.peers import PeerNode
from esnode.insights.accounting.copies.selection import (
    FileIndex,
    HeldCopy,
    is_covered,
    remaining_losses,
)
from esnode.insights.accounting.copies.unnamed_files import find_owners
from esnode.insights.accounting.survey import NoAnswer, ReadPage, Survey
from esnode.insights.accounting.usage import (
    HOUR_SECONDS,
    HOURS_MAX,
    CopySummary,
    UsagePage,
    UsageQuery,
    error_text,
)
from esnode.model.documents.report import UsageCopies, UsageCopy, UsageLocation
from esnode.model.routes.control import USAGE_COPIES

if TYPE_CHECKING:
    from esnode.insights.accounting.report import Report

ROWS_MAX = 200_000
"""The most rows that all nodes together may return, to bound the asking agent's memory."""
_COPIES_SECONDS = 30.0
_ReadCopies = dict[str, tuple[HeldCopy, UsagePage]]
"""By file: the copy that counts, and a page with all its rows."""


class ReportTooLarge(Exception):
    """The nodes have more than `ROWS_MAX` rows."""


async def collect_report(
    peers: ClusterPeers,
    local_page: ReadPage,
    query: UsageQuery,
    *,
    removed: Mapping[NodeId, tuple[str, int]] | None = None,
    roster: Sequence[PeerNode] = (),
) -> Report:
    """Query all nodes, and name those whose usage is missing.

    `removed` has the name and removal time of former members. `roster` adds the members that gossip
    does not know.
    """
    from esnode.insights.accounting.report import CopyAnswer, build_report

    survey = Survey(peers, local_page, removed=removed or {}, roster=roster, rows_max=ROWS_MAX)
    await survey.ask_members(query)
    index = FileIndex(survey.pages)
    copies = await _read_copies(survey, index, query)
    if survey.has_too_many_rows:
        raise ReportTooLarge(
            f"The report has more than {ROWS_MAX:,} rows. Choose a shorter period, or group by "
            "user, node or rack."
        )
    now = unix_seconds()
    _restate_losses(survey, copies, query.hours)
    unread = {
        newest.summary.node for newest, *_ in index.ownerless() if newest.summary.file not in copies
    }
    for node in unread & survey.pages.keys():
        _add_error(survey.pages[node], "no holder delivered the copy of its earlier usage")
    missing = _missing_nodes(survey, index, copies, query, now, unread)
    answers = [
        (survey.names[node], survey.racks[node], page) for node, page in survey.pages.items()
    ]
    copied = [
        CopyAnswer(
            _name(survey, summary),
            summary.rack,
            page,
            survey.names[holder],
            summary.complete_until,
            is_final=summary.is_final,
            is_node_down=summary.node in survey.silent and not survey.is_gone(summary.node),
        )
        for (summary, holder), page in copies.values()
        if page.rows or page.node_energy or page.error or summary.node in missing
    ]
    unreachable = {survey.names[node]: reason for node, reason in missing.items()}
    report = await trio.to_thread.run_sync(
        build_report,
        query,
        answers,
        unreachable,
        now,
        copied,
        abandon_on_cancel=True,
        limiter=thread_pool(__name__),
    )
    report["removed"] = {
        survey.names[node]: utc_text(at)
        for node, at in survey.removed_at.items()
        if node in missing
    }
    return report


async def _read_copies(survey: Survey, index: FileIndex, query: UsageQuery) -> _ReadCopies:
    """Read each file that no node has from the newest copy whose holder delivers it."""
    found: _ReadCopies = {}

    async def read(copies: Sequence[HeldCopy]) -> None:
        async with survey.limiter:
            for copy in copies:
                wanted = msgspec.structs.replace(query, copy=(copy.summary.node, copy.summary.file))
                with suppress(NoAnswer):
                    page = await survey.read(copy.holder, wanted)
                    # COMPAT(0.13): a holder that was just rolled back answers with its own usage.
                    if page.file:
                        found[copy.summary.file] = (copy, page)
                        return

    with trio.move_on_after(_COPIES_SECONDS):
        async with trio.open_nursery() as nursery:
            for copies in index.ownerless():
                nursery.start_soon(read, copies)
        await find_owners(survey, found.values(), index.owners)
    return {file: copy for file, copy in found.items() if file not in index.owners}


def _restate_losses(survey: Survey, copies: _ReadCopies, hours: range) -> None:
    """Rewrite the pages' errors, because a lost file's usage is not lost if its copy counts."""
    counted: dict[str, list[CopySummary]] = {}
    for (summary, _), _ in copies.values():
        counted.setdefault(summary.node, []).append(summary)
    copied = [(copy.summary.node, page) for copy, page in copies.values()]
    for node, page in (*survey.pages.items(), *copied):
        if file := page.file:
            earlier = [summary for summary in counted.get(node, ()) if summary.file != file.id]
            page.error = error_text(file.error, remaining_losses(file.losses, earlier), hours)
    for copy, page in copies.values():
        if copy.summary.complete_until is None:
            _add_error(page, "its copy lacks some days")


def _add_error(page: UsagePage, error: str) -> None:
    page.error = "; ".join(filter(None, (page.error, error)))


def _missing_nodes(
    survey: Survey,
    index: FileIndex,
    copies: _ReadCopies,
    query: UsageQuery,
    now: float,
    unread: Container[str],
) -> dict[str, str]:
    """Return the nodes whose usage may be missing from the period, each with the reason.

    `unread` has the nodes with a copy that no holder has delivered.
    """
    silent = survey.silent | {
        node: f"removed from the cluster at {utc_text(at)}"
        for node, at in survey.removed_at.items()
        if at > query.hours.start * HOUR_SECONDS
    }
    missing = {}
    for node, reason in silent.items():
        file = index.last_file(node)
        if node in unread or not is_covered(
            node,
            copies[file][0].summary if file in copies else None,
            is_owned=file in index.owners,
            is_gone=survey.is_gone(node),
            period_end=min(now, query.hours.stop * HOUR_SECONDS),
        ):
            missing[node] = reason
    return missing


def _name(survey: Survey, summary: CopySummary) -> str:
    return survey.names.get(summary.node) or f"{summary.name} ({NodeId.parse(summary.node).short})"


async def locate_usage(peers: ClusterPeers, local_page: ReadPage) -> UsageCopies:
    """Ask all nodes which files and copies they have."""
    survey = Survey(
        peers, local_page, removed=peers.removed(), roster=peers.roster(), rows_max=ROWS_MAX
    )
    await survey.ask_members(UsageQuery(until=HOUR_SECONDS, by="node"))  # a period without usage
    index = FileIndex(survey.pages)
    oldest = unix_seconds() - HOURS_MAX * HOUR_SECONDS
    nodes = []
    for node, name in survey.names.items():
        if (removed_at := survey.removed_at.get(node)) is not None and removed_at < oldest:
            continue
        page = survey.pages.get(node)
        file = (page and page.file and page.file.id) or index.last_file(node) or ""
        # COMPAT(0.13): such an agent names no file, but has one.
        owner = node if page and (not page.file or page.file.id) else index.owners.get(file)
        nodes.append(
            UsageLocation(
                id=node,
                name=name,
                removed_at=optional_utc_text(removed_at),
                file_on=None if owner is None else survey.names[owner],
                copies=[
                    UsageCopy(
                        holder=survey.names[holder],
                        complete_until=optional_utc_text(summary.complete_until),
                        is_final=summary.is_final,
                    )
                    for summary, holder in index.copies_of(file)
                ],
            )
        )
    return {
        "schema": USAGE_COPIES.schema,
        "is_recorded": any(node["file_on"] for node in nodes),
        "nodes": sorted(nodes, key=lambda node: node["name"]),
    }
