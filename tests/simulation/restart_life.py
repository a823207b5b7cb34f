"""Scenarios in which temporary power limits and emergency throttles must survive agent restarts.

They run the real agents and commands on a virtual clock. Run this module in its own process,
because it permanently replaces the clock, threads and network.
"""

from tests.simulation.currents_life import (
    CONTINUOUS_AMPERES,
    RACK,
    THREE_BANKS,
    MeteredRacks,
    one_node_per_bank,
)
from tests.simulation.entry_point import named, run_and_exit
from tests.simulation.wiring_life import WiredRack

BUDGET_WATTS = 3000


def restart(racks, *names):
    servers = [racks.life.servers[name] for name in names]
    for server in servers:
        server.kill()
    for server in servers:
        racks.life.start(server)


def highest(racks, measure, seconds):
    values = []
    for _ in range(seconds):
        racks.wait(1)
        values.append(measure())
    return max(values)


def limited_rack(folder, count):
    racks = WiredRack(folder, count)
    racks.sign("n1", f"power budget set r01 {1200 * count}W")
    racks.load(1.0, *racks.life.servers)
    racks.sign("n1", f"power limit add r01 --to {700 * count}W --for 150s --reason test")
    racks.wait(15)
    return racks


def check_limit_lasts_until_its_end(racks, limit_watts):
    assert highest(racks, lambda: racks.limit("n1"), 80) < 1.1 * limit_watts
    (limit,) = racks.run("n1", "power limit list --json").document["limits"]
    assert limit["state"] == "active"
    racks.until(lambda: racks.limit("n1") > 1.5 * limit_watts, seconds=90)


def fast_clock(folder):
    """A node without peers keeps a temporary power limit, although its clock jumps ahead while its
    agent is down.
    """
    racks = limited_rack(folder, 1)
    limit_watts = racks.limit("n1")
    server = racks.life.servers["n1"]
    server.kill()
    server.clock_offset_seconds = 3600
    racks.life.start(server)
    check_limit_lasts_until_its_end(racks, limit_watts)


def fast_clock_after_reboot(folder):
    """A node reboots with a clock that is ahead, and learns from its peers that a temporary power
    limit still holds.
    """
    racks = limited_rack(folder, 3)
    limit_watts = racks.limit("n1")
    server = racks.life.servers["n1"]
    server.power_off()
    server.clock_offset_seconds = 3600
    racks.life.start(server)
    racks.until(lambda: racks.is_open("n1"))
    racks.load(1.0, "n1")
    check_limit_lasts_until_its_end(racks, limit_watts)


def rack_with_a_heater(folder):
    racks = MeteredRacks(folder, one_node_per_bank(), THREE_BANKS)
    racks.write(f"budget = {BUDGET_WATTS}")
    racks.apply(options="--prune")
    racks.plug_in(700, bank=1)
    return racks


def total_watts(racks):
    return sum(racks.watts().values()) + 700


def load_without_a_slot(folder):
    """A heater that the budget does not list draws power, and only the PDU's meter sees it.

    The agents still leave room for it after they restart. The throttle that it causes survives
    another restart.
    """
    racks = rack_with_a_heater(folder)
    racks.wait(70)
    racks.pdu.is_reachable = False
    racks.wait(20)
    restart(racks, *RACK)
    racks.wait(20)
    assert not racks.throttled()
    racks.load(1.0, *RACK)
    racks.wait(40)
    assert total_watts(racks) < 1.03 * BUDGET_WATTS
    restart(racks, *RACK)
    assert highest(racks, lambda: total_watts(racks), 110) < 1.03 * BUDGET_WATTS
    racks.configure(enabled=False)
    racks.until(lambda: not racks.throttled(), seconds=240)


def dead_reader(folder):
    """An emergency throttle survives restarts, even if no running agent reads the meter that caused
    it.
    """
    racks = rack_with_a_heater(folder)
    for name in ("n1", "n2"):
        racks.life.servers[name].meter_tables = []
        racks.life.servers[name].agent.power.meters.configure([])
    racks.load(1.0, *RACK)
    racks.wait(70)
    racks.life.servers["n3"].kill()
    restart(racks, "n1", "n2")
    assert highest(racks, lambda: total_watts(racks), 130) < 1.03 * BUDGET_WATTS
    assert "meter pdu-a on n3 is not read" in racks.run("n1", "power status").output
    racks.plug_in(0, bank=1)
    restart(racks, "n3")
    racks.until(lambda: not racks.throttled(), seconds=300)


def overloaded_bank(folder):
    """A meter shows an overloaded PDU bank and is then lost.

    The nodes of that bank, and no others, stay throttled.
    """
    racks = MeteredRacks(folder, one_node_per_bank(), THREE_BANKS)
    racks.load(1.0, "n1", "n2")
    racks.wait(10)
    racks.plug_in(500, bank=1)
    racks.until(lambda: racks.amperes("bank1") < 1.02 * CONTINUOUS_AMPERES, seconds=80)
    racks.wait(20)
    racks.pdu.is_reachable = False
    racks.wait(20)
    restart(racks, *RACK)
    assert racks.highest_amperes("bank1", 130) < 1.03 * CONTINUOUS_AMPERES
    assert racks.throttled() == {"n1"}


def ended_overload(folder):
    """An overload ends while one of the throttled nodes is down.

    When that node returns, it does not throttle its peers again for the old overload.
    """
    racks = rack_with_a_heater(folder)
    racks.load(1.0, *RACK)
    racks.until(lambda: racks.throttled() == set(RACK), seconds=60)
    racks.wait(3)
    witness, *others = sorted(racks.life.servers.values(), key=lambda server: server.node_id)
    witness.kill()
    racks.plug_in(0, bank=1)
    racks.until(lambda: not any(one.agent.power._is_throttled for one in others), seconds=300)
    racks.pdu.is_reachable = False
    racks.life.start(witness)
    racks.wait(30)
    assert racks.throttled() == {witness.name}
    racks.pdu.is_reachable = True
    racks.until(lambda: not racks.throttled(), seconds=300)


def _queue_with_slow_peers(folder, *slow_names):
    """A restarted node gives its free GPUs to a peer's waiting job of higher priority."""
    racks = WiredRack(folder, 3)
    servers = racks.life.servers
    gpus = f"--gpus {len(servers['n1'].hardware.gpus)}"
    for name in servers:
        racks.run(name, f"job submit --name busy {gpus} --node {name} -- true")
    racks.until(lambda: all(server.hardware.running for server in servers.values()))
    racks.run("n1", f"job submit --name low {gpus} --priority 2 -- true")
    racks.run("n2", f"job submit --name high {gpus} -- true")
    racks.wait(3)
    restarted = servers["n1"]
    restarted.kill()
    restarted.hardware.finish(*restarted.hardware.running)

    racks.life.network.isolated = {servers[name].host for name in slow_names}
    racks.life.start(restarted)
    racks.wait(5)  # longer than a new queue waits for its peers
    racks.life.network.isolated = set()

    racks.until(lambda: restarted.hardware.running, seconds=60)
    assert [process.name for process in restarted.hardware.running] == ["high"]


def queue_of_a_slow_peer(folder):
    _queue_with_slow_peers(folder, "n2")


def queues_of_slow_peers(folder):
    _queue_with_slow_peers(folder, "n2", "n3")


SCENARIOS = (
    queue_of_a_slow_peer,
    queues_of_slow_peers,
    fast_clock,
    fast_clock_after_reboot,
    load_without_a_slot,
    dead_reader,
    overloaded_bank,
    ended_overload,
)


if __name__ == "__main__":
    run_and_exit(lambda folder, name: named(SCENARIOS, name)(folder))
