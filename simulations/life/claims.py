"""Checks what a command claims against what really happened."""

from collections.abc import Sequence
from statistics import fmean

from simulations.life.cluster import Cluster, Outcome
from simulations.life.draws import limit_watts, wall_watts
from simulations.life.expectations import Limit
from simulations.life.hardware import MODEL
from simulations.life.server import Server

_JOULES_PER_KILOWATT_HOUR = 3.6e6
_UNREAD_SECONDS = 8.0
"""How far a node's usage may lag behind its hardware."""
_BREACH_SECONDS = 8
_METER_RATIO = 1.03


def possible_watts(life: Cluster, rack: str) -> float:
    """Return the most that the servers with a slot can draw under their GPU limits."""
    holders = [server for server in life.rack(rack) if server.is_powered and life.has_slot(server)]
    return wall_watts(limit_watts(gpu) for server in holders for gpu in server.hardware.gpus)


def check_budget_applied(life: Cluster, rack: str, outcome: Outcome) -> None:
    """If `budget set` ends its wait with 0 outside shadow mode, the limits fit the new budget."""
    if outcome.exit_code or any(server.is_observing for server in life.rack(rack)):
        return
    watts = possible_watts(life, rack)
    if watts > (allowed := life.expected.budget(rack).caps_watts):
        life.fail(
            "true-exit",
            f"budget set succeeds, but {rack} may draw {watts:.0f} W of {allowed:.0f} W",
        )


def check_status(life: Cluster, server: Server, outcome: Outcome) -> None:
    """`power status` is not healthy while it shows caps above the budget."""
    for domain in outcome.document.get("currencies", ()):
        caps = domain["caps_watts"]
        allowed = domain["peak_watts"] or domain["budget_watts"]
        if caps and caps > allowed and (outcome.exit_code == 0 or domain["grade"] == "A"):
            life.fail(
                "true-grade",
                f"{server.name} shows caps of {caps} W of {allowed} W with grade "
                f"{domain['grade']} and exit code {outcome.exit_code}",
            )


def known_older_members(life: Cluster, server: Server) -> list[str]:
    """Return the members that a server must know to run an unsupported agent."""
    return [
        other.name
        for other in life.servers.values()
        if other is not server and other.old_version
        if other.version_seconds <= min(map(life.expected.informed, (server.name, other.name)))
    ]


def check_limit_accepted(life: Cluster, outcome: Outcome) -> None:
    """A key with few active limits can always add another."""
    if "limits that end later" in outcome.output:
        life.fail("limit-accepted", outcome.output.strip().splitlines()[-1])


def check_limit_met(life: Cluster, rack: str, watts: int, outcome: Outcome) -> None:
    """Once `limit add` has waited with success, the GPU limits stay within the limit."""
    if outcome.exit_code == 0 and life.wait_for(
        lambda: possible_watts(life, rack) > watts, seconds=_BREACH_SECONDS
    ):
        life.fail(
            "true-met",
            f"limit add succeeds, but {rack} may then draw "
            f"{possible_watts(life, rack):.0f} W of {watts} W",
        )


def check_limit_report(life: Cluster, limit: Limit, outcome: Outcome) -> None:
    """A limit that is reported as met was not exceeded after the reported time to comply."""
    for rack in outcome.document.get("racks", ()):
        if not rack["is_met"] or rack["rack"] != limit.rack:
            continue
        start = limit.signed_seconds + (rack["record"]["complied_after_seconds"] or 0)
        draws = [watts for at, watts in life.draws[limit.rack] if start <= at < limit.end_seconds]
        if limit.is_mean:
            draws = [fmean(draws[end - 60 : end]) for end in range(60, len(draws))]
        over = [watts for watts in draws if watts > limit.watts * _METER_RATIO]
        if len(over) > _BREACH_SECONDS:
            life.fail(
                "true-met",
                f"the limit of {limit.watts} W is reported as met, but {limit.rack} drew up to "
                f"{max(over):.0f} W for {len(over)} s",
            )


def check_report(life: Cluster, outcome: Outcome) -> None:
    """A report that exits with 0 has the energy of every server that ran in its period."""
    if outcome.exit_code:
        return
    # A name that several identities have had, as after `rename`, is followed by the node's ID.
    rows: dict[str, float] = {}
    for row in outcome.document["rows"]:
        name = row["name"].partition(" (")[0]
        rows[name] = rows.get(name, 0) + (row["energy_kilowatt_hours"] or 0)
    copied = {copy["name"].partition(" (")[0] for copy in outcome.document["copies"]}
    copied &= life.destroyed.keys()
    for name, server in (life.servers | life.destroyed).items():
        if life.expected.informed(name) < server.joined_seconds:
            continue  # the others may not know it
        joules = rows.get(name, 0) * _JOULES_PER_KILOWATT_HOUR
        true_joules = server.hardware.joules if server.is_powered else server.recorded_joules
        earlier_joules = life.earlier_joules.get(name, 0.0)
        true_joules = max(0.0, true_joules - earlier_joules)
        is_from_earlier = earlier_joules > 0 and true_joules == 0
        lag_joules = _UNREAD_SECONDS * MODEL.limit_max_watts * len(server.hardware.gpus)
        is_omitted = name in life.destroyed and name not in rows and not is_from_earlier
        # The report says where a removed server's copy ends. `usage_checks` checks that usage.
        least_joules = 0 if name in copied else true_joules - server.unrecorded_joules - lag_joules
        if is_omitted or not least_joules <= joules <= true_joules * 1.02:
            life.fail(
                "true-report",
                f"a complete report has {joules / 1000:.1f} kJ for {name}, which used "
                f"{true_joules / 1000:.1f} kJ",
            )


def note_jobs_at_risk(life: Cluster, lost: Sequence[Server]) -> None:
    """Excuse the jobs that may exist only on these servers. The others had time for a backup."""
    informed = min(map(life.expected.informed, life.servers))
    newest = max(server.joined_seconds for server in life.servers.values())
    undrained = life.expected.undrained_seconds
    safe = {
        process.name
        for server in life.servers.values()
        for process in server.hardware.running
        if server not in lost
        or (
            undrained <= process.started_seconds
            and max(process.started_seconds, newest) <= informed
        )
    }
    for name, job in life.expected.jobs.items():
        job.must_stay_stopped = (
            any(server.name == job.ended_on for server in lost)
            and not (job.has_finished or job.is_pinned)
            and undrained <= job.stopped_seconds
            and max(job.stopped_seconds, job.ended_seconds, newest) <= informed
        )
        job.is_excused = job.is_excused or name not in safe or job.is_pinned


def check_recovery(life: Cluster, outcome: Outcome) -> None:
    """Note a finished recovery. The end of the run checks that its jobs resumed."""
    if outcome.exit_code == 0:
        life.unrecovered.clear()
