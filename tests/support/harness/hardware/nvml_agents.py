"""Real agents on the stand-in NVML library, and their GPU status."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.support.fakes.nvml_library.library import NvmlLibrary
from tests.support.harness.agent.agents import AgentProcess, running_agent, wait_until

QUICK = ("--scrape-interval=200ms", "--collect-deadline=400ms")


@contextmanager
def agent_over(
    library: NvmlLibrary, folder: Path, *flags: str, within: tuple[str, ...] = (), **more: str
) -> Iterator[AgentProcess]:
    """Run an agent on this library, which reads its GPUs several times a second."""
    environment = library.environment | more
    with running_agent(folder, *QUICK, *flags, within=within, **environment) as agent:
        yield agent


def gpus(agent: AgentProcess) -> dict[str, dict[str, object]]:
    """The GPUs of the status document by their index."""
    listed = agent.status()["gpus"]
    assert isinstance(listed, list)
    return {str(gpu["gpu"]): gpu for gpu in listed}


def ups(agent: AgentProcess) -> dict[str, bool]:
    """Return whether each GPU is up, by index."""
    return {index: bool(gpu["up"]) for index, gpu in gpus(agent).items()}


def wait_for_ups(agent: AgentProcess, *expected: bool, seconds: float = 45.0) -> None:
    """Wait until the agent lists exactly these GPUs. Each argument says whether one is up."""
    wanted = {str(index): is_up for index, is_up in enumerate(expected)}
    wait_until(lambda: ups(agent) == wanted, seconds=seconds, why=f"GPUs {wanted}")


def source(agent: AgentProcess, name: str = "gpu") -> dict[str, object]:
    """Return the entry of a collector in the agent's `/status`.

    The entries for the single devices that the collector reads are skipped.
    """
    listed = agent.status()["sources"]
    assert isinstance(listed, list)
    return next(one for one in listed if one["collector"] == name and not one.get("target"))
