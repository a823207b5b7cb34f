"""The console's idle CPU against nvitop, and its key response by cluster size.

Run `python -m tests.benchmarks.console`, with tmux and nvitop on PATH.
"""

import asyncio
import shutil
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

import psutil
from textual.events import Key

from tests.benchmarks.measuring import cpu_seconds, machine_line, median
from tests.support.fakes.nvml_library.library import NvmlLibrary
from tests.support.harness.agent.agents import esnode_command, running_agent
from tests.support.harness.views.consoles import CannedBackend, cluster_of, in_terminal, piloted

IDLE_SECONDS = 30
KEYS = {
    "move": ["down", "up"],
    "sort": ["s", "r"],
    "filter": ["slash", "n", "0", "escape"],
    "switch screens": ["p", "c"],
}


def idle(folder):
    """Run both programs at once, with their default refresh, over the same eight GPUs."""
    library = NvmlLibrary(folder, gpu_count=8)
    with ExitStack() as stack:
        agent = stack.enter_context(running_agent(folder, **library.environment))
        console = esnode_command("console", f"--state-dir={agent.state_dir}")
        commands = {
            "nvitop": ["nvitop", "--monitor"],
            "console, Overview": console,
            "console, GPU & Power": [*console, "--screen=gpu"],
        }
        pids = {}
        for name, command in commands.items():
            terminal = stack.enter_context(in_terminal(folder, command, **library.environment))
            terminal.sees("H100")
            pids[name] = psutil.Process(int(terminal.value("pane_pid"))).children()[0].pid
        time.sleep(3)
        before = {name: cpu_seconds(pid) for name, pid in pids.items()}
        time.sleep(IDLE_SECONDS)
        used = {name: cpu_seconds(pid) - before[name] for name, pid in pids.items()}
    for name, seconds in used.items():
        ratio = seconds / used["nvitop"]
        print(f"idle CPU, {name}: {seconds / IDLE_SECONDS:.2%} of a core, {ratio:.2f} x nvitop")


async def key_response(nodes, size):
    """Return the median CPU time from a key event to the composed frame, by kind of key."""
    backend = CannedBackend({"/status": {"gpus": []}, "/v1/cluster": cluster_of(nodes)})
    found = {}
    async with piloted(backend, size, screen="cluster", interval_seconds=300) as console:
        for name, keys in KEYS.items():
            rounds = []
            for _ in range(11):
                # New readings, so that no round profits from the rows that the last one drew.
                cluster = backend.documents["/v1/cluster"] = cluster_of(nodes)
                for row in (*cluster["nodes"], *cluster["racks"]):
                    row["power"]["draw_watts"]["value"] += 100 * len(rounds)
                await console.press("f5")
                await asyncio.sleep(0.05)
                started = time.process_time()
                for key in keys:
                    painted = asyncio.Event()
                    console.app.post_message(Key(key, key if len(key) == 1 else None))
                    await asyncio.sleep(0.02)
                    console.app.call_after_refresh(painted.set)
                    await painted.wait()
                rounds.append((time.process_time() - started) / len(keys))
            found[name] = 1000 * median(rounds)
    return found


def main():
    print(machine_line())
    for size in ((80, 24), (160, 50)):
        small, large = (asyncio.run(key_response(nodes, size)) for nodes in (10, 1000))
        for name in KEYS:
            print(
                f"{size[0]}x{size[1]}, {name}: {small[name]:.1f} ms with 10 nodes, "
                f"{large[name]:.1f} ms with 1,000, {large[name] / small[name]:.2f} x"
            )
    if not (shutil.which("nvitop") and shutil.which("tmux")):
        print("idle CPU: skipped, because nvitop or tmux is not on PATH")
        return
    with tempfile.TemporaryDirectory() as folder:
        idle(Path(folder))


if __name__ == "__main__":
    main()
