"""Gives a drawn operation what it needs, as ordinary steps, so that it is seldom skipped.

Steps that are given with `--steps` run as they are, so a life can be repeated and shrunk.
"""

from collections.abc import Callable, Iterator, Mapping
from math import inf

from esnode.drivers.simulated.machine import METER_LOST
from simulations.life.cluster import ADMIN, Cluster
from simulations.life.operations import JOBS, NODES, OPERATIONS
from simulations.life.steps import Step

_Arguments = dict[str, str]
"""By parameter. A precondition may replace a value; `node` is always present."""
_Steps = Iterator[str]


def with_preconditions(life: Cluster, step: Step, *, repairs: bool = False) -> Iterator[Step]:
    """Yield the steps that an operation needs, then the operation. Apply each before the next.

    With `repairs`, partitions end and stopped agents start first, and `_REPAIRS` are made.
    """
    name, *values = step
    choices = OPERATIONS[name].choices
    arguments = {"node": "n1"} | dict(zip(choices, values, strict=True))
    names = list(life.servers)
    for parameter, value in arguments.items():
        if value in NODES and value not in names:
            # The step names a server that this cluster lacks: use one that it has.
            fitting = [other for other in names if other in choices.get(parameter, NODES)]
            if not fitting:
                return
            arguments[parameter] = fitting[NODES.index(value) % len(fitting)]
    needs = _NEEDS.get(name, ())
    if repairs:
        needs = (_connected, *_REPAIRS.get(name, ()), *needs, _connected)
    for need in (_key, *needs):
        for text in need(life, arguments):
            yield tuple(text.split())
    yield (name, *(arguments[parameter] for parameter in choices))


def _rack(life: Cluster, arguments: _Arguments) -> str:
    return life.servers[arguments["node"]].rack


def _other(life: Cluster, name: str) -> str:
    return next((other for other in life.servers if other != name), name)


def _key(life: Cluster, arguments: _Arguments) -> _Steps:
    """The operator key exists; otherwise the step uses the admin's."""
    if not life.key_folder(arguments.get("key", ADMIN)).exists():
        arguments["key"] = ADMIN
    yield from ()


def _running(life: Cluster, arguments: _Arguments) -> _Steps:
    if life.servers[arguments["node"]].agent is None:
        yield f"up {arguments['node']}"
        yield "wait 3"


def _connected(life: Cluster, arguments: _Arguments) -> _Steps:
    """Every agent runs and has the whole operator log."""
    stopped = [name for name, server in life.servers.items() if server.agent is None]
    yield from (f"up {name}" for name in stopped)
    if stopped or life.network.isolated:
        yield "heal"
        yield "wait 3"
    if not all(map(life.is_current, life.servers.values())):
        yield "wait 3"


def _upgraded(life: Cluster, arguments: _Arguments) -> _Steps:
    """No agent reports an older version."""
    for name in [name for name, server in life.servers.items() if server.old_version]:
        yield f"switch-version {name}"
        yield "wait 3"


def _peers(life: Cluster, arguments: _Arguments) -> _Steps:
    """The node has a peer in its rack, and all agents are in touch."""
    if len(life.rack(_rack(life, arguments))) == 1:
        arguments["node"] = next(iter(life.servers))
    yield from _connected(life, arguments)


def _enforcing(life: Cluster, arguments: _Arguments) -> _Steps:
    for server in life.rack(_rack(life, arguments)):
        if server.is_observing:
            yield f"switch-mode {server.name}"


def _budget(life: Cluster, arguments: _Arguments) -> _Steps:
    yield from _running(life, arguments)
    if life.expected.budget(_rack(life, arguments)).watts == inf:
        yield f"budget {arguments['node']} 0.7 0 admin 8"


def _no_budget(life: Cluster, arguments: _Arguments) -> _Steps:
    if life.expected.budget(_rack(life, arguments)).watts < inf and not life.domains:
        yield f"remove-budget {arguments['node']}"
        yield "wait 1"


def _confirmed_cut(life: Cluster, arguments: _Arguments) -> _Steps:
    yield f"budget {arguments['node']} 1.2 0 admin 0"
    yield f"budget {arguments['node']} 0.4 0 admin 0"
    yield "wait 10"


def _ledger(life: Cluster, arguments: _Arguments) -> _Steps:
    """The node has enforced for a moment."""
    if not life.servers[arguments["node"]].is_observing:
        yield from _budget(life, arguments)
        yield "wait 3"


def _worked(life: Cluster, arguments: _Arguments) -> _Steps:
    yield f"load {arguments['node']} 1.0"
    yield "wait 10"


def _limit(life: Cluster, arguments: _Arguments) -> _Steps:
    if not any(life.now < limit.end_seconds for limit in life.expected.limits):
        yield from _budget(life, arguments)
        yield f"limit {arguments['node']} 0.1 3600 admin"


def _fallback(life: Cluster, arguments: _Arguments) -> _Steps:
    config = life.config(_rack(life, arguments))
    is_missing = config is None or config.is_removed or config.fallback is None
    if is_missing and arguments["node"] in OPERATIONS["fallback"].choices["node"]:
        yield f"fallback {arguments['node']} 0.3 0"


def _site(life: Cluster, arguments: _Arguments) -> _Steps:
    apply = f"apply-site {arguments['node']} together 0.6 0.7 15"
    if "site:main" not in life.domains:  # a busway is a domain too
        yield apply
    if "site:main" not in life.domains:  # `site apply` refuses to remove an active fallback
        for name in {server.rack: name for name, server in life.servers.items()}.values():
            yield f"remove-fallback {name}"
        yield apply
    if arguments.get("domain") == "row:b" and "row:b" not in life.domains:
        arguments["domain"] = "row:a"


def _job(life: Cluster, arguments: _Arguments) -> _Steps:
    """A job runs, on another node than the destination."""
    unused = [job for job in JOBS if job not in life.expected.jobs]
    if unused and not _hosts(life):
        job = arguments["job"] if arguments["job"] in unused else unused[0]
        yield f"load {arguments['node']} 0.0"
        yield f"submit {arguments['node']} {job} 0"
        yield "wait 3"
    hosts = _hosts(life)
    if hosts and arguments["job"] not in hosts:
        arguments["job"] = min(hosts)
    if hosts and arguments.get("to") == hosts[arguments["job"]]:
        arguments["to"] = _other(life, arguments["to"])


def _named_job(life: Cluster, arguments: _Arguments) -> _Steps:
    """The job runs if it is new, and otherwise any job."""
    if arguments["job"] not in life.expected.jobs:
        busy = [name for name, server in life.servers.items() if server.hardware.background_ratio]
        yield from (f"load {name} 0.0" for name in busy)
        yield f"submit {arguments['node']} {arguments['job']} 0"
        for _ in range(3):
            if not _hosts(life).get(arguments["job"]):
                yield "wait 3"
    yield from _job(life, arguments)


def _hosts(life: Cluster) -> dict[str, str]:
    """Return the server of each running job."""
    return {
        process.name: name
        for name, server in life.servers.items()
        for process in server.hardware.running
        if process.name in JOBS
    }


def _idle(life: Cluster, arguments: _Arguments) -> _Steps:
    """The node runs no job, and has no limit of the site's if a peer has none."""
    servers = life.rack(_rack(life, arguments))
    server = life.servers[arguments["node"]]
    if server.hardware.site_watts:
        server = next((other for other in servers if not other.hardware.site_watts), server)
    arguments["node"] = server.name
    yield from [f"finish {job}" for job, host in _hosts(life).items() if host == server.name]


def _vacant(life: Cluster, arguments: _Arguments) -> _Steps:
    """No GPU has work."""
    yield from [f"finish {job}" for job in _hosts(life)]
    for name, server in life.servers.items():
        if server.hardware.background_ratio:
            yield f"load {name} 0.0"
    yield "wait 3"


def _jobless(life: Cluster, arguments: _Arguments) -> _Steps:
    """Every node takes jobs, and has none."""
    node = arguments["node"]
    if life.unrecovered:
        yield f"recover {node}"
    yield from [f"undrain {drained} {node}" for drained in sorted(life.expected.drained)]
    for _ in JOBS:  # the end of a job can start a queued one
        yield "finish-rivals"
        yield from _vacant(life, arguments)
        if not any(server.hardware.running for server in life.servers.values()):
            break


def _budget_of(ratio: float) -> Callable[[Cluster, _Arguments], _Steps]:
    return lambda life, arguments: iter((f"budget {arguments['node']} {ratio} 0 admin 8",))


def _two_nodes(life: Cluster, arguments: _Arguments) -> _Steps:
    if arguments["via"] == arguments["node"]:
        arguments["via"] = _other(life, arguments["node"])
    yield from _budget(life, {"node": arguments["via"]})


def _newcomer(life: Cluster, arguments: _Arguments) -> _Steps:
    """The spare server has joined, and becomes the step's node."""
    if "n4" not in life.servers:
        yield "add-server"
        yield "wait 3"
        yield f"budget {arguments['node']} 0.7 0 admin 0"
    if "n4" in life.servers:
        arguments["node"] = "n4"


def _loss(life: Cluster, arguments: _Arguments) -> _Steps:
    """A server has been destroyed."""
    if not life.destroyed:
        yield from _connected(life, arguments)
        yield f"destroy {_other(life, arguments['via'])} server"
        yield "wait 10"


def _replacement(life: Cluster, arguments: _Arguments) -> _Steps:
    """A server with a slot in r01 has been destroyed, and the spare server has joined."""
    if not life.destroyed and {"n1", "n2"} <= life.servers.keys():
        arguments["via"] = "n1"
        yield from _budget(life, {"node": "n1"})
        yield from _loss(life, arguments)
    if life.unrecovered and "n4" not in life.servers:
        yield "add-server"
        yield "wait 3"


def _busy(life: Cluster, arguments: _Arguments) -> _Steps:
    """Every server asks for power, so that the weakest breaker binds."""
    for name, server in life.servers.items():
        if server.is_powered and server.hardware.background_ratio < 1:
            yield f"load {name} 1.0"


def _cabled(life: Cluster, arguments: _Arguments) -> _Steps:
    if not any(circuits.cabling for circuits in life.expected.phases):
        yield f"interrupt-cabling {arguments['node']} dual 1 shared bank peak 6"


def _second_feed(life: Cluster, arguments: _Arguments) -> _Steps:
    if not any(one.cabling and one.cabling.second_feeds for one in life.expected.phases):
        yield f"second-feed {arguments['node']} dual 3 none feed b"


def _first_rack(life: Cluster, arguments: _Arguments) -> _Steps:
    """The node is in r01, which is the spare server's rack."""
    if _rack(life, arguments) != "r01" and (servers := life.rack("r01")):
        arguments["node"] = servers[0].name
    yield from ()


def _slots(life: Cluster, arguments: _Arguments) -> _Steps:
    """Every server of the node's rack has a slot."""
    for server in life.rack(_rack(life, arguments)):
        if not life.has_slot(server):
            yield f"budget {arguments['node']} 1.2 0 admin 8"  # room for another floor
            yield f"give-slot {server.name} {arguments['node']}"


def _crashing_job(life: Cluster, arguments: _Arguments) -> _Steps:
    """The step names a job that has not ended, and no other work keeps that job waiting."""
    choices = [str(job) for job in OPERATIONS["crash-loop"].choices["job"]]
    if not _hosts(life).keys() & choices:
        yield from _vacant(life, arguments)
    usable = [job for job in choices if job in _hosts(life) or job not in life.expected.jobs]
    if usable and arguments["job"] not in usable:
        arguments["job"] = usable[0]


def _stopped(life: Cluster, arguments: _Arguments) -> _Steps:
    """Prefers an agent that is down, and stops none: other operations do that often enough."""
    stopped = (name for name, server in life.servers.items() if server.agent is None)
    arguments["node"] = next(stopped, arguments["node"])
    yield from ()


def _faultless(life: Cluster, arguments: _Arguments) -> _Steps:
    """Ends the node's lasting defects, and repairs its meter."""
    node = arguments["node"]
    hardware = life.servers[node].hardware
    yield from [f"defect {node} {kind}" for kind in sorted(hardware.defects.active)]
    if METER_LOST in hardware.gpus[-1].faults:
        yield f"node-meter {node} ok"


def _healthy(life: Cluster, arguments: _Arguments) -> _Steps:
    """Prefers a node without defects and faulty GPUs, and repairs none."""
    healthy = [
        name
        for name, server in life.servers.items()
        if not (server.hardware.defects.active or any(gpu.faults for gpu in server.hardware.gpus))
    ]
    if healthy and arguments["node"] not in healthy:
        arguments["node"] = healthy[0]
    yield from ()


def _changed_meter(life: Cluster, arguments: _Arguments) -> _Steps:
    """Breaks a meter that works, and repairs one that is lost, on a node without other faults."""
    faults = {name: server.hardware.gpus[-1].faults for name, server in life.servers.items()}
    fitting = [name for name in faults if faults[name] in ((), (METER_LOST,))]
    if fitting and arguments["node"] not in fitting:
        arguments["node"] = fitting[0]
    arguments["state"] = "ok" if faults[arguments["node"]] else "lost"
    yield from ()


def _after(
    text: str, is_met: Callable[[Cluster, str], object]
) -> Callable[[Cluster, _Arguments], _Steps]:
    """Return a precondition that is one step on the same node."""

    def need(life: Cluster, arguments: _Arguments) -> _Steps:
        if not is_met(life, arguments["node"]):
            yield text.format(node=arguments["node"])
            yield "wait 1"

    return need


_UNDER_A_BUDGET = (
    "remove-budget", "reset", "limit", "confirmed-limit", "mean-limit", "churn-limits",
    "static-load", "long-log", "set-floor", "saturate", "lose-ledger",
)  # fmt: skip
_ON_A_JOB = (
    "stop-job", "reboot", "outage", "step-clock", "finish-during", "interrupt", "contend",
)  # fmt: skip
_SLOW_FAULTS = ("low-reserve", "faulty-meter", "lasting-writer", "refuse-limits")
_UNDER_A_ROW = ("limit-row", "cut-row", "freeze-row", "lose-ledgers", "reset-row", "compare-views")
_NEEDS: Mapping[str, tuple[Callable[[Cluster, _Arguments], _Steps], ...]] = {
    **dict.fromkeys(_UNDER_A_BUDGET, (_budget,)),
    **dict.fromkeys(_UNDER_A_ROW, (_running, _site)),
    **dict.fromkeys(("cancel-limit", "limit-report"), (_limit,)),
    **dict.fromkeys(("feed", "remove-fallback"), (_running, _fallback)),
    **dict.fromkeys(("lose-reader", "lose-pdu"), (_peers, _enforcing, _fallback)),
    **dict.fromkeys(("finish", "migrate"), (_running, _job)),
    **dict.fromkeys(_ON_A_JOB, (_running, _named_job)),
    "lose-gpu": (_running, _budget),
    "second-writer": (_healthy, _running, _enforcing, _budget),
    **dict.fromkeys(_SLOW_FAULTS, (_running, _enforcing, _budget_of(0.4))),
    "miss-cut": (_peers, _enforcing, _budget_of(0.7)),
    "wake": (_peers, _idle, _enforcing, _budget_of(0.7)),
    "drain-busy": (_peers, _enforcing, _budget_of(0.4)),
    "crash-migration": (_connected, _job),
    "crowd": (_connected, _vacant),
    "drain-crowded": (_peers, _vacant),
    "backfill": (_connected, _vacant),
    "share-gpus": (_connected,),
    "outlive": (_connected,),
    "sweep": (_connected, _vacant),
    **dict.fromkeys(("pipeline", "limited-sweep", "mixed-queue"), (_connected, _jobless)),
    "fork": (_budget, _two_nodes, _connected),
    "fork-budget": (_peers, _budget, _connected),
    "handover": (_peers, _no_budget),
    "blackout": (_peers, _confirmed_cut),
    "boot-blank": (_connected, _enforcing, _ledger),
    "shutdown": (_budget, _worked),
    "switch-mode": (_ledger,),
    "wire": (_running,),
    "ignore-fault": (_running, _faultless),
    "spread": (_running, _after("wire {node} apart 0 15", lambda life, node: life.circuits)),
    **dict.fromkeys(("cable", "interrupt-cabling"), (_running, _busy)),
    "second-feed": (_running, _busy),
    **dict.fromkeys(("lose-second-feed", "rehearse"), (_connected, _second_feed)),
    "lose-agent": (_connected, _enforcing, _slots, _second_feed),
    "apply-cabling": (_running, _cabled),
    "reserve-slot": (_first_rack, _budget),
    "crash-loop": (_running, _crashing_job),
    "replace-server": (_replacement,),
    "give-slot": (_budget, _newcomer),
    "destroy": (_connected,),
    "drain-gpu": (_running,),
    "rename": (_peers, _enforcing, _jobless),
    "recover": (_loss,),
    "up": (_stopped,),
    "node-meter": (_changed_meter,),
    "heal": (_after("isolate {node}", lambda life, node: life.network.isolated),),
    "undrain": (_after("drain {node}", lambda life, node: node in life.expected.drained),),
    "remove-key": (_after("add-key {node}", lambda life, node: life.key_folder("ops").exists()),),
    "delete-policy": (
        _after("policy {node} 300", lambda life, node: node in life.expected.policies),
    ),
}
_REPAIRS = {"outlive": (_upgraded,)}
"""Faults that end only for a due operation that was skipped. `switch-version` is due in the same
seeds as `outlive`."""
