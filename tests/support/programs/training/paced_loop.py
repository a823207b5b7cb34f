"""A PyTorch loop that knows nothing of esnode. Its steps take as long as its simulated GPU needs.

The file `speeds/GPU-UUID` in the working directory holds that GPU's speed. With `--counter`, the
loop exports a hand-written counter of samples.
"""

import argparse
import itertools
import os
import random
import threading
import time
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import torch

BATCH_SIZE = 32
WARM_UP_STEPS = 3


class Metrics(BaseHTTPRequestHandler):
    samples = 0

    def do_GET(self):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(f"esnode_progress_total {Metrics.samples}\n".encode())

    def log_message(self, *arguments):
        pass


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("--step-seconds", type=float, default=0.1)
    parser.add_argument("--noise", type=float, default=0.03)
    parser.add_argument("--evaluate-every", type=int, default=100)
    parser.add_argument("--evaluation-steps", type=int, default=15)
    parser.add_argument("--counter", type=int, metavar="PORT")
    options = parser.parse_args()
    if options.counter:
        server = HTTPServer(("127.0.0.1", options.counter), Metrics)
        threading.Thread(target=server.serve_forever, daemon=True).start()
    gpu = os.environ["CUDA_VISIBLE_DEVICES"]
    rng = random.Random(gpu)
    model = torch.nn.Linear(4, 1)
    optimizer = torch.optim.SGD(model.parameters(), lr=0.01)
    done_at = time.perf_counter()
    for step in itertools.count(1):
        work = rng.lognormvariate(0, options.noise)
        if step <= WARM_UP_STEPS:
            work *= 5
        if step % options.evaluate_every == 0:
            work += options.evaluation_steps
        optimizer.zero_grad()
        model(torch.ones(BATCH_SIZE, 4)).square().mean().backward()
        done_at += work * options.step_seconds / float(Path("speeds", gpu).read_text())
        done_at = max(done_at, time.perf_counter())
        time.sleep(max(0.0, done_at - time.perf_counter()))
        optimizer.step()
        Metrics.samples += BATCH_SIZE


if __name__ == "__main__":
    main()
