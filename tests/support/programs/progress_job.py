"""A job on a simulated H100 that exports its progress at the GPU's speed. Arguments: FILE PORT."""

import sys
import time
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

from esnode.drivers.simulated.driver import SimulatedGpus


class Metrics(BaseHTTPRequestHandler):
    progress, at = 0.0, time.perf_counter()

    def do_GET(self):
        now = time.perf_counter()
        Metrics.progress += 1000 * (now - Metrics.at) * (machine.performance_ratio(gpu.uuid) or 0)
        Metrics.at = now
        self.send_response(200)
        self.end_headers()
        self.wfile.write(f"esnode_progress_total {Metrics.progress}\n".encode())


if __name__ == "__main__":
    machine = SimulatedGpus(Path(sys.argv[1]), "h100x1")
    (gpu,) = machine.discover().gpus
    HTTPServer(("127.0.0.1", int(sys.argv[2])), Metrics).serve_forever()
