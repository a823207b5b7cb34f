"""What can happen to a cluster. To add an operation, write a function with `@operation`.

An operation raises `Skip`, before it changes anything, if it does not apply. It records the
operator's intent in `life.expected`, and checks what its command claims. Its docstring is its text
in `--help`.
"""

import os
import shlex
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from math import inf

from cluster.base import system
from esnode.drivers.simulated.machine import CoolingSet
from simulations.life import claims
from simulations.life.cluster import ADMIN, SPARE, Cluster, Outcome, Skip
from simulations.life.draws import wall_watts
from simulations.life.expectations import Job, Limit
from simulations.life.hardware import CHECKPOINT_FOLDER, MODEL
from simulations.life.invariants import MARGIN_RATIO
from simulations.life.server import Server
from simulations.life.usage_checks import checked_report

NODES = ("n1", "n2", "n3", SPARE)
JOBS = ("a", "b", "c", "d", "once", "timed")
_REPORTED_JOBS = ("d", "once")
_SAVING_JOBS = ("c", "d", "timed")
_TIME_LIMITS_SECONDS = {"a": 7200, "c": 7200, "timed": 15}
_KEYS = (ADMIN, "ops", "ops")
FLOOR_WATTS_PER_GPU = 560
_LISTING_CACHE_SECONDS = 20.0
"""A listing is reused for as long as it took, which a silent peer can stretch."""
_HEAL_SECONDS = 6.0
_POLICY = """
apiVersion: v1
kind: EfficiencyProfile
metadata: {{name: cap, version: "1"}}
policies:
  - name: always
    target: gpu_temp_celsius
    condition: "> 1"
    duration: 1s
    action: {{type: throttle_power, parameters: {{limit_watts: {watts}}}}}
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class Operation:
    """A function of the cluster, and the values that a seed may give its other parameters."""

    run: Callable[..., None]
    feature: str
    """Each seed uses only some features, so that those meet often."""
    weight: float
    choices: Mapping[str, Sequence[object]]


OPERATIONS: dict[str, Operation] = {}


def operation[Function: Callable[..., None]](
    feature: str, weight: float = 1, **choices: Sequence[object]
) -> Callable[[Function], Function]:
    """Register an operation under its function's name. Every seed uses the feature `base`."""

    def register(run: Function) -> Function:
        name = run.__name__.replace("_", "-")
        OPERATIONS[name] = Operation(run=run, feature=feature, weight=weight, choices=choices)
        return run

    return register


@operation("base", 0, seconds=(1, 3, 10, 30, 70))
def wait(life: Cluster, seconds: int) -> None:
    """Let time pass."""
    life.wait_for(lambda: False, seconds=seconds)


@operation("base", 2, node=NODES, ratio=(0.0, 0.6, 1.0, 1.0))
def load(life: Cluster, node: str, ratio: float) -> None:
    """Run work that ignores the gate on every GPU without a job."""
    server = life.server(node)
    if not server.is_powered:
        raise Skip
    server.hardware.background_ratio = ratio
    server.hardware.update_loads()


# Budgets


def rack_watts(life: Cluster, rack: str, ratio: float) -> int:
    """Return a budget that leaves this part of the GPUs' range above the floors."""
    servers = [
        *life.rack(rack),
        *(server for server in life.destroyed.values() if server.rack == rack),
    ]
    count = sum(len(server.hardware.gpus) for server in servers)
    floors = count * FLOOR_WATTS_PER_GPU
    highest = wall_watts([MODEL.limit_max_watts] * count)
    return round((floors + ratio * (highest - floors)) / (1 - MARGIN_RATIO))


@operation(
    "base",
    3,
    node=NODES,
    ratio=(0.2, 0.4, 0.7, 1.2),
    peak_ratio=(0, 0, 1.2),
    key=_KEYS,
    wait_seconds=(0, 8),
)
def budget(
    life: Cluster, node: str, ratio: float, peak_ratio: float, key: str, wait_seconds: int
) -> None:
    """Set the budget of a node's rack."""
    server = life.running(node)
    watts = rack_watts(life, server.rack, ratio)
    before = life.expected.budget(server.rack)
    peak = f"--peak {round(watts * peak_ratio)}W" if peak_ratio else ""
    command = f"power budget set {server.rack} {watts}W {peak} --yes --wait {wait_seconds}s"
    older = claims.known_older_members(life, server)
    outcome = life.sign(server, command, key)
    after = life.expected.budget(server.rack)
    if older and (after.watts > before.watts or after.caps_watts > before.caps_watts):
        life.fail("older-member", f"{node} creates or raises a budget beside {older[0]}")
    if wait_seconds:
        claims.check_budget_applied(life, server.rack, outcome)


@operation("remove", 2, node=NODES)
def remove_budget(life: Cluster, node: str) -> None:
    """Remove the budget of a node's rack."""
    server = life.running(node)
    if life.expected.budget(server.rack).watts == inf:
        raise Skip
    life.sign(server, f"power budget remove {server.rack} --yes --wait 0s")


@operation("base", 1, node=NODES)
def status(life: Cluster, node: str) -> None:
    """Ask whether the budget is enforced."""
    server = life.running(node)
    claims.check_status(life, server, life.run(server, "power status --json"))


@operation("base", 0.5, node=NODES)
def alerts(life: Cluster, node: str) -> None:
    """List the cluster's alerts, which must not crash in any state."""
    life.run(life.running(node), "cluster alerts")


@operation("join", 2)
def add_server(life: Cluster) -> None:
    """Add a server to the cluster, without a slot."""
    if SPARE in (*life.servers, *life.destroyed):
        raise Skip
    life.add(SPARE, "r01")


@operation("join", 3, node=NODES, via=NODES)
def give_slot(life: Cluster, node: str, via: str) -> None:
    """Add a server to its rack's budget."""
    server = life.running(node)
    if life.expected.budget(server.rack).watts == inf or life.has_slot(server):
        raise Skip
    life.sign(life.running(via), f"power join {node} --slot s-{node} --yes --timeout 15s --wait 0s")


@operation("ledgers", 1, node=NODES)
def lose_ledger(life: Cluster, node: str) -> None:
    """Restart an agent without its rack's ledger, which quarantines the node."""
    server = life.running(node)
    if not life.has_slot(server) or not server.ledger_path.exists():
        raise Skip
    down(life, node, "kill")
    server.ledger_path.unlink()
    life.expected.needs_reset.add(server.rack)
    life.expected.has_lost_ledger = True
    life.lost_ledgers.add(server.name)
    up(life, node)


@operation("ledgers", 1, via=NODES)
def reset(life: Cluster, via: str) -> None:
    """Give a node's rack new ledgers, without the destroyed members."""
    server = life.running(via)
    reset_domain(life, server, server.rack)


def reset_domain(life: Cluster, server: Server, domain: str) -> None:
    """Give a rack, a row or the site new ledgers, without the destroyed members."""
    if life.expected.budget(domain).watts == inf:
        raise Skip
    lost = (server for server in life.destroyed.values() if life.has_slot(server, domain))
    off = "".join(f" --powered-off {server.node_id}" for server in lost)
    outcome = life.sign(server, f"power reset {domain} --yes --timeout 15s{off}")
    if outcome.exit_code == 0:
        life.expected.needs_reset.discard(domain)
    elif "began" in outcome.output:
        life.expected.needs_reset.add(domain)


# Temporary limits


def _add_limit(
    life: Cluster, server: Server, watts: int, key: str, options: str, wait_seconds: int = 0
) -> Outcome:
    command = f"power limit add {server.rack} --to {watts}W --reason test --yes --json"
    return life.sign(server, f"{command} --wait {wait_seconds}s {options}", key)


def _lift(life: Cluster, limits: Sequence[Limit], server: Server, command: str, key: str) -> bool:
    """Run a command that ends these limits, and return whether it succeeded."""
    ends = [part.end_seconds for part in limits]
    is_lifted = False
    for part in limits:  # the agents act before the command returns
        part.end_seconds = min(part.end_seconds, life.now)
    try:
        is_lifted = life.sign(server, command, key).exit_code == 0
    finally:
        for part, end_seconds in zip(limits, ends, strict=True):
            part.end_seconds = part.end_seconds if is_lifted else end_seconds
    return is_lifted


@operation("limits", 3, node=NODES, ratio=(0.1, 0.3), seconds=(30, 3600), key=_KEYS)
def limit(
    life: Cluster,
    node: str,
    ratio: float,
    seconds: int,
    key: str,
    *,
    is_mean: bool = False,
    wait_seconds: int = 0,
) -> None:
    """Add a temporary limit to a node's rack."""
    server = life.running(node)
    now = life.now
    watts = rack_watts(life, server.rack, ratio)
    if life.expected.budget(server.rack).watts <= watts or not life.config(server.rack):
        raise Skip
    options = f"--for {seconds}s" + " --mean" * is_mean
    outcome = _add_limit(life, server, watts, key, options, wait_seconds)
    claims.check_limit_accepted(life, outcome)
    active = {limit.id for limit in life.expected.limits if life.now < limit.end_seconds}
    # Equal terms that one key signs in the same second are one limit.
    if (limit_id := outcome.document.get("limit_id")) and limit_id not in active:
        added = Limit(
            id=limit_id,
            rack=server.rack,
            key=key,
            watts=watts,
            signed_seconds=life.now,
            end_seconds=now + seconds,
            is_mean=is_mean,
        )
        life.expected.limits.append(added)
    if wait_seconds:
        claims.check_limit_met(life, server.rack, watts, outcome)


@operation("limits", 2, node=NODES, ratio=(0.1, 0.3))
def confirmed_limit(life: Cluster, node: str, ratio: float) -> None:
    """Limit a node's rack for an hour, and wait until the limit is met."""
    limit(life, node, ratio, 3600, ADMIN, wait_seconds=10)


@operation("limits", 1, node=NODES, ratio=(0.1, 0.3), key=_KEYS)
def mean_limit(life: Cluster, node: str, ratio: float, key: str) -> None:
    """Limit the mean draw of a node's rack for an hour."""
    limit(life, node, ratio, 3600, key, is_mean=True)


@operation("limits", 2, node=NODES, key=_KEYS)
def cancel_limit(life: Cluster, node: str, key: str) -> None:
    """Cancel the oldest active limit."""
    active = [limit for limit in life.expected.limits if life.now < limit.end_seconds]
    if not active:
        raise Skip
    parts = [limit for limit in active if limit.id == active[0].id]
    _lift(life, parts, life.running(node), f"power limit cancel {active[0].id} --yes", key)


@operation("limits", 2, node=NODES)
def limit_report(life: Cluster, node: str) -> None:
    """Ask whether the latest limit was met."""
    if not life.expected.limits:
        raise Skip
    last = life.expected.limits[-1]
    outcome = life.run(life.running(node), f"power limit report {last.id} --json")
    claims.check_limit_report(life, last, outcome)


@operation("limits", 0.02, node=NODES)
def churn_limits(life: Cluster, node: str) -> None:
    """Add and cancel as many future limits as a key may have."""
    server = life.running(node)
    if life.expected.budget(server.rack).watts == inf:
        raise Skip
    for day in range(1, 65):
        watts = rack_watts(life, server.rack, 0.1)
        added = _add_limit(life, server, watts, ADMIN, f"--from +{day}d --for 1h").document
        life.sign(server, f"power limit cancel {added.get('limit_id')} --yes")


# Freezes


def _sign_freeze(life: Cluster, node: str, scope: str, command: str, *, is_on: bool) -> None:
    server = life.running(node)
    expected = life.expected
    if not life.is_current(server):
        raise Skip
    racks = {server.rack} if scope == "rack" else {"r01", "r02"}
    expected.frozen = expected.frozen | racks if is_on else expected.frozen - racks
    life.sign(server, command + f" --rack {server.rack}" * (scope == "rack"))


@operation("freeze", 4, node=NODES, scope=("cluster", "rack"), wait_seconds=(0, 0, 20))
def freeze(life: Cluster, node: str, scope: str, wait_seconds: int) -> None:
    """Freeze the cluster, or a node's rack."""
    command = f"cluster freeze --reason test --wait {wait_seconds}s"
    _sign_freeze(life, node, scope, command, is_on=True)


@operation("freeze", 1, node=NODES, scope=("cluster", "rack"))
def unfreeze(life: Cluster, node: str, scope: str) -> None:
    """Unfreeze the cluster, or a node's rack."""
    _sign_freeze(life, node, scope, "cluster unfreeze --wait 0s", is_on=False)


# Keys and versions


@operation("keys", 6, node=NODES)
def add_key(life: Cluster, node: str) -> None:
    """Create the restricted key `ops`."""
    folder = life.key_folder("ops")
    if folder.exists() or folder.with_suffix(".removed").exists():
        raise Skip
    life.sign(life.running(node), f"cluster operator add ops --role operator --to {folder}")


@operation("keys", 0.4, node=NODES)
def remove_key(life: Cluster, node: str) -> None:
    """Revoke `ops`, which lifts its limits."""
    folder = life.key_folder("ops")
    if not folder.exists():
        raise Skip
    limits = [limit for limit in life.expected.limits if limit.key == "ops"]
    if _lift(life, limits, life.running(node), "cluster operator remove ops --yes", ADMIN):
        folder.rename(folder.with_suffix(".removed"))


@operation("keys", 1, node=NODES)
def switch_version(life: Cluster, node: str) -> None:
    """Restart an agent so that it reports an unsupported version, or its own again."""
    server = life.running(node)
    server.stop()
    server.old_version = "" if server.old_version else "0.12.0"
    server.version_seconds = life.now
    life.start(server)


# Other claims on a GPU's limit


@operation("policies", 2, node=NODES, watts=(300, 550))
def policy(life: Cluster, node: str, watts: int) -> None:
    """Apply a policy that limits every GPU of a node."""
    server = life.running(node)
    file = server.folder.with_suffix(".yaml")
    file.write_text(_POLICY.format(watts=watts))
    life.expected.policies.pop(node, None)
    if life.run(server, f"policy apply {file} --yes").exit_code == 0:
        life.expected.policies[node] = watts, life.now


@operation("policies", 2, node=NODES)
def delete_policy(life: Cluster, node: str) -> None:
    """Delete a node's policy."""
    server = life.running(node)
    if life.expected.policies.pop(node, None) is None:
        raise Skip
    life.run(server, "policy delete cap --yes")


@operation("heat", 1, node=NODES, cooling_ratio=(0.25, 0.25, 1.0))
def cooling(life: Cluster, node: str, cooling_ratio: float) -> None:
    """Impair or repair the cooling of a node's first GPU."""
    hardware = life.server(node).hardware
    hardware.apply(CoolingSet(gpu=hardware.gpus[0].uuid, cooling_ratio=cooling_ratio))


@operation("modes", 2, node=NODES)
def switch_mode(life: Cluster, node: str) -> None:
    """Restart an agent in the other of the modes `observe` and `enforce`."""
    server = life.running(node)
    server.stop()
    server.is_observing = not server.is_observing
    life.start(server)


@operation("modes", 1, node=NODES)
def predict(life: Cluster, node: str) -> None:
    """Read what shadow mode predicts from the demand records, which must not crash."""
    for command in ("power status", "report", "power capacity --add 0"):
        life.run(life.running(node), command)


@operation("serving", 3, node=NODES, value=("on", "on", "450W", "off"))
def reserve(life: Cluster, node: str, value: str) -> None:
    """Restart an agent with another serving reserve."""
    server = life.running(node)
    server.stop()
    server.serving_reserve = value
    life.start(server)


@operation("serving", 1, node=NODES)
def explain(life: Cluster, node: str) -> None:
    """Ask why a node has its cap and which GPUs are free, which must not crash in any state."""
    server = life.running(node)
    life.run(server, f"power explain {node}")
    asked_seconds = life.now
    listing = life.run(server, f"gpus {node} --free --json")
    free = {gpu["uuid"] for gpu in listing.document["gpus"]} if listing.stdout else set()
    for process in server.hardware.running:
        is_settled = process.started_seconds < asked_seconds - _LISTING_CACHE_SECONDS
        if is_settled and free.intersection(process.gpus):
            life.fail("free GPUs", f"{node} lists a GPU of the job {process.name} as free")


# Jobs


@operation("jobs", 5, node=NODES, job=JOBS, watts=(0, 350, 600))
def submit(life: Cluster, node: str, job: str, watts: int) -> None:
    """Submit a job, perhaps with its own limit. c, d and timed save; once never restarts."""
    server = life.running(node)
    if job in life.expected.jobs:
        raise Skip
    life.expected.jobs[job] = expected = Job(limit_watts=watts or None, may_restart=job != "once")
    options = f"--name {job} --gpus 1" + (f" --power-limit {watts}W" if watts else "")
    if expected.may_restart:
        options += " --preemptible"
    if job in _TIME_LIMITS_SECONDS:
        expected.time_limit_seconds = _TIME_LIMITS_SECONDS[job]
        options += f" --time {_TIME_LIMITS_SECONDS[job]}s"
    if job in _REPORTED_JOBS:
        options += f" --notify --account {shlex.quote(system.find_group(os.getgid()).gr_name)}"
    if job in _SAVING_JOBS:
        options += f" --private-workdir --checkpoint {CHECKPOINT_FOLDER}"
    expected.is_excused = life.run(server, f"job submit {options} -- true").exit_code != 0


@operation("jobs", 3, job=JOBS)
def finish(life: Cluster, job: str) -> None:
    """Let a running job succeed."""
    server, process = life.process(job)
    server.hardware.finish(process)


@operation("jobs", 2, job=JOBS, via=NODES)
def stop_job(life: Cluster, job: str, via: str, *, options: str = "") -> None:
    """Stop a running job."""
    server, _ = life.process(job)
    expected = life.expected.jobs[job]
    terminal = life.running(via)
    expected.is_stop_requested = True
    if life.run(terminal, f"job stop {job} {options}").exit_code == 0:
        expected.ended_on = server.name
        expected.ended_seconds = life.now
    else:
        expected.is_excused = True  # the request may still take effect


@operation("jobs", 3, job=JOBS, to=NODES)
def migrate(life: Cluster, job: str, to: str) -> None:
    """Begin to migrate a running job."""
    server, _ = life.process(job)
    if life.server(to) is server:
        raise Skip
    life.run(life.running(server.name), f"migrate {job} --to {to} --no-wait")


@operation("usage", 2, node=NODES)
def report(life: Cluster, node: str) -> None:
    """Ask for the usage report."""
    checked_report(life, life.running(node))


@operation("usage", 1, node=NODES)
def damage_usage(life: Cluster, node: str) -> None:
    """Overwrite the start of a node's usage file."""
    path = life.server(node).folder / "usage.sqlite3"
    if not path.exists():
        raise Skip
    with path.open("r+b") as file:
        file.write(bytes(4096))


# Faults


@operation("restarts", 2, node=NODES, how=("stop", "kill"))
def down(life: Cluster, node: str, how: str) -> None:
    """End an agent with SIGTERM or SIGKILL."""
    server = life.running(node)
    life.disturb()
    if how == "stop":
        server.stop()
    else:
        server.kill()


@operation("base", 6, node=NODES)
def up(life: Cluster, node: str) -> None:
    """Start an agent that is down, powering its server on if needed."""
    if life.server(node).agent is not None:
        raise Skip
    life.start(life.server(node))


@operation("restarts", 1, node=NODES, how=("stop", "kill"))
def restart(life: Cluster, node: str, how: str) -> None:
    """End an agent and start it at once."""
    down(life, node, how)
    up(life, node)


@operation("reboots", 1.5, node=NODES)
def power_off(life: Cluster, node: str) -> None:
    """Cut a server's power."""
    if not life.server(node).is_powered:
        raise Skip
    life.disturb()
    life.server(node).power_off()


@operation("partitions", 1.5, node=NODES)
def isolate(life: Cluster, node: str) -> None:
    """Cut a server off from the others."""
    if life.network.isolated:
        raise Skip
    life.network.isolated = {life.server(node).host}
    life.disturb()


@operation("partitions", 1)
def heal(life: Cluster) -> None:
    """End the partition."""
    if not life.network.isolated:
        raise Skip
    life.network.isolated = set()
    life.disturb(seconds=_HEAL_SECONDS)


@operation("losses", 1, node=NODES, extent=("server", "rack"))
def destroy(life: Cluster, node: str, extent: str) -> None:
    """Lose a server, or its whole rack, for good. This happens once in a life."""
    lost = [life.server(node)] if extent == "server" else life.rack(life.server(node).rack)
    others = [server for server in life.servers.values() if server not in lost]
    if life.destroyed or not others or not all(map(life.is_current, others)):
        raise Skip
    if not _limit_ids(lost) <= _limit_ids(others):  # signed without a wait, and not yet spread
        raise Skip
    claims.note_jobs_at_risk(life, lost)
    life.disturb()
    for server in lost:
        server.power_off()
        life.destroyed[server.name] = life.servers.pop(server.name)
        life.unrecovered.append(server.name)


def _limit_ids(servers: list[Server]) -> set[str]:
    members = (server.member for server in servers if server.member)
    return {limit.id for member in members for limit in member.peer.roster.limit_log.limits}


@operation("losses", 1, via=NODES)
def recover(life: Cluster, via: str) -> None:
    """Recover the destroyed servers."""
    if not life.unrecovered:
        raise Skip
    command = f"cluster recover {' '.join(life.unrecovered)} --powered-off --yes --timeout 20s"
    outcome = life.sign(life.running(via), command)
    claims.check_recovery(life, outcome)
