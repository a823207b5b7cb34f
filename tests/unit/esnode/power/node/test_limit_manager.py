"""Several controllers, such as cooling and policies, can limit the same GPU.

Hypothesis runs the real code for that in random orders. Each controller changes its limit, persists
it and writes it in separate steps, as in the agent. The steps of different controllers therefore
interleave, and a crash can fall between any two.
"""

from pathlib import Path
from types import SimpleNamespace

import trio
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule

from esnode.control.claimed_limits import ClaimedLimits
from esnode.power.enforce.setter import PowerSetter
from esnode.power.gate import PowerGate
from esnode.power.node.limit_manager import LimitManager
from esnode.power.plan.arbiter import ClaimSource
from esnode.power.plan.device_limits import PowerDevices
from tests.support.examples import examples
from tests.support.fakes.inline_calls import InlineCalls, InlineCapWriter
from tests.support.fakes.limit_devices import MemoryDevice, MemoryDevices

GPU = "gpu0"
THERMAL, POLICY, CALIBRATION = SOURCES = (
    ClaimSource.THERMAL,
    ClaimSource.POLICY,
    ClaimSource.CALIBRATION,
)
sources = st.sampled_from(SOURCES)
limits = st.sampled_from([200, 300, 450, 565, 600, 700])


class LimitMachine(RuleBasedStateMachine):
    def __init__(self):
        super().__init__()
        self.device = MemoryDevice()
        self.backend = MemoryDevices({GPU: self.device})
        self.now = 0.0
        self.original = 700
        self.files = {}
        """The stored (limit, original limit) of each controller that limits the GPU."""
        self.damaged = set()
        self.start()

    def start(self):
        journal = SimpleNamespace(append=lambda entry: None)
        setter = PowerSetter([self.backend], journal, make_calls=InlineCalls)
        devices = PowerDevices(settle_seconds=2, rest_watts=100)
        writer = InlineCapWriter(
            setter, devices, clock=lambda: self.now, notify=lambda notice: None
        )
        trio.run(writer.discover)
        deps = SimpleNamespace(gate=PowerGate())
        self.power = SimpleNamespace(hardware=writer, governor=None, static_reason="", deps=deps)
        self.power.limits = LimitManager(self.power)
        self.views = {source: ClaimedLimits(self.power, source, "test") for source in SOURCES}
        self.wanted = {}
        self.unsaved = set()
        for source, (watts, original) in self.files.items():
            self.views[source].resume(GPU, watts, original)
        for source in self.damaged:
            self.views[source].report_damaged_file(Path("limits.unreadable"))

    @rule()
    def open_gate(self):
        self.power.deps.gate.open()

    @rule(source=sources, watts=limits)
    def claim(self, source, watts):
        found = trio.run(self.views[source].poll, GPU)
        self.views[source].claim(GPU, watts, found)
        self.wanted[source] = watts
        self.unsaved.add(source)

    @rule(source=sources)
    def release(self, source):
        if GPU in self.views[source].claims:
            self.views[source].update_target(GPU, None)
            self.wanted.pop(source, None)

    @rule(source=sources)
    def pause(self, source):
        if self.views[source].freeze(GPU):
            assert self.views[source].watts(GPU) <= self.device.enforced_watts

    @rule(source=sources)
    def persist(self, source):
        view = self.views[source]
        self.unsaved.discard(source)
        self.files.pop(source, None)
        if hold := view.claims.get(GPU):
            watts = (
                hold.original_watts if source is CALIBRATION else view.persisted_watts(GPU, hold)
            )
            self.files[source] = watts, hold.original_watts

    @rule(source=sources)
    def write(self, source):
        if source in self.unsaved:
            self.persist(source)
        self.now += 100
        trio.run(self.views[source].write)
        watts = self.views[source].watts(GPU)
        if watts and self.power.deps.gate.is_open and not self.device.refuses:
            assert self.device.enforced_watts <= watts

    @rule(is_refusing=st.booleans())
    def set_driver_failure(self, is_refusing):
        self.device.refuses = is_refusing

    @rule(damaged=st.sampled_from([None, None, None, None, *SOURCES]))
    def crash(self, damaged):
        if self.files.pop(damaged, None):
            self.damaged.add(damaged)
        self.start()

    @rule()
    def restart_without_raising(self):
        self.start()
        before = self.device.enforced_watts
        self.open_gate()
        for source in SOURCES:
            self.write(source)
        assert self.device.enforced_watts <= before

    @rule()
    def settle(self):
        self.device.refuses = False
        self.open_gate()
        for source in SOURCES * 3:
            if source in self.wanted:
                self.claim(source, self.wanted[source])
            else:
                self.release(source)
            self.write(source)
            self.persist(source)
        expected = min([self.original, *self.wanted.values()])
        assert self.files.keys() == self.wanted.keys()
        if self.device.enforced_watts != expected:
            assert self.damaged
            assert self.device.enforced_watts < expected
            assert self.power.limits.errors()

    # After a crash, calibration overrides external changes by design.
    @precondition(lambda self: CALIBRATION not in self.wanted)
    @rule(watts=limits, is_agent_down=st.booleans())
    def lower_externally(self, watts, is_agent_down):
        self.settle()
        if watts < self.device.enforced_watts:
            self.original = self.device.enforced_watts = self.device.requested_watts = watts
            if is_agent_down:
                self.start()
            self.settle()

    @rule(source=sources)
    def release_under_a_budget(self, source):
        if source in self.wanted and len(self.wanted) > 1:
            self.settle()
            writes = len(self.backend.writes)
            self.power.governor = object()
            self.views[source].update_target(GPU, None)
            assert trio.run(self.views[source].write)
            assert source not in self.power.hardware.devices.claim_sources
            assert len(self.backend.writes) == writes  # only the governor writes
            self.power.governor = None
            del self.wanted[source]
            self.settle()

    @invariant()
    def limit_is_at_most_the_original(self):
        assert self.device.enforced_watts <= self.original

    def teardown(self):
        self.wanted.clear()
        self.settle()


TestLimitMachine = LimitMachine.TestCase
TestLimitMachine.settings = settings(
    max_examples=examples(60), stateful_step_count=30, deadline=None, derandomize=True
)
