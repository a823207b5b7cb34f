"""A GPU's fault that began before the agent's start is reported like one that begins later."""

import shutil
from contextlib import asynccontextmanager

import pytest
import trio

from esnode.agent.expected_gpus import FILE, ExpectedGpus, GpusNotAccepted
from esnode.jobs.cluster.queries.gpu_listing import unidentified_count
from tests.support.builders.host_trees import write_tree
from tests.support.fakes.nvml_library.library import UNSUPPORTED, uuid_of
from tests.support.machines.generations import GENERATIONS, machine_of
from tests.support.machines.inline_agent import InlineAgent

DRIVER_NOT_LOADED = 9
LIBRARY_NOT_FOUND = 12
SETTLED_SECONDS = 45
BUSY = {"utilization_gpu": 100}


def address(gpu):
    return f"0000:{gpu + 1:02x}:00.0"


class Server:
    """A machine whose NVML library, PCI bus and state directory outlast its agents."""

    def __init__(self, folder, patch, generation="H100", count=4):
        self.folder = folder
        self._patch = patch
        machine = machine_of(generation)
        machine.gpus = [dict(machine.gpus[0]) for _ in range(count)]
        self.library = machine.install(folder)
        self._boots = 0
        for gpu in range(count):
            self.bind(gpu, "nvidia")

    def bind(self, gpu, driver):
        bound = f"DRIVER={driver}\n" if driver else ""
        event = f"{bound}PCI_CLASS=30200\nPCI_ID=10DE:2330\nPCI_SLOT_NAME={address(gpu)}\n"
        write_tree(self.folder, {f"sys/bus/pci/devices/{address(gpu)}/uevent": event})

    def pull(self, gpu, *remaining):
        shutil.rmtree(self.folder / "sys/bus/pci/devices" / address(gpu))
        self.library.bind(*remaining)

    @asynccontextmanager
    async def agent(self, seconds=SETTLED_SECONDS, *, reboots=True, **settings):
        self._boots += reboots
        with self.library.loaded_here(unloads=True), self._patch.context() as patch:
            async with trio.open_nursery() as nursery:
                agent = InlineAgent(self.folder, patch, nursery, **settings)
                for name in ("expected-gpus", "hardware"):
                    owner = agent.node._controllers[name].run.__self__
                    owner._read_boot_id = lambda: f"boot-{self._boots}"
                await agent.run_for(seconds)
                yield agent
                await trio.sleep(0.1)  # the last tick's change is stored
                nursery.cancel_scope.cancel()

    async def boot(self, seconds=SETTLED_SECONDS, **options):
        """Run one agent, and return its warnings."""
        async with self.agent(seconds, **options) as agent:
            return agent.warnings()


@pytest.fixture
async def server(tmp_path, monkeypatch, autojump_clock):
    """A server whose first agent has seen four healthy GPUs."""
    server = Server(tmp_path, monkeypatch)
    assert await server.boot(15) == []
    return server


def counts(agent):
    state = agent.node._own_state(agent.snapshot)
    return state.gpu_healthy_count, state.gpu_count


def missing(agent):
    conditions = agent.node._own_state(agent.snapshot).conditions
    return [condition.subject for condition in conditions if condition.kind == "gpu_missing"]


LOSSES = {
    "off the bus": (lambda server: server.pull(1, 0, 2, 3), "is no longer on the PCI bus"),
    "unlisted": (lambda server: server.library.bind(0, 2, 3), "is bound to nvidia, but is not"),
    "cannot be opened": (lambda server: server.library.lose(1), "cannot be opened"),
}


@pytest.mark.parametrize("loss", LOSSES)
@pytest.mark.parametrize(
    "generation",
    [
        name if name == "H100" else pytest.param(name, marks=pytest.mark.slow)
        for name in GENERATIONS
    ],
)
async def test_gpu_that_is_lost_at_a_reboot_is_named_and_counted(
    tmp_path, monkeypatch, autojump_clock, generation, loss
):
    server = Server(tmp_path, monkeypatch, generation)
    assert await server.boot(15) == []
    lose, words = LOSSES[loss]
    lose(server)

    async with server.agent() as agent:
        (warning,) = agent.warnings()
        assert warning.startswith("GPU 1 is missing: NVIDIA ")
        assert f"at 0000:02:00.0 {words}" in warning
        assert missing(agent) == [uuid_of(1)]
        assert counts(agent) == (3, 4)
        assert unidentified_count(agent.snapshot) == 1
        assert agent.node._components.condition_monitor.unusable_gpus() == {}


async def test_gpu_that_cannot_be_opened_needs_no_record(tmp_path, monkeypatch, autojump_clock):
    server = Server(tmp_path, monkeypatch)
    server.library.lose(3)

    async with server.agent() as agent:
        assert missing(agent) == ["gpu:3"]
        assert counts(agent) == (3, 4)


async def test_warning_returns_at_once_after_a_restart_and_ends_with_the_repair(
    server, autojump_clock
):
    server.library.bind(0, 1, 2)
    assert await server.boot()
    assert await server.boot(5, reboots=False)

    server.library.bind(0, 1, 2, 3)
    assert await server.boot(5) == []


async def test_gpu_that_fails_while_the_agent_runs_has_only_its_own_warning(server, autojump_clock):
    async with server.agent(10) as agent:
        server.library.lose(1)
        await agent.run_for(60)

        assert missing(agent) == []
        assert counts(agent) == (3, 4)


async def test_gpu_that_the_driver_stops_counting_while_the_agent_runs_is_missing(
    server, autojump_clock
):
    async with server.agent(10) as agent:
        server.pull(3, 0, 1, 2)
        server.library.reload()
        await agent.run_for(60)

        assert missing(agent) == [uuid_of(3)]


async def test_all_gpus_are_missing_without_the_library(server, autojump_clock):
    server.library.fail("nvmlInit_v2", LIBRARY_NOT_FOUND)

    async with server.agent() as agent:
        assert missing(agent) == [uuid_of(gpu) for gpu in range(4)]


async def test_driver_that_fails_leaves_only_the_kernel_to_name_a_gpu(server, autojump_clock):
    server.library.fail("nvmlInit_v2", DRIVER_NOT_LOADED)
    server.pull(3)

    async with server.agent(300) as agent:
        assert missing(agent) == [uuid_of(3)]
        with pytest.raises(GpusNotAccepted, match="does not list its GPUs"):
            await agent.node._components.expected_gpus.absent()


def replace_card(server):
    server.library.change({"uuid": uuid_of(9)}, gpu=1)


def move_new_card(server):
    server.library.change({"uuid": uuid_of(9), "pci_bus_id": "00000000:0A:00.0"}, gpu=1)
    server.pull(1, 0, 2, 3, 1)
    server.bind(9, "nvidia")


def renumber_bus(server):
    for gpu in range(4):
        server.library.change({"pci_bus_id": f"00000000:{gpu + 2:02X}:00.0"}, gpu=gpu)


def pass_through(server, driver="vfio-pci"):
    server.library.bind(0, 2, 3)
    server.bind(1, driver)


HARMLESS = {
    "a replaced card": replace_card,
    "a new card in another slot": move_new_card,
    "a renumbered bus": renumber_bus,
    "vfio-pci": pass_through,
    "Grace's vfio-pci": lambda server: pass_through(server, "nvgrace_gpu_vfio_pci"),
    "MIG": lambda server: server.library.switch_mig_on(1, 3, 3),
}


@pytest.mark.parametrize("change", HARMLESS)
async def test_planned_change_stays_healthy(server, autojump_clock, change):
    HARMLESS[change](server)

    async with server.agent(150) as agent:
        assert agent.warnings() == []
        assert len(set(counts(agent))) == 1


async def test_replaced_card_is_expected_from_then_on(server, autojump_clock):
    replace_card(server)
    await server.boot(15)
    server.pull(1, 0, 2, 3)

    async with server.agent() as agent:
        assert missing(agent) == [uuid_of(9)]


async def test_added_card_does_not_hide_one_that_is_dead_in_its_slot(server, autojump_clock):
    server.library.change({"uuid": uuid_of(9), "pci_bus_id": "00000000:0A:00.0"}, gpu=1)
    server.bind(9, "nvidia")

    async with server.agent() as agent:
        assert missing(agent) == [uuid_of(1)]


@pytest.mark.parametrize("visible", ["0,1,2", ",".join(map(uuid_of, range(3))), "none"])
@pytest.mark.parametrize("state", ["present", "off the bus", "cannot be opened"])
async def test_hidden_gpu_raises_nothing(server, autojump_clock, visible, state):
    if state == "off the bus":
        server.pull(3, 0, 1, 2)
    elif state == "cannot be opened":
        server.library.lose(3)

    assert await server.boot(gpu_visible_devices=visible) == []


async def test_visible_gpu_is_missing_although_a_hidden_one_takes_its_index(server, autojump_clock):
    server.pull(1, 0, 2, 3)

    async with server.agent(gpu_visible_devices="0,1,2") as agent:
        assert missing(agent) == [uuid_of(1)]


async def test_driver_that_starts_slowly_raises_nothing(server, autojump_clock):
    server.library.bind()
    for gpu in range(4):
        server.bind(gpu, "")

    async with server.agent(100) as agent:
        for gpu in range(4):
            assert missing(agent) == []
            for each in range(4):
                server.bind(each, "nvidia")
            server.library.bind(*range(gpu + 1))
            await agent.run_for(25)

        assert (agent.warnings(), counts(agent)) == ([], (4, 4))


async def test_simulated_gpus_are_not_expected_on_real_hardware(server, autojump_clock):
    path = server.folder / "state" / FILE
    path.write_text(path.read_text().replace('"is_simulated": false', '"is_simulated": true'))
    server.pull(3, 0, 1, 2)

    assert await server.boot() == []


async def test_damaged_record_is_replaced(server, autojump_clock):
    (server.folder / "state" / FILE).write_text("{")
    assert await server.boot() == []

    server.pull(3, 0, 1, 2)
    assert await server.boot()


async def test_accepted_removal_lasts_and_a_later_loss_is_noticed(server, autojump_clock):
    server.pull(3, 0, 1, 2)
    async with server.agent() as agent:
        await agent.node._components.expected_gpus.forget([uuid_of(3)])
        await agent.run_for(5)
        assert (agent.warnings(), counts(agent)) == ([], (3, 3))
    assert await server.boot() == []

    server.pull(2, 0, 1)
    async with server.agent() as agent:
        assert (missing(agent), counts(agent)) == ([uuid_of(2)], (2, 3))


async def test_acceptance_that_cannot_be_stored_changes_nothing(
    server, autojump_clock, monkeypatch
):
    def fail(content):
        raise OSError("No space left on device")

    server.pull(3, 0, 1, 2)
    async with server.agent() as agent:
        expected: ExpectedGpus = agent.node._components.expected_gpus
        await trio.sleep(1)
        monkeypatch.setattr(expected._file, "_write", fail)
        with pytest.raises(GpusNotAccepted, match="Nothing was changed"):
            await expected.forget([uuid_of(3)])
        await agent.run_for(10)

        assert missing(agent) == [uuid_of(3)]


@pytest.mark.parametrize(
    ("loss", "entry"),
    [
        ("off the bus", "gpu_missing:1"),
        ("off the bus", f"gpu_missing:{uuid_of(1)}"),
        ("cannot be opened", f"gpu_missing:{uuid_of(1)}"),
        ("cannot be opened", "failed_source:1"),
    ],
)
async def test_ignored_loss_raises_no_warning(server, autojump_clock, loss, entry):
    LOSSES[loss][0](server)

    async with server.agent(ignore_conditions=(entry,)) as agent:
        assert agent.warnings() == []
        assert agent.status()["healthy"]
        assert unidentified_count(agent.snapshot) == 0


async def test_memory_errors_while_no_agent_ran_are_reported_once(server, autojump_clock):
    server.library.change({"ecc.1.0": 2}, gpu=1)
    warning = ["GPU 1: new uncorrected memory errors"]

    assert await server.boot(10, reboots=False) == warning
    async with server.agent(10, reboots=False) as agent:  # a restart does not end the warning
        assert agent.warnings() == warning
        await agent.run_for(620)
        assert agent.warnings() == []
    assert await server.boot(10, reboots=False) == []
    assert await server.boot(10) == warning  # these are the errors of another boot


async def test_gpu_that_has_lost_every_sensor_is_down(server, autojump_clock):
    names = ("utilization_gpu", "temperature.0", "power_usage", "memory_total", "memory_used")
    server.library.change(dict.fromkeys(names, UNSUPPORTED), gpu=1)

    async with server.agent(10) as agent:
        assert "the GPU has stopped reporting" in " ".join(agent.warnings())
        assert counts(agent) == (3, 4)


@pytest.mark.parametrize(
    ("generation", "values", "words"),
    [
        ("L40S", {"pcie_link_width": 8}, "has 8 lanes, and had 16 before a reboot"),
        ("RTX", {"pcie_link_generation": 1}, "is 1, and was 4 before a reboot"),
        ("H100", {"field.165.3": 0}, "17 of 18 NVLinks are up"),
    ],
)
async def test_link_that_all_gpus_lose_at_a_reboot_is_degraded(
    tmp_path, monkeypatch, autojump_clock, generation, values, words
):
    server = Server(tmp_path, monkeypatch, generation, count=2)
    await server.boot(30)
    for gpu in range(2):
        server.library.change(values | BUSY, gpu=gpu)

    assert [words in warning for warning in await server.boot(90)] == [True, True]


@pytest.mark.parametrize("change", ["idle", "moved", "neighbour passed through"])
async def test_narrower_link_after_a_reboot_can_be_harmless(
    tmp_path, monkeypatch, autojump_clock, change
):
    server = Server(tmp_path, monkeypatch, "L40S")
    await server.boot(30)
    server.library.change({"pcie_link_width": 8} | ({} if change == "idle" else BUSY), gpu=0)
    if change == "moved":
        server.library.change({"pci_bus_id": "00000000:0A:00.0"}, gpu=0)
    elif change != "idle":
        pass_through(server)

    assert await server.boot(90) == []


@pytest.mark.parametrize("generation", ["A100", "H100"])
async def test_links_that_wait_for_fabric_manager_are_not_degraded(
    tmp_path, monkeypatch, autojump_clock, generation
):
    server = Server(tmp_path, monkeypatch, generation, count=2)
    await server.boot(30)
    down = {f"{name}.{link}": 0 for name in ("field.165", "nvlink_state") for link in range(18)}
    for gpu in range(2):
        server.library.change(down | ({"fabric_state": 2} if generation == "H100" else {}), gpu=gpu)

    assert not any("NVLinks" in warning for warning in await server.boot(150))
