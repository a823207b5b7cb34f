"""A rack PDU that real agents read over Redfish. It measures their simulated machines."""

import json
import random
import threading
from contextlib import contextmanager, suppress

from esnode.drivers.simulated.physics import chassis_power_watts
from esnode.drivers.simulated.sensors import REALISTIC, SimulatedMeter
from esnode.drivers.simulated.store import NoMachine, Store
from tests.support.builders.meters import config_text, table
from tests.support.fakes.redfish import collection, link, reading, redfish_service
from tests.support.harness.power.power_racks import PowerRack, boottime_seconds

_PDUS = "PowerEquipment/RackPDUs"
_SAMPLE_SECONDS = 0.5


class SimulatedPdu:
    """A PDU whose readings are late, averaged, noisy and coarse. Its attributes inject faults."""

    def __init__(self, machine_paths, sensors):
        self.scale = 1.0
        """The fraction of the draw that the PDU shows; 0.5 for one of two feeds."""
        self.other_watts = 0.0
        """The draw of equipment without an agent."""
        self.is_stuck = False
        self.is_reachable = True
        self.table = {}
        """The `[[drivers]]` table of `esnode.toml` with which an agent reads this PDU."""
        self._stores = [Store(path) for path in machine_paths]
        self._meter = SimulatedMeter(sensors, random.Random(1))
        self._shown_watts = 0.0

    @property
    def config_text(self):
        """An `esnode.toml` with nothing but this PDU."""
        return config_text(self.table)

    def draw_watts(self):
        """Return the true draw. A machine that does not exist yet draws nothing."""
        watts = self.other_watts
        for store in self._stores:
            with suppress(NoMachine):
                watts += chassis_power_watts(store.read_now())
        return watts

    def sample(self):
        watts = self._meter.read(self.scale * self.draw_watts(), boottime_seconds())
        if not self.is_stuck:
            self._shown_watts = watts

    def respond(self):
        if self.is_reachable:
            yield json.dumps(reading(self._shown_watts)).encode()


@contextmanager
def simulated_pdu(machine_paths, sensors=REALISTIC):
    """Serve a PDU on a loopback port. The machines' files need not exist yet."""
    pdu, stopped = SimulatedPdu(machine_paths, sensors), threading.Event()
    tree = {
        "": {"PowerEquipment": link("PowerEquipment")},
        "PowerEquipment": {"RackPDUs": link(_PDUS)},
        **collection(_PDUS, 1),
        f"{_PDUS}/1": {"EquipmentType": "RackPDU", "Metrics": link(f"{_PDUS}/1/Metrics")},
        f"{_PDUS}/1/Metrics": pdu.respond,
    }

    def keep_sampling():
        while not stopped.wait(_SAMPLE_SECONDS):
            pdu.sample()

    sampler = threading.Thread(target=keep_sampling, daemon=True)
    with redfish_service(tree) as server:
        pdu.table = table("redfish", 0, target=server.url)
        pdu.sample()
        sampler.start()
        try:
            yield pdu
        finally:
            stopped.set()
            sampler.join()


def remove_node_meters(rack, names=None):
    """Make the running agents of a `PowerRack` lose their machines' own meters."""
    for name in names or rack.names:
        rack.run("simulated", "fault", "all", "meter-lost", on=name)


class PduRack(PowerRack):
    """A rack of real agents with 8 simulated H100s each, which read the rack's simulated PDU."""

    def __init__(self, folder, stack, names, sensors=REALISTIC):
        super().__init__(folder, stack, names)
        self.pdu = stack.enter_context(simulated_pdu(map(self.machine_path, names), sensors))
        config = folder / "pdu.toml"
        config.write_text(self.pdu.config_text)
        self._flags = (
            "--cluster-bind", "127.0.0.1:0", "--hardware", "simulated:h100x8",
            "--enable-ipmi", "false", f"--config={config}",
        )  # fmt: skip

    def draw_sources(self):
        return [self.power(name)["cap"]["draw_source"] for name in self.names]

    def gpu_limits(self, name):
        return [gpu.limit_in_force_watts for gpu in Store(self.machine_path(name)).read_now().gpus]
