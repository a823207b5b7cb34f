"""A real Prometheus on a port that the kernel picks."""

import subprocess
from contextlib import contextmanager

import psutil

from tests.support.harness.agents import ask, wait_until
from tests.support.harness.peer_processes import Prometheus, find_program


@contextmanager
def prometheus_in(folder):
    """Run Prometheus on the folder's `prometheus.yml` and `tsdb`."""
    flags = ("--config.file=prometheus.yml", "--storage.tsdb.path=tsdb", "--log.level=warn")
    command = [find_program("prometheus"), "--web.listen-address=127.0.0.1:0", *flags]
    with subprocess.Popen(command, cwd=folder) as process:

        def ports():
            sockets = psutil.net_connections("tcp")
            return [s.laddr.port for s in sockets if (s.pid, s.status) == (process.pid, "LISTEN")]

        try:
            wait_until(ports, seconds=30, why="Prometheus listens")
            (port,) = ports()
            wait_until(lambda: ask(port, "/-/ready").status == 200, seconds=30, why="Prometheus")
            yield Prometheus(port)
        finally:
            process.kill()
