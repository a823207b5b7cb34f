"""Checks that a usage report counts no GPU-hour twice, and loses none that a holder has.

The checks read the servers' usage files and copies with plain SQL, and not through the agents.
"""

import sqlite3
from collections.abc import Iterable, Mapping
from contextlib import closing, suppress
from datetime import datetime
from pathlib import Path
from typing import Any

from simulations.life import claims
from simulations.life.cluster import Cluster, Outcome
from simulations.life.server import Server

_ROUNDING_SECONDS = 0.1
_Hours = dict[int, float]
"""GPU-seconds by hour."""
_Files = dict[str, _Hours]
"""By the ID of a usage file."""


def checked_report(life: Cluster, asker: Server) -> Outcome:
    """Ask for the usage of each node, and compare the answer with the hardware and the disks."""
    disks = {
        name: (_own_file(server), _copies(server))
        for name, server in life.servers.items()
        if server.agent is not None
    }
    outcome = life.run(asker, "report --by node --json")
    if document := outcome.document:
        _compare_with_disks(life, document, disks)
    claims.check_report(life, outcome)
    return outcome


def server_name(label: str) -> str:
    """Remove the ID that a report adds to a name that several identities have had."""
    return label.partition(" (")[0]


def _compare_with_disks(
    life: Cluster, document: Mapping[str, Any], disks: Mapping[str, tuple[_Files, _Files]]
) -> None:
    """`disks` has each running server's own file and its copies, from before the report."""
    first_hour = int(datetime.fromisoformat(document["since"]).timestamp() // 3600)
    reported = document["total"]["gpu_hours"] * 3600

    servers = life.servers.values()
    stored = _fullest(files for one in servers for files in (_own_file(one), _copies(one)))
    most = _seconds([*stored.values(), *map(_unwritten, servers)], first_hour)
    if reported > most + _ROUNDING_SECONDS:
        life.fail("usage-twice", f"a report has {reported:.1f} GPU-seconds of {most:.1f}")

    answered = disks.keys() & {server_name(node["name"]) for node in document["nodes"]}
    # An older agent serves no copies, and does not say which file it has.
    if not any(life.servers[name].old_version for name in answered):
        owned = _fullest(disks[name][0] for name in answered)
        # A node outside the cluster knows of no peers, and so of no copies.
        copied = _fullest(disks[name][1] for name in answered if life.servers[name].member)
        least = _seconds((copied | owned).values(), first_hour)
        if reported < least - _ROUNDING_SECONDS:
            life.fail(
                "usage-lost",
                f"a report has {reported:.1f} GPU-seconds, but its nodes store {least:.1f}",
            )


def _seconds(files: Iterable[_Hours], first_hour: int) -> float:
    return sum(seconds for hours in files for hour, seconds in hours.items() if hour >= first_hour)


def _fullest(groups: Iterable[_Files]) -> _Files:
    """Keep the version of each file that has the most usage."""
    fullest: _Files = {}
    for files in groups:
        for file, hours in files.items():
            fullest[file] = max(fullest.get(file, {}), hours, key=lambda one: sum(one.values()))
    return fullest


def _own_file(server: Server) -> _Files:
    path = server.folder / "usage.sqlite3"
    return {file: _stored_hours(path) for (file,) in _query(path, "SELECT id FROM file")}


def _copies(server: Server) -> _Files:
    paths = (server.folder / "usage-copies").glob("*.sqlite3")
    return _fullest({path.stem.partition("-")[2]: _stored_hours(path)} for path in paths)


def _stored_hours(path: Path) -> _Hours:
    return dict(_query(path, "SELECT hour, TOTAL(gpu_seconds) FROM usage GROUP BY hour"))


def _query(path: Path, sql: str) -> list[Any]:
    """A missing or damaged file has no rows."""
    with suppress(sqlite3.Error), closing(sqlite3.connect(f"file:{path}?mode=ro", uri=True)) as db:
        return db.execute(sql).fetchall()
    return []


def _unwritten(server: Server) -> _Hours:
    recorder = server.agent and server.agent._components.usage_recorder
    hours: _Hours = {}
    for bucket, usage in recorder._meter.pending.items() if recorder and recorder._meter else ():
        hours[bucket.hour] = hours.get(bucket.hour, 0.0) + usage.gpu_seconds
    return hours
