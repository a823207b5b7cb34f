"""The lower bound: busy nodes get 90% of what the bounds and the absent nodes leave them.

That is the lowest of a node's equal parts of its rack, its circuits and each domain above them.
An absent node counts with its real shares, at the highest budget since all nodes were last in
touch, and a lost GPU at its maximum. A node without its ledger counts as absent.
`_exemptions` lists where safety requires less.
"""

from collections.abc import Iterator
from math import inf
from statistics import fmean

from cluster.power.domain_ids import domain_argument
from cluster.power.feeds import BREAKER_RATIO
from cluster.power.ledger.domain_config import DomainConfig
from cluster.power.ledger.ledger import LedgerView
from cluster.power.units import SHARES_TOTAL
from esnode.drivers.simulated.machine import CLEAR, LOST, FaultInjected
from simulations.life.cluster import Cluster, Skip
from simulations.life.hardware import MODEL
from simulations.life.invariants import (
    CONFIGURED_EFFICIENCY_RATIO,
    MARGIN_RATIO,
    static_limit_watts,
)
from simulations.life.operations import NODES, load, operation, wait
from simulations.life.server import REST_WATTS_PER_GPU, Server
from simulations.life.wiring_operations import is_parked_by_wiring

CHECKED = "checked"
_DUE_RATIO = 0.9
_ORDERS_SECONDS = 8
"""Earlier commands take effect first, because no agent can lower a lost GPU's limit."""
_LOST_SECONDS = 12
"""Peers have reacted to a node that refuses limits after this long."""
_SETTLE_SECONDS = 55
"""Longer than a fallback outlasts its cause, and shorter than an emergency throttle."""
_THROTTLE_SECONDS = 270
"""A minute until an overload shows in a mean, the longest hold, and the release of a full cut."""
_NOTICE_SECONDS = 5
"""The agents have reacted to a restart or a new load after this long."""


@operation("base", 1, node=NODES)
def saturate(life: Cluster, node: str) -> None:
    """Load every node of a rack whose agent runs, and check the lower bound."""
    rack = life.server(node).rack
    for server in _live(life, rack):
        load(life, server.name, 1.0)
    if life.expected.budget(rack).watts == inf or not _live(life, rack):
        return
    wait(life, _NOTICE_SECONDS)
    if not life.wait_for(lambda: not _shortfall(life, rack), seconds=_SETTLE_SECONDS):
        life.fail("lower-bound", _shortfall(life, rack))
    count_check(life, rack)


@operation("lost-gpus", 1, node=NODES)
def lose_gpu(life: Cluster, node: str) -> None:
    """Let a GPU fall off the bus, check the lower bound, and repair the GPU."""
    hardware = life.running(node).hardware
    gpu = hardware.gpus[0]
    if gpu.faults:
        raise Skip  # the repair would end another fault too
    wait(life, _ORDERS_SECONDS)
    hardware.apply(FaultInjected(gpu=gpu.uuid, kind=LOST))
    wait(life, _LOST_SECONDS)
    saturate(life, node)
    hardware.apply(FaultInjected(gpu=gpu.uuid, kind=CLEAR))
    life.disturb(seconds=_NOTICE_SECONDS)


def count_check(life: Cluster, rack: str) -> None:
    """Record whether a rack was checked or exempt, if there was anything to check."""
    if _is_enforced(life, rack):
        outcome = next(_exemptions(life, rack), CHECKED)
        life.lower_bound_checks.append(outcome)
        life.trace(f"lower bound of {rack}: {outcome}")


def _is_enforced(life: Cluster, rack: str) -> bool:
    """Whether a rack has a budget, and a running agent that enforces it."""
    return life.expected.budget(rack).watts < inf and bool(_regulating(life, rack))


def _live(life: Cluster, rack: str) -> list[Server]:
    """Return the servers whose agent runs and can limit a GPU."""
    return [
        server
        for server in life.rack(rack)
        if server.agent and not all(gpu.is_lost for gpu in server.hardware.gpus)
    ]


def _regulating(life: Cluster, domain: str) -> list[Server]:
    """Return the live servers that keep to a domain's bounds. Other members count as absent."""
    return [
        server
        for server in _live(life, domain)
        if life.has_slot(server) and not server.is_observing
        if not server.old_version
        if not life.lacks_a_ledger(server)
    ]


def _circuits_of(life: Cluster, servers: list[Server]) -> list[str]:
    return [key for key in life.circuits if any(life.has_slot(one, key) for one in servers)]


def _domains_above(life: Cluster, rack: str) -> list[str]:
    return [domain for domain in life.domains if rack in life.racks_under(domain)]


def _exemptions(life: Cluster, rack: str) -> Iterator[str]:
    """Yield why safety may keep a rack lower."""
    live = _live(life, rack)
    config = life.config(rack)
    assert config is not None
    if life.network.isolated or not all(map(life.is_current, live)):
        yield "across a partition, each side must assume the worst of the other"
    if any(view.is_closing for view in _ledgers(live, config)):
        yield "a retirement stops trading until every member has signed"
    for domain in _domains_above(life, rack):
        if not all(life.has_slot(server, domain) for server in life.rack(rack)):
            yield "a node is parked until its row admits it, or the row counts its rack as fixed"
        elif _has_load_without_slot(life, domain):
            yield "a node of another rack draws from the row without a slot, and needs room"
        else:
            yield from _exemptions(life, domain)
    for circuit in () if ":" in rack else _circuits_of(life, live):
        yield from _exemptions(life, circuit)
    if any(map(is_parked_by_wiring, live)):
        yield "a node is parked until its phase admits it"
    if _is_throttled_for_an_overload(life, rack):
        yield "the throttle after a real overload is released slowly"


def _has_load_without_slot(life: Cluster, domain: str) -> bool:
    """Whether a node has no slot even in its own rack, so that no floor covers its draw."""
    return any(
        server.is_powered and not life.has_slot(server)
        for rack in life.racks_under(domain)
        for server in life.rack(rack)
    )


def _is_regulated_alone(life: Cluster, rack: str) -> bool:
    """Whether the only running agent under a mean limit has heard no peer since its start."""
    live = _live(life, rack)
    config = life.config(rack)
    assert config is not None
    has_mean_limit = any(
        limit.rack == rack and limit.is_mean and life.now < limit.end_seconds
        for limit in life.expected.limits
    )
    is_alone = len(live) == 1 and len(config.holders) > 1
    agent = live[0].agent if has_mean_limit and is_alone else None
    if agent is None or (governor := agent.power.governor) is None:
        return False
    return "verify the ledger" in governor.power.view(agent.power.deps.clock()).reason


def _claimed_gpus(server: Server) -> set[str]:
    """Return the GPUs that heat, a policy, a job or a calibration limits."""
    writer = server.agent.power.limits.writer if server.agent else None
    views = writer.devices.views() if writer else ()
    holders = ("thermal", "policy", "job", "calibration")
    return {view.range.device for view in views if view.held_by in holders}


def _is_throttled_for_an_overload(life: Cluster, rack: str) -> bool:
    governors = (server.agent.power.governor for server in life.rack(rack) if server.agent)
    if not any(governor and governor.power.is_throttled for governor in governors):
        return False
    since = life.now - _THROTTLE_SECONDS
    return life.fallback_exceeded_seconds.get(rack, -inf) > since or any(
        watts
        > (1 - MARGIN_RATIO) * life.expected.budgets_since(rack, at - _NOTICE_SECONDS)[0].watts
        for at, watts in life.draws[rack]
        if at > since
    )


def _ledgers(servers: list[Server], config: DomainConfig) -> Iterator[LedgerView]:
    for server in servers:
        if server.agent and (governor := server.agent.power.governor):
            views = governor.power.view(server.agent.power.deps.clock()).ledgers
            yield from (view for view in views if view.domain_id == config.domain_id)


def _has_silent_observer(life: Cluster, domain: str) -> bool:
    """Whether a member fell silent in shadow mode. It confirmed no budget, and may now enforce."""
    servers = (*life.servers.values(), *life.destroyed.values())
    return any(one.is_observing and not one.agent and life.has_slot(one, domain) for one in servers)


def _absent_watts(life: Cluster, rack: str, config: DomainConfig, live: list[Server]) -> float:
    """Return what the members other than these may draw above their floors."""
    if len(live) == len(config.holders):
        return 0.0
    ratio = 1 - sum(view.own_shares for view in _ledgers(live, config)) / SHARES_TOTAL
    first_seconds = life.expected.budgets[rack][0].signed_seconds
    since = max(first_seconds, life.expected.all_informed_seconds)
    budgets = life.expected.budgets_since(rack, since)
    if _has_silent_observer(life, rack):
        budgets = life.expected.budgets[rack]
    highest = max(budget.caps_watts for budget in budgets)
    floors = min(
        config.layout.charged_watts, sum(slot.floor_watts for slot in config.genesis.slots)
    )
    return ratio * (highest * (1 - MARGIN_RATIO) - floors) if ratio else 0.0


def _bound_watts(life: Cluster, rack: str, config: DomainConfig) -> int:
    limits = (limit for limit in life.expected.limits if limit.rack == rack)
    bounds = [
        config.budget_watts,
        *(limit.watts for limit in limits if life.now < limit.end_seconds),
    ]
    if fallback := config.fallback:
        live = _live(life, rack)
        reacting = _regulating(life, rack)
        fixed_watts = _absent_watts(life, rack, config, reacting)
        is_uncovered = fixed_watts >= config.layout.shared_watts(fallback.watts)
        is_in_advance = is_uncovered and config.limit_watts > BREAKER_RATIO * fallback.watts
        owner = domain_argument(fallback.follows or config.domain_id)
        if fallback.restores_rating:
            members = (life.config(owner) or config).holders
            has_older = any(server.old_version for server in life.rack(owner))
            is_in_advance = has_older or len(members) - len(_regulating(life, owner)) > 1
        is_lost = life.expected.feed_lost_seconds.get(owner, inf) < inf
        if is_lost or is_in_advance or not any(server.meter_tables for server in live):
            bounds.append(fallback.watts)
    return min(bounds)


def _lost_watts(server: Server) -> float:
    """Return what a server needs above its floor for its lost GPUs."""
    range_watts = MODEL.limit_max_watts - MODEL.limit_min_watts
    count = sum(gpu.is_lost for gpu in server.hardware.gpus)
    return count * range_watts / CONFIGURED_EFFICIENCY_RATIO


def _equal_part_watts(life: Cluster, domain: str, server: Server) -> float:
    """Return what a domain owes a busy node above its floor."""
    live = _regulating(life, domain)
    config = life.config(domain)
    assert config is not None
    shared_watts = config.layout.shared_watts(_bound_watts(life, domain, config))
    free_watts = shared_watts - _absent_watts(life, domain, config, live)
    parts = [free_watts / len(live)]
    if server.rack in life.expected.frozen:
        parts.append(shared_watts / len(config.holders))
    for other in live:
        if other is not server and (watts := _lost_watts(other)):
            needed_watts = watts * config.portions.of(other.node_id).ratio
            parts.append((free_watts - needed_watts) / (len(live) - 1))
    return max(0.0, min(parts)) / config.portions.of(server.node_id).ratio


def _shortfall(life: Cluster, rack: str) -> str:
    """Say how far a rack is below its lower bound; empty if it is not, or is exempt."""
    if any(_exemptions(life, rack)):
        return ""
    due_watts = 0.0
    watts = 0
    for server in _regulating(life, rack):
        domains = (rack, *_domains_above(life, rack), *_circuits_of(life, [server]))
        part_watts = min(_equal_part_watts(life, domain, server) for domain in domains)
        equal_watts = static_limit_watts(life, server, part_watts) - learned_watts(server)
        healthy = [gpu for gpu in server.hardware.gpus if not gpu.is_lost]
        lost_count = len(server.hardware.gpus) - len(healthy)
        equal_watts -= lost_count * max(0, MODEL.limit_max_watts - equal_watts) / len(healthy)
        if any(_is_regulated_alone(life, domain) for domain in domains):
            # Its ledger may be an old copy, so it cannot undo the last agent's feedback.
            equal_watts = min(equal_watts, fmean(server.first_limits[gpu.uuid] for gpu in healthy))
        claimed = _claimed_gpus(server)
        for gpu in healthy:
            if gpu.uuid not in claimed:
                due_watts += min(equal_watts, server.hardware.original_watts(gpu))
                watts += gpu.limit_in_force_watts
    if watts >= _DUE_RATIO * due_watts:
        return ""
    return f"the busy GPUs of {rack} have {watts} W, although {due_watts:.0f} W would be safe"


def learned_watts(server: Server) -> float:
    """Return what a late or noisy meter has added to the reserve of each GPU."""
    writer = server.agent and server.agent.power.limits.writer
    if not writer or server.sensors == "ideal":
        return 0.0
    return writer.devices.chassis.rest_watts / len(server.hardware.gpus) - REST_WATTS_PER_GPU


def is_exempt(life: Cluster, rack: str) -> bool:
    """Whether a rack has no budget, or need not reach the lower bound of its own budget alone."""
    live = _live(life, rack)
    return (
        not has_lower_bound(life, rack)
        or bool(_domains_above(life, rack) or _circuits_of(life, live))
        or life.expected.has_lost_ledger
        or _regulating(life, rack) != live
        or not all(life.has_slot(one) and not one.is_observing for one in life.rack(rack))
        or _is_regulated_alone(life, rack)
        or rack in life.expected.frozen
        or any(map(_claimed_gpus, live))
    )


def has_lower_bound(life: Cluster, rack: str) -> bool:
    """Whether `saturate` would check a rack now."""
    return _is_enforced(life, rack) and not any(_exemptions(life, rack))
