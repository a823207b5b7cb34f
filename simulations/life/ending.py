"""The end of every life: the faults stop, the racks must trade again, and nothing may remain."""

import re
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from math import inf

import trio

from esnode.drivers.simulated.machine import METER_LOST
from esnode.drivers.simulated.parts import SUPPLY_EFFICIENCY_RATIO
from esnode.power.node.view import rack_power_of
from simulations.life import operations
from simulations.life.cabling_operations import why_cabling_remains
from simulations.life.cluster import ADMIN, Cluster, Skip
from simulations.life.feed_operations import drill, remove_fallback, restore_feeds
from simulations.life.hardware import MODEL
from simulations.life.invariants import MARGIN_RATIO, static_limit_watts
from simulations.life.lower_bound import learned_watts
from simulations.life.maintenance_operations import undrain
from simulations.life.second_feed_operations import drill_second_feed
from simulations.life.server import Server
from simulations.life.site_operations import why_site_is_not_applied, why_site_remains
from simulations.life.wiring_operations import (
    is_parked_by_wiring,
    why_wiring_is_not_applied,
    why_wiring_remains,
)

_CONVERGE_SECONDS = 60.0
_RELEASE_SECONDS = 120.0
"""Thermal control and an emergency throttle let go gradually."""
_STATIC_SLACK_WATTS = 3
"""Caps and limits are rounded down to whole watts."""
_PEAK_SLACK_WATTS = 15
"""Under a peak, a node's allowance follows a change only if that is large enough."""
_TRADED_RATIO = 0.75
"""The part of the shared watts that a rack's only busy node must get. An idle node with a serving
reserve counts as busy."""
_DEADBAND_WATTS = 40
"""Each busy peer may keep this much above its part, as the manual says."""
_RESET_ADVICE = re.compile(r"`esnode power reset (\S+)`")
_RESETS_MAX = 4


def end_life(life: Cluster) -> None:
    """Take only the steps that the manual asks of an operator, and check their effect."""
    life.loop.start(lambda: _finish_jobs(life))
    _end_faults(life)
    _end_claims(life)
    if life.has_cabling:
        drill_second_feed(life)
        _end_site(life)
    if life.wiring_keys:
        _end_wiring(life)
    if life.domains:
        _end_site(life)
    racks = sorted({server.rack for server in life.servers.values()})
    budgeted = [rack for rack in racks if life.expected.budget(rack).watts < inf]
    for rack in budgeted:
        _complete_layout(life, rack)
    _expect(life, "trading", lambda: _why_not_grade_a(life, budgeted), _CONVERGE_SECONDS)
    if life.expected.frozen:
        _end_freeze(life)
    busy = [min(life.rack(rack), key=_limits_watts) for rack in budgeted]
    for server in busy:
        operations.load(life, server.name, 1.0)
    _expect(life, "trading", lambda: _why_not_traded(life, busy), _RELEASE_SECONDS)
    drill(life, busy)
    _expect(life, "operator-log", lambda: _why_not_removed(life, budgeted), _CONVERGE_SECONDS)
    for server in busy:
        operations.load(life, server.name, 0.0)
    _expect(life, "lost-job", lambda: _why_unfinished(life), 2 * _CONVERGE_SECONDS)
    _expect(life, "lost-job", lambda: _why_stopped_job_is_lost(life), _CONVERGE_SECONDS)
    _expect(life, "original-limit", lambda: _why_not_original(life), _RELEASE_SECONDS)
    _check_notices(life)


def _expect(life: Cluster, invariant: str, why_not: Callable[[], str], seconds: float) -> None:
    if not life.wait_for(lambda: not why_not(), seconds=seconds):
        life.fail(invariant, f"after the faults have ended, {why_not()}")
    if life.violations:
        raise life.violations[0]


async def _finish_jobs(life: Cluster) -> None:
    while True:
        for name in life.expected.jobs:
            with suppress(Skip):
                operations.finish(life, name)
        await trio.sleep(1)


def _check_notices(life: Cluster) -> None:
    """No message may report a success that did not happen."""
    for server in (*life.servers.values(), *life.destroyed.values()):
        for name, job in life.expected.jobs.items():
            success = rf"(^|[.;] ){re.escape(name)}( of \S+)? succeeded"
            if not job.has_finished and any(re.search(success, line) for line in server.chat):
                life.fail("notice", f"{server.name} reported that {name} has succeeded")


def _current(life: Cluster, rack: str = "") -> Server:
    """Return a server on which the operator can sign, once all of them have the whole log."""
    servers = list(life.servers.values())

    def why_not() -> str:
        return next(
            (f"{server.name} lacks records" for server in servers if not life.is_current(server)),
            "",
        )

    _expect(life, "operator-log", why_not, _CONVERGE_SECONDS)
    return next(server for server in servers if rack in ("", server.rack))


def _end_faults(life: Cluster) -> None:
    restore_feeds(life)
    with suppress(Skip):
        operations.heal(life)
    for name, server in life.servers.items():
        with suppress(Skip):
            operations.up(life, name)
        if server.is_observing:
            operations.switch_mode(life, name)
        if server.old_version:
            operations.switch_version(life, name)
        operations.cooling(life, name, 1.0)
    for name in sorted(life.expected.drained & life.servers.keys()):
        undrain(life, name, _current(life).name)
    for _ in range(3):
        if life.unrecovered:
            operations.wait(life, 10)
            rack = life.destroyed[life.unrecovered[0]].rack
            _reset(life, [rack] if rack in life.expected.needs_reset else [])
            _repair_site(life)
            operations.recover(life, _current(life, rack if life.rack(rack) else "").name)


def _reset(life: Cluster, domains: Iterable[str]) -> None:
    for domain in domains:
        if servers := life.rack(domain):
            _current(life)
            with suppress(Skip):
                operations.reset_domain(life, servers[0], domain)


def _end_site(life: Cluster) -> None:
    """Repair the domains above racks. They must trade, and can then be removed."""
    if life.expected.frozen:
        operations.unfreeze(life, _current(life).name, "cluster")

    def why_not_applied() -> str:
        _repair_site(life)  # a budget that the file creates again may find its ledger lost
        return why_site_is_not_applied(life)

    _finish_recoveries(life)
    _expect(life, "operator-log", why_not_applied, 3 * _CONVERGE_SECONDS)
    admitted = [
        server
        for server in life.servers.values()
        if all(life.has_slot(server, domain) for domain in _domains_of(life, server))
        and not is_parked_by_wiring(server)
    ]

    def why_not_traded(server: Server) -> str:
        """A node without a slot still draws power, so the throttle may have to make room for it."""
        governor = server.agent and server.agent.power.governor
        is_crowded = len(admitted) < len(life.servers) and governor and governor.power.is_throttled
        return "" if is_crowded else _why_not_traded(life, [server])

    for server in sorted(admitted, key=_limits_watts)[:1]:
        operations.load(life, server.name, 1.0)
        _expect(life, "trading", partial(why_not_traded, server), _RELEASE_SECONDS)
        operations.load(life, server.name, 0.0)
    if life.has_cabling:
        _expect(life, "operator-log", partial(why_cabling_remains, life), 3 * _CONVERGE_SECONDS)
    _expect(life, "operator-log", lambda: why_site_remains(life), _CONVERGE_SECONDS)


def _finish_recoveries(life: Cluster) -> None:
    """Recover a server again if a domain had no budget the first time, as that command advises."""
    for lost in life.destroyed.values():
        if any(life.has_slot(lost, domain) for domain in life.domains):
            operations.wait(life, 10)
            life.sign(_current(life), f"cluster recover {lost.node_id.short} --powered-off --yes")


def _end_wiring(life: Cluster) -> None:
    """Repair the phases. They must admit every node and trade, and can then be removed."""
    if life.expected.frozen:
        operations.unfreeze(life, _current(life).name, "cluster")

    def why_not_applied() -> str:
        _repair_site(life)
        return why_wiring_is_not_applied(life)

    _expect(life, "operator-log", why_not_applied, 3 * _CONVERGE_SECONDS)
    if life.circuits and not (life.destroyed or life.domains):
        admitted = [server for server in life.rack("r01") if not is_parked_by_wiring(server)]
        for server in sorted(filter(life.has_slot, admitted), key=_limits_watts)[:1]:
            operations.load(life, server.name, 1.0)
            _expect(life, "trading", partial(_why_not_traded, life, [server]), _RELEASE_SECONDS)
            operations.load(life, server.name, 0.0)
    if life.expected.budget("r01").watts < inf:
        _expect(life, "operator-log", lambda: why_wiring_remains(life), 3 * _CONVERGE_SECONDS)


def _repair_site(life: Cluster) -> None:
    """Finish the interrupted resets, and run those that the alerts ask for after a loss."""
    expected = life.expected
    for _ in range(_RESETS_MAX):
        is_nested = life.domains or life.circuits or life.has_cabling
        if not is_nested or not (expected.needs_reset or expected.has_lost_ledger):
            return
        operations.wait(life, 10)
        alerts = life.run(_current(life), "cluster alerts").output
        named = expected.needs_reset.union(_RESET_ADVICE.findall(alerts))
        if not (due := sorted(domain for domain in named if expected.budget(domain).watts < inf)):
            return
        _reset(life, due)


def _domains_of(life: Cluster, server: Server) -> list[str]:
    """Return the domains whose budgets bound a server."""
    above = (domain for domain in life.domains if server.rack in life.racks_under(domain))
    phases = (phase for phase in life.circuits if life.has_slot(server, phase))
    return [
        domain
        for domain in (server.rack, *above, *phases)
        if life.expected.budget(domain).watts < inf
    ]


def _end_claims(life: Cluster) -> None:
    server = _current(life)
    operations.status(life, server.name)
    with suppress(Skip):
        operations.limit_report(life, server.name)
    operations.report(life, server.name)
    for name in life.servers:
        operations.load(life, name, 0.0)
        with suppress(Skip):
            operations.delete_policy(life, name)

    def why_not_cancelled() -> str:
        for key in ("ops", ADMIN):
            with suppress(Skip):
                for _ in life.expected.limits:
                    operations.cancel_limit(life, server.name, key)
        active = (limit.id for limit in life.expected.limits if life.now < limit.end_seconds)
        return next((f"limit {limit_id} cannot be cancelled" for limit_id in active), "")

    _expect(life, "operator-log", why_not_cancelled, _CONVERGE_SECONDS)
    with suppress(Skip):
        operations.remove_key(life, server.name)


def _complete_layout(life: Cluster, rack: str) -> None:
    """Give every server a ledger, and a slot under a budget that has room for it."""
    for _ in range(3):
        for lost in life.destroyed.values():  # recovered while the rack had no budget
            if lost.rack == rack and life.has_slot(lost) and rack not in life.expected.needs_reset:
                operations.wait(life, 10)
                if any(map(life.has_slot, life.rack(rack))):
                    via = next(filter(life.has_slot, life.rack(rack)))
                    _current(life)
                    life.sign(via, f"power retire {lost.node_id} --powered-off --yes")
                else:
                    life.expected.needs_reset.add(rack)
        if rack in life.expected.needs_reset:
            operations.wait(life, 3)
            operations.reset(life, _current(life, rack).name)
        config = life.config(rack)
        outside = [server for server in life.rack(rack) if not life.has_slot(server)]
        if config and config.layout.pending:
            life.sign(_current(life, rack), f"power cancel {rack} --yes")
        for server in outside:
            operations.wait(life, 3)
            via = next(filter(life.has_slot, life.rack(rack)), server)
            _current(life)
            with suppress(Skip):  # it may have no room for another floor
                remove_fallback(life, via.name)
            operations.budget(life, via.name, 0.4, 0, ADMIN, 0)
            operations.give_slot(life, server.name, via.name)


def _end_freeze(life: Cluster) -> None:
    """Each GPU must reach the static cap, and keep that limit when one node becomes busy."""
    caps = {
        name: life.expected.static_caps_since(server.rack, inf)[-1].watts
        for name, server in life.servers.items()
    }
    frozen = [life.servers[name] for name, watts in caps.items() if watts < inf]

    def why_not_static() -> str:
        for server in frozen:
            config = life.config(server.rack)
            watts = static_limit_watts(life, server, caps[server.name]) - learned_watts(server)
            assert config is not None
            for gpu in server.hardware.gpus:
                due = min(watts, server.hardware.original_watts(gpu))
                slack = _PEAK_SLACK_WATTS if config.peak_watts else _STATIC_SLACK_WATTS
                if gpu.limit_in_force_watts < due - slack:
                    return (
                        f"GPU {gpu.index} of the frozen {server.name} is at "
                        f"{gpu.limit_in_force_watts} W instead of {due:.0f} W"
                    )
        return ""

    _expect(life, "lost-job", lambda: _why_unfinished(life), 2 * _CONVERGE_SECONDS)
    operations.wait(life, 10)  # for recovered jobs, which may have limits of their own
    _expect(life, "freeze", why_not_static, 2 * _RELEASE_SECONDS)
    has_peak = any(life.expected.budget(server.rack).peak_watts for server in frozen)
    # Under a peak, the meter may lower a limit.
    to_load = [] if has_peak else frozen[:1]
    for server in to_load:
        operations.load(life, server.name, 1.0)
        if life.wait_for(lambda: bool(why_not_static()), seconds=10):
            life.fail("freeze", f"when {server.name} becomes busy, {why_not_static()}")
        operations.load(life, server.name, 0.0)
    operations.unfreeze(life, _current(life).name, "cluster")


def _why_not_grade_a(life: Cluster, racks: list[str]) -> str:
    for server in life.servers.values():
        assert server.agent is not None
        grade = rack_power_of(server.agent.power).grade
        expected = ("A",) if _is_metered(life, server.rack) else ("A", "B")
        if server.rack in racks and grade not in expected:
            return f"{server.name} reports grade {grade}"
    return ""


def _is_metered(life: Cluster, rack: str) -> bool:
    """Whether a rack has PDUs, or a meter in every server. A lost node meter is not repaired."""
    servers = life.rack(rack)
    has_lost_meter = any(
        METER_LOST in gpu.faults for server in servers for gpu in server.hardware.gpus
    )
    return any(server.meter_tables for server in servers) or not has_lost_meter


def _limits_watts(server: Server) -> int:
    return sum(gpu.limit_in_force_watts for gpu in server.hardware.gpus)


def _why_not_traded(life: Cluster, busy: list[Server]) -> str:
    for server in busy:
        hardware = server.hardware
        parts = (_due_shared_watts(life, server, domain) for domain in _domains_of(life, server))
        shared = min(parts, default=inf)
        lowest = MODEL.limit_min_watts * len(hardware.gpus)
        wanted = sum(map(hardware.original_watts, hardware.gpus)) - lowest
        due = lowest + min(shared * SUPPLY_EFFICIENCY_RATIO, _TRADED_RATIO * wanted)
        if _limits_watts(server) < due:
            return (
                f"the GPUs of {server.name}, the only busy node of {server.rack}, have "
                f"{_limits_watts(server)} W instead of at least {due:.0f} W"
            )
    return ""


def _due_shared_watts(life: Cluster, server: Server, domain: str) -> float:
    config = life.config(domain)
    assert config is not None
    shared = config.budget_watts * (1 - MARGIN_RATIO) - config.layout.charged_watts
    peers = [peer for peer in life.rack(domain) if peer is not server]
    rivals = sum(peer.serving_reserve not in ("auto", "off") for peer in peers)
    if shared <= _DEADBAND_WATTS:  # no peer has enough to give, so only an equal part is due
        shared /= 1 + len(peers)
    part = shared / (1 + rivals)
    watts = min(_TRADED_RATIO * part, part - rivals * _DEADBAND_WATTS)
    return watts / config.portions.of(server.node_id).ratio


def _why_not_removed(life: Cluster, racks: list[str]) -> str:
    """Try to remove the budgets. An upgrade may take a moment to become known."""
    for rack in racks:
        with suppress(Skip):
            operations.remove_budget(life, _current(life, rack).name)
    budgeted = (rack for rack in racks if life.expected.budget(rack).watts < inf)
    return next((f"the budget of {rack} cannot be removed" for rack in budgeted), "")


def _why_unfinished(life: Cluster) -> str:
    due = (name for name, job in life.expected.jobs.items() if job.is_due)
    return next((f"job {name} does not run" for name in due), "")


def _why_stopped_job_is_lost(life: Cluster) -> str:
    """Name a stopped job of a destroyed server that is not stopped on exactly one other server."""
    tables = [server.agent.work.job_table for server in life.servers.values() if server.agent]
    for name, expected in life.expected.jobs.items():
        copies = [job for table in tables for job in table if job.name == name and job.is_resumable]
        if expected.must_stay_stopped and len(copies) != 1:
            return f"the stopped job {name} can be resumed on {len(copies)} servers"
    return ""


def _why_not_original(life: Cluster) -> str:
    for server in life.servers.values():
        for gpu in server.hardware.gpus:
            original = server.hardware.original_watts(gpu)
            if {gpu.limit_in_force_watts, gpu.limit_requested_watts} != {original}:
                return (
                    f"GPU {gpu.index} of {server.name} stays at {gpu.limit_requested_watts} W "
                    f"instead of {original} W"
                )
    return ""
