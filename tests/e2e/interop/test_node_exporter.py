"""esnode's host metrics agree with node_exporter's, scraped on one machine at one time."""

from collections.abc import Iterator, Mapping

import pytest

from esnode.base.clock import unix_seconds
from tests.support.harness.agent.agents import AgentProcess, ask, running_agent, samples, wait_until
from tests.support.harness.third_party.peer_processes import node_exporter

pytestmark = pytest.mark.peers


class PairedScrapes:
    """One scrape of the agent, between two scrapes of node_exporter."""

    def __init__(self, ours: str, theirs: str, theirs_later: str) -> None:
        self._ours = ours
        self._theirs = theirs
        self._theirs_later = theirs_later

    def ours(self, name: str) -> dict[str, float]:
        return samples(self._ours, name)

    def theirs(self, name: str) -> dict[str, float]:
        return samples(self._theirs, name)

    def assert_counts(self, ours: str, theirs: str) -> None:
        """Assert that the agent's counter lies between node_exporter's earlier and later values."""
        later = samples(self._theirs_later, theirs)[""]
        assert self.theirs(theirs)[""] <= self.ours(ours)[""] <= later, (ours, theirs)


@pytest.fixture(scope="module")
def both(tmp_path_factory: pytest.TempPathFactory) -> Iterator[PairedScrapes]:
    folder = tmp_path_factory.mktemp("both")
    with (
        node_exporter(folder) as (port, _),
        running_agent(folder, "--scrape-interval=200ms", "--enable-gpu=false") as agent,
    ):
        wait_until(lambda: agent.samples("esnode_filesystem_size_bytes"), seconds=30, why="a read")
        yield PairedScrapes(*_scrape(agent, port))


def _scrape(agent: AgentProcess, port: int) -> tuple[str, str, str]:
    theirs = ask(port, "/metrics", timeout_seconds=20).text
    scraped_at = unix_seconds()

    def are_ours_newer() -> bool:
        """Whether the agent's CPU, memory and network readings are newer than node_exporter's
        scrape. Waiting for one more tick would not prove that.
        """
        status = agent.status()
        ages = {one["collector"]: one["age_seconds"] for one in status["sources"]}
        elapsed = status["last_scrape_unix_ms"] / 1000 - scraped_at
        counted = (ages[name] for name in ("cpu", "memory", "network"))
        return all(age is not None and age < elapsed for age in counted)

    wait_until(are_ours_newer, seconds=30, why="readings that are newer than node_exporter's")
    ours = agent.get("/metrics").text
    return ours, theirs, ask(port, "/metrics", timeout_seconds=20).text


def label(labels: str, name: str) -> str:
    return labels.partition(f'{name}="')[2].partition('"')[0]


def by(series: Mapping[str, float], name: str) -> dict[str, float]:
    """Sum the series by one label."""
    summed: dict[str, float] = {}
    for labels, value in series.items():
        key = label(labels, name)
        summed[key] = summed.get(key, 0.0) + value
    return summed


@pytest.mark.parametrize(
    ("ours", "theirs"),
    [
        ("esnode_memory_total_bytes", "node_memory_MemTotal_bytes"),
        ("esnode_swap_total_bytes", "node_memory_SwapTotal_bytes"),
        ("esnode_boot_time_seconds", "node_boot_time_seconds"),
    ],
)
def test_static_values_equal_node_exporter(both: PairedScrapes, ours: str, theirs: str) -> None:
    assert both.ours(ours)[""] == both.theirs(theirs)[""]


@pytest.mark.parametrize(
    ("ours", "theirs", "tolerance_ratio"),
    [
        ("esnode_memory_available_bytes", "node_memory_MemAvailable_bytes", 0.05),
        ("esnode_memory_free_bytes", "node_memory_MemFree_bytes", 0.2),
        ("esnode_cpu_load1", "node_load1", 0.3),
    ],
)
def test_slowly_changing_values_are_close_to_node_exporter(
    both: PairedScrapes, ours: str, theirs: str, tolerance_ratio: float
) -> None:
    assert both.ours(ours)[""] == pytest.approx(
        both.theirs(theirs)[""], rel=tolerance_ratio, abs=0.1
    )


@pytest.mark.parametrize(
    ("ours", "theirs"),
    [
        ("esnode_cpu_context_switches_total", "node_context_switches_total"),
        ("esnode_cpu_interrupts_total", "node_intr_total"),
        ("esnode_cpu_forks_total", "node_forks_total"),
        ("esnode_memory_page_faults_total", "node_vmstat_pgfault"),
        ("esnode_memory_major_page_faults_total", "node_vmstat_pgmajfault"),
        ("esnode_tcp_sent_segments_total", "node_netstat_Tcp_OutSegs"),
    ],
)
def test_counters_agree_with_node_exporter(both: PairedScrapes, ours: str, theirs: str) -> None:
    both.assert_counts(ours, theirs)


def test_cpu_seconds_agree_by_mode(both: PairedScrapes) -> None:
    ours = by(both.ours("esnode_cpu_seconds_total"), "mode")
    theirs = by(both.theirs("node_cpu_seconds_total"), "mode")

    assert set(theirs) <= set(ours)
    for mode, seconds in theirs.items():
        assert ours[mode] == pytest.approx(seconds, rel=0.01, abs=10), mode
    assert both.ours("esnode_cpus")[""] == len(by(both.theirs("node_cpu_seconds_total"), "cpu"))


def test_filesystems_have_the_same_sizes(both: PairedScrapes) -> None:
    ours = by(both.ours("esnode_filesystem_size_bytes"), "mountpoint")
    theirs = by(both.theirs("node_filesystem_size_bytes"), "mountpoint")

    shared = ours.keys() & theirs.keys()
    assert "/" in shared
    assert {point: ours[point] for point in shared} == {point: theirs[point] for point in shared}


def test_disks_and_interfaces_agree(both: PairedScrapes) -> None:
    for ours, theirs, name, slack in (
        ("esnode_network_rx_bytes_total", "node_network_receive_bytes_total", "iface", 2e6),
        ("esnode_network_tx_bytes_total", "node_network_transmit_bytes_total", "iface", 2e6),
        ("esnode_network_mtu_bytes", "node_network_mtu_bytes", "iface", 0),
        ("esnode_disk_read_bytes_total", "node_disk_read_bytes_total", "device", 4e6),
        ("esnode_disk_reads_completed_total", "node_disk_reads_completed_total", "device", 500),
        ("esnode_disk_written_bytes_total", "node_disk_written_bytes_total", "device", 4e7),
    ):
        mine = by(both.ours(ours), name)
        other = by(both.theirs(theirs), "device")
        if not other:
            continue  # the host's node_exporter has no such device
        leading = {key: value for key, value in other.items() if key in mine}
        assert leading, (ours, theirs)
        for key, value in leading.items():
            # lo carries the tests' own scrapes.
            assert mine[key] == pytest.approx(value, rel=0.03, abs=slack), (ours, key)


def test_pressure_agrees(both: PairedScrapes) -> None:
    stalled = both.theirs("node_pressure_cpu_waiting_seconds_total")
    if stalled:
        ours = both.ours("esnode_pressure_stalled_seconds_total")
        cpu = next(v for k, v in ours.items() if 'resource="cpu"' in k and 'kind="some"' in k)
        assert cpu == pytest.approx(stalled[""], rel=0.02, abs=2)
