"""Tests an installed esnode on the system that runs it. Needs only the standard library.

Usage: python smoke.py COMMAND...   e.g. python smoke.py esnode/bin/esnode

Prints the agent's metrics, for promtool. EXPECTED_METRICS names further metrics to wait for.
"""

import json
import os
import subprocess
import sys
import tempfile
import time
import urllib.request
from pathlib import Path

COMMAND = sys.argv[1:]
WAIT_SECONDS = 180
METRICS = (
    "esnode_cpu_seconds_total", "esnode_memory_total_bytes", "esnode_filesystem_size_bytes",
    "esnode_network_rx_bytes_total", "esnode_agent_resident_memory_bytes",
    *os.environ.get("EXPECTED_METRICS", "").split(),
)  # fmt: skip
OPENER = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def esnode(*words, codes=(0,)):
    done = subprocess.run(
        [*COMMAND, *map(str, words)], input="", capture_output=True, encoding="utf-8",
        timeout=WAIT_SECONDS, check=False,
    )  # fmt: skip
    output = done.stdout + done.stderr
    assert done.returncode in codes, f"{words}: exit code {done.returncode}\n{output}"
    assert "Traceback" not in output, output
    return output


def wait_for(read):
    for _ in range(WAIT_SECONDS * 4):
        try:
            if value := read():
                return value
        except OSError, ValueError:
            pass
        time.sleep(0.25)
    raise TimeoutError(f"no result from {read.__name__}")


def check_keys(folder):
    keys = ("--operator-dir", folder / "keys", "--state-dir", folder)
    esnode("cluster", "init", "lab", "--keys-only", *keys)
    invite = esnode("cluster", "invite", "--rack", "r01", "--founding", *keys)
    assert "esnode-invite-1." in invite, invite


def check_telemetry(folder):
    def address():
        return json.loads((folder / "agent.json").read_text())["addresses"][0]

    def get(path):
        with OPENER.open(url + path, timeout=WAIT_SECONDS) as response:
            return response.read().decode()

    def complete_metrics():
        text = get("/metrics")
        return all(f"\n{name}" in text for name in METRICS) and text

    url = wait_for(address)
    metrics = wait_for(complete_metrics)
    wait_for(lambda: get("/healthz"))
    assert json.loads(get("/status"))["schema"].startswith("esnode.status/")
    with OPENER.open(f"{url}/events", timeout=WAIT_SECONDS) as events:
        assert b"esnode.status/" in next(line for line in events if line.startswith(b"data: "))
    assert "Memory" in esnode("status", "--state-dir", folder, codes=(0, 1))
    assert "Memory" in esnode("console", "--once", "--state-dir", folder)
    power = esnode("power", "status", "--state-dir", folder, codes=(0, 1))
    assert ("needs Linux" in power) == ("--socket ssh://NODE" in power), power
    return metrics


def main():
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as name:
        folder = Path(name)
        options = ["--state-dir", name, "--listen-address=127.0.0.1:0", "--log-level=error"]
        with subprocess.Popen([*COMMAND, "agent", *options], stdin=subprocess.PIPE) as agent:
            try:
                check_keys(folder)
                sys.stdout.buffer.write(check_telemetry(folder).encode())
            finally:
                agent.terminate()


if __name__ == "__main__":
    main()
