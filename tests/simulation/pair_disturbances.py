"""The faults and load changes that `pairs_life` combines.

Each of these disturbances is a generator. It is sent True every second, and False when it must end.
"""

from itertools import count

from esnode.drivers.simulated import machine
from simulations.life import maintenance_operations
from simulations.life.hardware import MODEL
from simulations.life.server import REST_WATTS_PER_GPU, Server
from simulations.life.slow_faults import (
    coarsen_meter,
    falsify_meter,
    freeze_meter,
    set_uncapped_load,
)

COOL_WATTS = 200
"""The watts that a server's fans and CPUs draw for each GPU, before the disturbance
`fans` begins.
"""
HIGHEST_WATTS = MODEL.limit_max_watts
SPIKE_WATTS = 4000


def lasting(begin, end):
    begin()
    while (yield):
        pass
    end()


def switch(target, name, on, off):
    return lasting(lambda: setattr(target, name, on), lambda: setattr(target, name, off))


def restart(rack, node, seconds=5, stop=Server.stop):
    stop(node)
    for _ in range(seconds):
        yield
    if node.agent is None:
        rack.life.start(node)


def reboot(rack, node, seconds=40):
    """Power the node off and on again. Its load returns once the agent lets jobs start."""
    is_busy = any(gpu.load.ratio for gpu in node.hardware.gpus)
    yield from restart(rack, node, seconds, Server.power_off)
    while not (node.agent and rack.is_open(node.name)):
        yield
    rack.load(float(is_busy), node.name)


def dead_agent(rack, node):
    return lasting(node.kill, lambda: node.agent or rack.life.start(node))


def gpu_fault(kind, index):
    """Return a disturbance that strikes one GPU. Faults of different GPUs end separately."""

    def inject(node, kind):
        node.hardware.apply(machine.FaultInjected(gpu=node.hardware.gpus[index].uuid, kind=kind))

    return lambda _, node: lasting(lambda: inject(node, kind), lambda: inject(node, machine.CLEAR))


def set_limits(node, gpus_count, watts_of):
    for gpu in node.hardware.gpus[:gpus_count]:
        if not {machine.LOST, machine.REFUSE_LIMIT} & {*gpu.faults}:
            watts = min(HIGHEST_WATTS, watts_of(gpu))
            node.hardware.apply(machine.LimitSet(gpu=gpu.uuid, watts=watts))


def writer(node, gpus_count, watts_of, period_seconds):
    """Set GPU limits periodically, as another program would.

    Reset them at the end, or the last value would stay.
    """
    for second in count():
        if second % period_seconds == 0:
            set_limits(node, gpus_count, watts_of)
        if not (yield):
            return set_limits(node, gpus_count, lambda _: HIGHEST_WATTS)


def warm_room(start_watts, end_watts, seconds=120):
    """Raise the fans' draw on all nodes at a steady rate, as in a room that warms up."""
    for second in count():
        set_uncapped_load(start_watts + (end_watts - start_watts) * min(1, second / seconds))
        if not (yield):
            return set_uncapped_load(start_watts)


def pulses(rack, node, idle_seconds, busy_seconds):
    for second in count():
        is_busy = second % (idle_seconds + busy_seconds) >= idle_seconds
        # Work that starts behind a closed gate would be a third disturbance.
        if not is_busy or rack.may_work(node):
            rack.load(float(is_busy), node.name)
        if not (yield):
            return rack.load(1.0, node.name)


def frozen_meter(rack, node, before_ratio=1.0, after_ratio=1.0):
    """Freeze a node's meter at one load, and then change to another."""
    if before_ratio != 1:
        rack.load(before_ratio, node.name)
        rack.wait(60)
    freeze_meter(node, is_frozen=True)
    if before_ratio != after_ratio:
        rack.load(after_ratio, node.name)
    while (yield):
        pass
    freeze_meter(node, is_frozen=False)
    if after_ratio != 1:
        rack.load(1.0, node.name)


def meter_spike(rack, node, seconds=10):
    """Let an idle node's meter show far too much, until just before the next disturbance begins."""
    rack.load(0.0, node.name)
    for second in count():
        falsify_meter(node, SPIKE_WATTS + second % 7 if 55 - seconds <= second < 55 else 0)
        if not (yield):
            return rack.load(1.0, node.name)


def temporary_limit(rack, _, percent=15, options=""):
    watts = round(rack.budget_watts * (1 - percent / 100))
    command = f"power limit add r01 --to {watts}W --for 1h --reason test --wait 0s --json {options}"
    limit_id = rack.sign("n1", command).document["limit_id"]
    rack.bound_by("limit", watts, rack.peak_watts if options else watts)
    while (yield):
        pass
    rack.bounds.pop("limit")
    rack.sign("n1", f"power limit cancel {limit_id}")


def calibration(rack, node):
    maintenance_operations.calibrate(rack.life, node.name)
    while (yield):
        pass
    rack.sign("n1", f"cluster undrain {node.name}")


DISTURBANCES = {
    "restart": restart,
    "crash": lambda rack, node, seconds=5: restart(rack, node, seconds, Server.kill),
    "dead": dead_agent,
    "reboot": reboot,
    "partition": lambda rack, node: switch(rack.life.network, "isolated", {node.host}, set()),
    "meter-lost": gpu_fault(machine.METER_LOST, 0),
    "meter-frozen": frozen_meter,
    "meter-frozen-low": lambda rack, node: frozen_meter(rack, node, before_ratio=0.2),
    "meter-frozen-high": lambda rack, node: frozen_meter(rack, node, after_ratio=0.0),
    "meter-spike": meter_spike,
    "meter-coarse": lambda _, node, watts=200: lasting(
        lambda: coarsen_meter(node, watts), lambda: coarsen_meter(node, 0)
    ),
    "pdu-lost": lambda rack, _: lasting(
        lambda: rack.feeds.states.update({"pdu-a": "unreachable"}),
        lambda: rack.feeds.states.update({"pdu-a": "ok"}),
    ),
    "lost-gpu": gpu_fault(machine.LOST, -1),
    "hung-gpu": gpu_fault(machine.HANG, -2),
    "refuse": gpu_fault(machine.REFUSE_LIMIT, -3),
    "raiser": lambda _, node, seconds=15: writer(
        node, 1, lambda gpu: gpu.limit_requested_watts + 10, seconds
    ),
    "resetter": lambda _, node, seconds=15: writer(node, None, lambda _: HIGHEST_WATTS, seconds),
    "lowerer": lambda _, node, seconds=15: writer(node, 2, lambda _: 220, seconds),
    "fans": lambda _, __, seconds=120: warm_room(COOL_WATTS, REST_WATTS_PER_GPU, seconds),
    "hot": lambda _, __, watts=400: warm_room(REST_WATTS_PER_GPU, watts),
    "step": lambda rack, node, seconds=100: pulses(rack, node, seconds, 10**6),
    "bursts": lambda rack, node, seconds=10: pulses(rack, node, seconds, seconds),
    "cut": lambda rack, _, percent=15: lasting(
        lambda: rack.set_budget(1 - percent / 100), rack.set_budget
    ),
    "limit": temporary_limit,
    "mean-limit": lambda rack, node, percent=15: temporary_limit(rack, node, percent, "--mean"),
    "calibration": calibration,
    "disk-full": lambda _, node: switch(node.disk, "is_full", True, False),
}
"""The faults and load changes that can be injected, by name.

`fans` raises the fans' draw up to the watts that the agents set aside for fans, and `hot` raises it
beyond that. Both affect all nodes. `meter-frozen-low` freezes a meter before the load rises, and
`meter-frozen-high` before the work ends.
"""
METER_FAULTS = (*(name for name in DISTURBANCES if name.startswith("meter-")), "pdu-lost")
RESTARTS = ("restart", "crash", "reboot")
SETUPS = ("low-reserve", "late-meter", "pdu", "no-node-meters")
"""The adverse conditions that hold from the start of a run.

With `low-reserve`, the configuration states only half of what fans and CPUs draw, and the agents
have learned the rest from their meters.
"""
