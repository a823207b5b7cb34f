"""The invariants that hold at all times, checked after each limit write and every second."""

from collections.abc import Iterator
from functools import partial
from itertools import pairwise
from math import inf

import trio

from cluster.power.ledger.fallback import Fallback
from esnode.drivers.simulated.machine import Gpu
from esnode.drivers.simulated.physics import chassis_power_watts
from esnode.power.node.view import rack_power_of
from simulations.life.breaker_checks import BreakerChecks
from simulations.life.cluster import Cluster
from simulations.life.draws import limit_watts, wall_watts
from simulations.life.expectations import Limit
from simulations.life.hardware import MODEL, Process
from simulations.life.intent import IntentCheck
from simulations.life.job_checks import JobChecks
from simulations.life.server import REST_WATTS_PER_GPU, Server

MARGIN_RATIO = 0.03
SPREAD_SECONDS = 8.0
"""In a calm cluster, every node has heard of a change and acted on it after this long."""
_CLAIM_SECONDS = 15.0
"""An enforcing agent has applied a policy's or a job's limit after this long."""
_GRADE_SECONDS = 8.0
"""A grade may lag behind the hardware for this long."""
_CUT_SECONDS = 4.0
_MINUTE_SECONDS = 60
CONFIGURED_EFFICIENCY_RATIO = 0.92


def static_limit_watts(cluster: Cluster, server: Server, above_floor_watts: float) -> float:
    """Return the limit that an operator would give each GPU under a cap, from the settings."""
    slots = config.slots if (config := cluster.config(server.rack)) else ()
    floor_watts = sum(slot.floor_watts for slot in slots if slot.node_id == server.node_id)
    cap_watts = above_floor_watts + floor_watts
    return cap_watts * CONFIGURED_EFFICIENCY_RATIO / len(server.hardware.gpus) - REST_WATTS_PER_GPU


class Invariants:
    """Compares the hardware of one cluster with `Cluster.expected`, and fails the run on a breach.

    News takes time to spread, so a server is held only to the orders that it must know. `_run`
    tracks this: after `SPREAD_SECONDS` of calm, every powered server counts as informed. GPU
    limits are checked after each write and every second, and jobs at each start.
    """

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._expected = cluster.expected
        self._capped: dict[str, float] = {}
        """By server: the boot in which its cap became due."""
        self._observed_seconds: dict[str, float] = {}
        self._due_claims: set[tuple[str, float, float, float]] = set()
        self._checkpoints: dict[str, str] = {}
        """What each job has last saved."""
        self._enforced_seconds: dict[str, float] = {}
        self._over_since: dict[str, float] = {}
        self._governed_since: dict[str, tuple[object, float]] = {}
        self._job_checks = JobChecks(cluster)
        self._breaker_checks = BreakerChecks(cluster, self._is_capped, self._has_lost_feed)
        cluster.on_join = self._watch
        cluster.loop.start(self._run)
        IntentCheck(cluster, self._capped_watts)

    def _capped_watts(self, domain: str) -> float:
        """Return what a domain's capped servers can draw; 0 in shadow mode."""
        servers = self._powered(domain)
        is_shadow_mode = any(server.is_observing for server in servers)
        capped = () if is_shadow_mode else filter(self._is_capped, servers)
        return wall_watts(limit_watts(gpu) for server in capped for gpu in server.hardware.gpus)

    def _watch(self, server: Server) -> None:
        server.hardware.on_write = partial(self._check_write, server)
        server.hardware.on_start = partial(self._check_start, server)
        server.hardware.on_save = self._note_checkpoint
        self._job_checks.watch(server)

    def _note_checkpoint(self, process: Process) -> None:
        self._checkpoints[process.name] = process.saved_text

    def _check_checkpoint(self, server: Server, process: Process) -> None:
        """A job resumes from its last save, unless that may have been destroyed with a server."""
        saved = self._checkpoints.get(process.name)
        if not saved or not process.checkpoint or self._cluster.destroyed:
            return
        self._cluster.trace(f"job {process.name} resumes from a checkpoint")
        if not process.checkpoint.exists() or process.checkpoint.read_text() != saved:
            self._cluster.fail("lost-work", f"{process.name} lacks its checkpoint on {server.name}")

    async def _run(self) -> None:
        cluster = self._cluster
        while True:
            await trio.sleep(1)
            powered = [server for server in cluster.servers.values() if server.is_powered]
            if cluster.network.isolated or not all(server.member for server in powered):
                cluster.disturb()
            elif not any(map(cluster.is_current, powered)):
                cluster.disturb()  # only servers that are off have the latest commands
            if cluster.now - cluster.calm_since_seconds >= SPREAD_SECONDS:
                for server in powered:
                    self._expected.informed_seconds[server.name] = cluster.now - SPREAD_SECONDS
                is_whole = len(powered) == len(cluster.servers) and not cluster.unrecovered
                if is_whole and not any(map(cluster.lacks_a_ledger, powered)):
                    self._expected.all_informed_seconds = cluster.now - SPREAD_SECONDS
            for rack in sorted({server.rack for server in powered}):
                self._check_minute(rack)
            for domain in cluster.domains:
                machines = (server.hardware.machine for server in self._powered(domain))
                cluster.draws[domain].append((cluster.now, sum(map(chassis_power_watts, machines))))
            for server in powered:
                self._check_hardware(server)
                if cluster.now >= cluster.raise_due_seconds:
                    self._check_grade(server)
                self._check_observer(server)
            self._breaker_checks.check_verdicts()

    def _powered(self, rack: str) -> list[Server]:
        return [server for server in self._cluster.rack(rack) if server.is_powered]

    def _is_capped(self, server: Server) -> bool:
        """Whether the gate has opened under a budget in this boot, so the cap must hold."""
        gate = server.agent and server.agent.power.deps.gate
        if server.is_observing:
            self._observed_seconds[server.name] = self._cluster.now
        # An observer has applied no budget, so it meets a cut as if that had just arrived.
        is_cutting = (
            self._cluster.now < self._observed_seconds.get(server.name, -inf) + _CUT_SECONDS
        )
        if is_cutting or not self._cluster.has_slot(server):
            self._capped.pop(server.name, None)
        elif gate and gate.is_open and gate.is_governed:
            self._capped[server.name] = server.booted_seconds
        elif gate and gate.is_open and self._allowed_watts(server.rack) == inf:
            self._capped.pop(server.name, None)
        return self._capped.get(server.name) == server.booted_seconds

    def _informed_seconds(self, rack: str) -> float:
        return min(self._expected.informed(server.name) for server in self._powered(rack))

    def _allowed_watts(self, rack: str) -> float:
        """Return the highest bound that a powered server of the rack may still follow."""
        informed = self._informed_seconds(rack)
        watts = max(budget.caps_watts for budget in self._expected.budgets_since(rack, informed))
        limits = (limit.watts for limit in self._limits(rack) if not limit.is_mean)
        fallback = self._due_fallback(rack)
        fallback_watts = fallback.caps_watts if fallback else inf
        return watts if watts == inf else min(watts, *limits, fallback_watts)

    def _has_lost_feed(self, rack: str) -> bool:
        return bool(self._powered(rack)) and self._due_fallback(rack) is not None

    def _due_fallback(self, rack: str) -> Fallback | None:
        """Return the fallback, if every powered server must know of it and of a lost feed."""
        config = self._cluster.config(rack)
        expected = self._expected
        if not config or not config.fallback:
            return None
        since = max(expected.fallback_seconds[rack], expected.feed_lost_seconds.get(rack, inf))
        return config.fallback if since <= self._informed_seconds(rack) else None

    def _limits(self, rack: str) -> list[Limit]:
        """Return the active limits that every powered server of the rack must know."""
        informed = self._informed_seconds(rack)
        now = self._cluster.now
        return [
            limit
            for limit in self._expected.limits
            if limit.rack == rack
            and limit.signed_seconds <= informed
            and now < limit.end_seconds - 1
        ]

    def _check_write(self, server: Server) -> None:
        self._cluster.trace(self._cluster.describe_limits())
        self._check_hardware(server)

    def _check_hardware(self, server: Server) -> None:
        self._cluster.read_log()
        if self._cluster.now < self._cluster.raise_due_seconds:
            return  # no agent can prevent another program's write, only undo it
        for domain in (server.rack, *self._cluster.domains, *self._cluster.circuits):
            self._check_rack(domain)
        self._breaker_checks.check_limits()
        self._check_freeze(server)
        for gpu in server.hardware.gpus:
            for holder, watts in self._claims(server, gpu):
                if limit_watts(gpu) > watts:
                    self._cluster.fail(
                        "claim",
                        f"GPU {gpu.index} of {server.name} is at {limit_watts(gpu)} W, above the "
                        f"{watts} W of {holder}",
                    )

    def _check_rack(self, rack: str) -> None:
        """Check a rack, or a domain above racks once its members must know that they are."""
        capped = [server for server in self._powered(rack) if self._is_capped(server)]
        if ":" in rack:
            since = self._expected.member_since[rack]
            capped = [
                server
                for server in capped
                if since[server.node_id] <= self._expected.informed(server.name)
            ]
        config = self._cluster.config(rack)
        if config is None or not capped or config.portions.covers:
            return  # only the currents tell whether the portions are right
        watts = wall_watts(limit_watts(gpu) for server in capped for gpu in server.hardware.gpus)
        ids = {server.node_id for server in capped}
        watts += sum(slot.floor_watts for slot in config.slots if slot.node_id not in ids)
        allowed = self._allowed_watts(rack) * (1 - MARGIN_RATIO)
        if watts > max(allowed, config.layout.charged_watts):
            self._cluster.fail("bound", f"{rack} may draw {watts:.0f} W of {allowed:.0f} W")

    def _check_freeze(self, server: Server) -> None:
        """A frozen node's GPUs stay within the equal limit, whatever the demand."""
        caps = self._expected.static_caps_since(server.rack, self._expected.informed(server.name))
        allowed = static_limit_watts(self._cluster, server, max(cap.watts for cap in caps))
        if allowed == inf or not self._is_capped(server):
            return
        for gpu in server.hardware.gpus:
            if limit_watts(gpu) > max(allowed, MODEL.limit_min_watts):
                self._cluster.fail(
                    "freeze",
                    f"GPU {gpu.index} of the frozen {server.name} is at {limit_watts(gpu)} W, "
                    f"above the static limit of {allowed:.0f} W",
                )

    def _claims(self, server: Server, gpu: Gpu) -> Iterator[tuple[str, int]]:
        """Yield the limits that a GPU must not exceed, with their holders."""
        if server.name not in self._expected.lifted_site_limits:
            yield "the site", server.hardware.original_watts(gpu)
        claims = [
            (f"job {process.name}", watts, process.started_seconds)
            for process in server.hardware.running
            if gpu.uuid in process.gpus and (watts := self._expected.jobs[process.name].limit_watts)
        ]
        if policy := self._expected.policies.get(server.name):
            informed = self._expected.informed(server.name)
            caps = self._expected.static_caps_since(server.rack, informed)
            if not any(cap.is_frozen for cap in caps):  # a freeze lifts a policy's limit
                history = self._expected.static_caps.get(server.rack, ())
                thaws = (
                    later.signed_seconds
                    for earlier, later in pairwise(history)
                    if earlier.is_frozen
                )
                policy_watts, applied_seconds = policy
                since = max(applied_seconds, max(thaws, default=-inf))
                claims.append(("a policy", policy_watts, since))
        for holder, watts, since_seconds in claims:
            # A claim falls due once an enforcing agent has had time to apply it. It then stays due
            # for this boot, even while the agent is down.
            key = server.name, server.booted_seconds, since_seconds, watts
            age_seconds = self._cluster.now - max(since_seconds, server.started_seconds)
            if server.is_observing:
                self._due_claims.discard(key)
            elif server.agent and age_seconds >= _CLAIM_SECONDS:
                self._due_claims.add(key)
            if key in self._due_claims:
                yield holder, watts

    def _check_minute(self, rack: str) -> None:
        """While all agents run, the budget and mean limits bound the draw of every minute."""
        servers = self._powered(rack)
        now = self._cluster.now
        draws = self._cluster.draws[rack]
        draws.append((now, sum(chassis_power_watts(server.hardware.machine) for server in servers)))
        self._note_exceeded_fallback(rack, draws[-1][1])
        informed = self._informed_seconds(rack)
        allowed = max(budget.watts for budget in self._expected.budgets_since(rack, informed))
        # `power join` admits a node, with a warning, even if the floors then exceed a limit.
        config = self._cluster.config(rack)
        floors_watts = config.layout.charged_watts if config else 0
        limits = (max(limit.watts, floors_watts) for limit in self._limits(rack) if allowed < inf)
        allowed = min(allowed, *limits, inf)
        if allowed < inf and (fallback := self._due_fallback(rack)):
            allowed = min(allowed, max(fallback.watts, floors_watts))
        is_governed = all(map(self._is_capped, servers)) and now - informed < SPREAD_SECONDS + 1
        state = allowed if is_governed else None
        if rack not in self._governed_since or self._governed_since[rack][0] != state:
            self._governed_since[rack] = state, now
        _, unchanged_since = self._governed_since[rack]
        if state and now - unchanged_since >= _MINUTE_SECONDS:
            mean = sum(watts for _, watts in draws[-_MINUTE_SECONDS:]) / _MINUTE_SECONDS
            if mean > allowed:
                self._cluster.fail(
                    "bound", f"{rack} drew {mean:.0f} W of {allowed:.0f} W for a minute"
                )

    def _note_exceeded_fallback(self, rack: str, draw_watts: float) -> None:
        config = self._cluster.config(rack)
        if config is None or config.fallback is None or draw_watts <= config.fallback.caps_watts:
            return
        expected = self._expected
        since = max(expected.fallback_seconds[rack], expected.feed_lost_seconds.get(rack, inf))
        if self._cluster.now - since > 2 * SPREAD_SECONDS:
            self._cluster.fallback_exceeded_seconds[rack] = self._cluster.now

    def _check_grade(self, server: Server) -> None:
        """No agent reports grade A for a budget that the limits have exceeded for a while."""
        cluster = self._cluster
        agent = server.agent
        config = agent and agent.power.deps.rack_state.rack_config
        holders = [peer for peer in self._powered(server.rack) if cluster.has_slot(peer)]
        watts = wall_watts(limit_watts(gpu) for holder in holders for gpu in holder.hardware.gpus)
        budget = self._expected.budget(server.rack)
        if not agent or not config or watts <= budget.caps_watts or not cluster.is_current(server):
            self._over_since.pop(server.name, None)
            return
        over_seconds = cluster.now - self._over_since.setdefault(server.name, cluster.now)
        if over_seconds >= _GRADE_SECONDS and rack_power_of(agent.power).grade == "A":
            cluster.fail(
                "true-grade",
                f"{server.name} reports grade A, but {server.rack} may draw {watts:.0f} W of "
                f"{budget.caps_watts:.0f} W",
            )

    def _check_observer(self, server: Server) -> None:
        """A node that stops enforcing starts no work, unless its budget was removed in between."""
        if server.agent is None:
            return
        gate = server.agent.power.deps.gate
        if not server.is_observing:
            if gate.is_open and gate.is_governed and self._cluster.is_current(server):
                self._enforced_seconds[server.name] = self._cluster.now
            return
        since = self._enforced_seconds.get(server.name, -inf) - 1
        budgets = self._expected.budgets_since(server.rack, since)
        if gate.is_open and all(budget.watts < inf for budget in budgets):
            self._cluster.fail("gate", f"{server.name} holds shares without a cap, but starts work")

    def _check_start(self, server: Server, process: Process) -> None:
        cluster = self._cluster
        job = self._expected.jobs[process.name]
        cluster.trace(f"job {process.name} starts on {server.name}")
        for other in cluster.servers.values():
            if any(running.name == process.name for running in other.hardware.running):
                cluster.fail("one-copy", f"{process.name} runs on {other.name} and {server.name}")
        self._check_checkpoint(server, process)
        self._job_checks.check_start(server, process)
        if not job.ended_on:
            return
        informed = min(map(self._expected.informed, (*cluster.servers, job.ended_on)))
        if job.ended_on in cluster.servers or job.ended_seconds <= informed:
            cluster.fail("ended-job", f"{process.name} had ended, and starts on {server.name}")
        job.ended_on, job.ended_seconds = "", inf  # the end was destroyed with its server
