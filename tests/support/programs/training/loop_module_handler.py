"""A plain loop that installs its saving SIGTERM handler at module level.

Every process that multiprocessing starts imports this script, and so gets that handler too, with
step 0. Each save adds a line to the file `saves`.
"""

import multiprocessing
import os
import signal
import subprocess
import sys
import time

import common
import torch

step = 0


def save(*_):
    time.sleep(0.5)  # a worker that is killed meanwhile makes PyTorch raise an error here
    with open("saves", "a") as file:
        file.write(f"rank {os.environ.get('LOCAL_RANK', 0)}, step {step}\n")
    sys.exit(143)


signal.signal(signal.SIGTERM, save)


def main():
    global step
    parser = common.argument_parser()
    parser.add_argument("--devices", type=int, default=0, help="ranks that Fabric is to start")
    parser.add_argument("--start-method", help="of multiprocessing, instead of Python's default")
    options = parser.parse_args()
    multiprocessing.set_start_method(options.start_method or None)
    if options.devices:
        from lightning.fabric import Fabric

        Fabric(accelerator="cpu", devices=options.devices, strategy="ddp").launch()
        # As the compile workers of `torch.compile` do, this child inherits LOCAL_RANK=0.
        subprocess.Popen(["sleep", "280"], stdout=subprocess.DEVNULL)
    network = common.tiny_network()
    for batch in torch.utils.data.DataLoader(common.Tokens(), num_workers=options.workers):
        common.loss_of(network, batch).backward()
        step += 1
        if step == 3:
            if options.devices:
                torch.distributed.barrier()
            common.report("training")
            time.sleep(280)


if __name__ == "__main__":
    main()
