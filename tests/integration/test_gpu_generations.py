"""The platform matrix's table of faults by GPU generation matches what an agent detects."""

from contextlib import asynccontextmanager

import pytest
import trio

from cluster.base.structs import replace
from esnode.model.readings.host import MemoryReading
from tests.integration.test_reported_machines import check_usable
from tests.support.harness.agent.agents import REPOSITORY
from tests.support.machines.generations import GENERATIONS, machine_of
from tests.support.machines.inline_agent import InlineAgent

BUSY = {"utilization_gpu": 100}
# The words of the warning, and GPU 0's values in each minute. The first minute's are there from the
# boot. A generation gets only the values that its driver has.
FAULTS = {
    "The driver asks for a reset": ("reset required", [{"field.230": 1}]),
    "Thermal slowdown": (
        "hw_thermal_slowdown",
        [{"clocks_event_reasons": 0x48, "temperature.0": 90, "temperature_margin": -3}],
    ),
    "Power brake": ("brake", [{"clocks_event_reasons": 0x88}]),
    "New uncorrected memory errors": ("uncorrected memory errors", [{}, {"ecc.1.0": 1}]),
    "Failed row remapping": ("remapping failed", [{"remapped_rows_failed": 1}]),
    "Too many SRAM errors": ("SRAM", [{"sram_threshold_exceeded": 1}]),
    "Unrepairable memory": ("unrepairable memory", [{"unrepairable_memory": 1}]),
    "Pending repair of a memory channel": ("memory channel", [{"channel_repair_pending": 1}]),
    "PCIe lanes lost since the boot": ("from 16 lanes to 8", [{}, BUSY | {"pcie_link_width": 8}]),
    "PCIe lanes missing from the boot": ("has 8 lanes", [BUSY | {"pcie_link_width": 8}]),
    "An NVLink down from the boot": ("NVLinks are up", [{"field.165.3": 0}]),
    "NVLink replays": (
        "NVLink replays",
        [dict.fromkeys(("field.161.3", "field.219.3"), 200 * minute) for minute in range(5)],
    ),
    "NVLink recoveries": (
        "NVLink recoveries",
        [dict.fromkeys(("field.162.3", "field.215.3"), minute) for minute in range(5)],
    ),
    "Failed fabric registration": ("registration failed", [{"fabric_status": 999}]),
    "Degraded fabric": ("degraded bandwidth", [{"fabric_health": 0xA9}]),
}
MINUTE_SECONDS = 75
"""The length of one test step, in seconds.

It is long enough for the agent's least frequent GPU reading, and for a fault to persist until it is
reported.
"""


def read_table():
    """Return whether the manual says that a fault is seen, by fault and generation."""
    page = (REPOSITORY / "docs/platform-matrix.md").read_text()
    lines = page[page.index("| Fault | A100") :].partition("\n\n")[0].splitlines()
    heading, _, *rows = ([cell.strip() for cell in line.split("|")[1:-1]] for line in lines)
    return {
        (row[0], generation): cell == "Yes"
        for row in rows
        for column, cell in zip(heading[1:], row[1:], strict=True)
        for generation in column.split(", ")
    }


TABLE = read_table()


@pytest.fixture
def agent_on(tmp_path, monkeypatch):
    @asynccontextmanager
    async def start(machine):
        library = machine.install(tmp_path)
        with library.loaded_here(unloads=True):
            async with trio.open_nursery() as nursery:
                agent = InlineAgent(tmp_path, monkeypatch, nursery)
                await agent.run_for(MINUTE_SECONDS)
                yield agent, library
                nursery.cancel_scope.cancel()

    return start


def test_table_has_every_fault_and_generation():
    assert set(TABLE) == {(fault, name) for fault in FAULTS for name in GENERATIONS}


@pytest.mark.parametrize("generation", GENERATIONS)
async def test_healthy_machine_raises_nothing_and_keeps_a_budget(
    agent_on, autojump_clock, generation
):
    async with agent_on(machine_of(generation)) as (agent, _):
        await check_usable(agent, is_enforceable=generation != "DGX Spark")


@pytest.mark.parametrize(
    ("fault", "generation"),
    [case if case[1] == "GB200" else pytest.param(*case, marks=pytest.mark.slow) for case in TABLE],
)
async def test_agent_sees_the_faults_that_the_manual_lists(
    agent_on, autojump_clock, fault, generation
):
    words, minutes = FAULTS[fault]
    machine = machine_of(generation)
    first, *later = (
        {name: value for name, value in values.items() if name in machine.gpus[0]}
        for values in minutes
    )
    machine.gpus[0] |= first

    async with agent_on(machine) as (agent, library):
        for values in later:
            library.change(values, gpu=0)
            await agent.run_for(MINUTE_SECONDS)

        assert (words in " ".join(agent.warnings())) is TABLE[fault, generation], agent.warnings()


async def test_blackwell_reports_damaged_packets(agent_on, autojump_clock):
    async with agent_on(machine_of("GB200")) as (agent, library):
        for minute in range(1, 5):
            library.change({"field.221.0": minute}, gpu=1)
            await agent.run_for(MINUTE_SECONDS)

        assert agent.warnings() == ["GPU 1: NVLink packet errors keep occurring"]


async def test_unrepairable_memory_is_found_in_the_bindings_structure_too(agent_on, autojump_clock):
    machine = machine_of("H100")
    for gpu, flag in zip(machine.gpus, (0, 1), strict=True):
        gpu |= {"unrepairable_has_version": 1, "unrepairable_memory": flag}

    async with agent_on(machine) as (agent, _):
        assert list(agent.gpu_states().values()) == ["idle", "faulty"]


HARMLESS = {
    "a sleeping link": ("GB200", {"field.165.3": 2}),
    "a margin of 0 on a cool GPU": ("H100", {"temperature_margin": 0}),
    "a negative margin on a cool GPU": ("H100", {"temperature_margin": -5}),
    "no fabric to join": ("H100", {"fabric_status": 3}),
    "a narrow slot": ("L40S", {"pcie_link_width": 4}),
}


@pytest.mark.parametrize("case", HARMLESS)
async def test_answers_that_only_look_like_faults(agent_on, autojump_clock, case):
    generation, values = HARMLESS[case]
    machine = machine_of(generation)
    machine.gpus[0] |= values

    async with agent_on(machine) as (agent, _):
        await check_usable(agent)
        links = agent.status()["gpus"][0]["nvlink"]
        assert not links or (links["active"], links["not_well"]) == (18, [])


@pytest.mark.parametrize("generation", GENERATIONS)
async def test_only_local_switches_make_jobs_depend_on_the_fabric_manager_unit(
    agent_on, autojump_clock, generation
):
    async with agent_on(machine_of(generation)) as (agent, _):
        assert agent.snapshot.gpu_inventory.has_nvswitches is (
            generation in ("A100", "H100", "H200")
        )


@pytest.mark.parametrize(("gibibytes", "fits"), [(24, True), (200, False)])
async def test_dgx_spark_offers_the_hosts_memory(agent_on, autojump_clock, gibibytes, fits):
    async with agent_on(machine_of("DGX Spark")) as (agent, _):
        memory = MemoryReading(total_bytes=120 << 30, available_bytes=110 << 30)
        agent.snapshot = replace(agent.snapshot, memory=memory)

        assert bool(agent.free_gpus(gpu_memory_bytes=gibibytes << 30)) is fits
        assert fits or "has 120 GiB" in str(agent.waits)


async def test_false_margin_stays_distrusted_until_a_positive_one(agent_on, autojump_clock):
    machine = machine_of("H100")
    machine.gpus[0] |= {"temperature_margin": 0, "temperature.0": 62}

    async with agent_on(machine) as (agent, library):

        async def level_at(celsius, margin):
            library.change({"temperature.0": celsius, "temperature_margin": margin}, gpu=0)
            await agent.run_for(30)
            return agent.node.thermal_monitor.decisions[0].state_name

        assert await level_at(75, 0) == "ok"
        assert await level_at(86, 0) == "hot"  # by its temperature
        await level_at(70, 17)
        assert await level_at(71, 0) == "critical"


async def test_gpu_that_is_at_its_limit_when_the_agent_starts_is_critical(agent_on, autojump_clock):
    machine = machine_of("H100")
    machine.gpus[0] |= {"temperature_margin": 0, "temperature.0": 87}

    async with agent_on(machine) as (agent, _):
        assert agent.node.thermal_monitor.decisions[0].state_name == "critical"


@pytest.mark.parametrize(
    ("values", "states"),
    [
        ({}, ["idle", "idle"]),
        ({"ecc.1.1": 1}, ["idle", "faulty"]),
        ({"remapped_rows_uncorrected": 1}, ["idle", "faulty"]),
        ({"unrepairable_memory": 0}, ["faulty", "idle"]),
    ],
)
async def test_unrepairable_flag_of_all_gpus_needs_an_error_to_close_one(
    agent_on, autojump_clock, values, states
):
    """All GPUs of a Vera Rubin tray set the flag."""
    machine = machine_of("GB200")
    for gpu in machine.gpus:
        gpu["unrepairable_memory"] = 1
    machine.gpus[1] |= values

    async with agent_on(machine) as (agent, _):
        assert list(agent.gpu_states().values()) == states
        assert len(agent.free_gpus()) == states.count("idle")
