"""Commands and scripts of the kinds that tutorials and cluster guides show.

Each is a line for bash, in which `RUN` stands for nothing or for `esnode job submit ... --`. Tools
that need a GPU or a download are small stand-ins; see `FILES`.
"""

from typing import NamedTuple


class Case(NamedTuple):
    line: str
    note: str = ""
    """Text that the submission's warning must contain, to explain why the job behaves differently
    from the shell. Empty if the job must behave the same.
    """
    needs: str = ""
    """A real program that must be on PATH."""
    is_twice: bool = False
    """Whether two copies of the job run at once."""
    advice: str = ""
    """The start of a hint that `job submit` must print, although the job behaves as
    in the shell.
    """
    logged: str = ""
    """Text by which the job's log, and not its submission, explains a difference."""


_MEET = """
import os, pathlib, time
def meet():
    "Keep running until the other copy has got this far too."
    folder = pathlib.Path(os.environ["MEETING"])
    (folder / str(os.getpid())).touch()
    deadline = time.monotonic() + 30
    while len(list(folder.iterdir())) < int(os.environ["COPIES"]) and time.monotonic() < deadline:
        time.sleep(0.05)
"""
_LISTENS = """#!/usr/bin/env python3
import argparse, os, socket
from meeting import meet
parser = argparse.ArgumentParser()
parser.add_argument({options}, dest="port", type=int, default={default})
port = parser.parse_known_args()[0].port
try:
    server = socket.create_server(("127.0.0.1", port))
finally:
    meet()
print("listening")
"""
_DEFAULT_PORT = "os.environ['DEFAULT_PORT']"
"""Stands for a tool's well-known port, which a test must not occupy."""

FILES = {
    "lib/meeting.py": _MEET,
    # PyTorch 2.9's launcher. Later ones choose a free port by themselves.
    "bin/torchrun-2.9": _LISTENS.format(
        options="'--master_port'", default=f"os.environ.get('PET_MASTER_PORT') or {_DEFAULT_PORT}"
    ),
    "bin/deepspeed": _LISTENS.format(options="'--master_port'", default=_DEFAULT_PORT),
    "bin/vllm": _LISTENS.format(options="'--port'", default=_DEFAULT_PORT),
    "bin/yolo": "#!/bin/sh\nmkdir -p runs/detect && echo weights > runs/detect/best.pt\n",
    "project/settings.py": "import os\nDATA = os.environ.get('DATA_ROOT')\n",
    "project/train.py": "import sys\nprint('trained', *sys.argv[1:])\n",
    "project/uses_module.py": "import settings\nprint(settings.DATA)\n",
    "project/loader.py": "files = [open('/dev/null') for _ in range(900)]\nprint(len(files))\n",
    "project/ranks.py": (
        "import os, socket\nfrom meeting import meet\n"
        f"port = int(os.environ.setdefault('MASTER_PORT', {_DEFAULT_PORT}))\n"
        "server = socket.create_server(('127.0.0.1', port))\nmeet()\nprint('ranks met')\n"
    ),
    "project/ddp.py": (
        "import torch.distributed as dist\nfrom meeting import meet\n"
        "dist.init_process_group('gloo')\nmeet()\nprint('world', dist.get_world_size())\n"
    ),
    "project/confirm.py": "print(input('Overwrite? '))\n",
    "project/pool.py": (
        "import multiprocessing as m\nfrom multiprocessing import shared_memory as s\n"
        "block = s.SharedMemory(create=True, size=10**6)\nblock.unlink()\n"
        "with m.Pool(2) as pool: print(pool.map(abs, [-1, -2]))\n"
    ),
    "project/prompts.txt": "one\ntwo\n",
    "project/sweep.sh": "for lr in 1 2; do\n  python3 train.py $lr > $lr.log &\ndone\nwait\n",
    "project/forgets.sh": "nohup sh -c 'sleep 1; echo done > late.log' > /dev/null 2>&1 &\n",
    "project/zero.sh": "deepspeed train.py\n",
    "project/scratch.sh": 'd=$(mktemp -d)\necho "${d%/*}"\nrmdir "$d"\n',
    "project/env.sh": "export MODEL=small\n",
    "project/sourced.sh": 'set -eu\nsource ./env.sh\ncd "$(dirname "$0")"\necho "$MODEL $SEED"\n',
    "project/function.sh": "prepare\n",
    "project/dist_train.sh": (
        'PORT=${PORT:-29500}\nPYTHONPATH="$(dirname $0)":$PYTHONPATH \\\n'
        'torchrun-2.9 --nproc_per_node=$1 --master_port=$PORT train.py "${@:2}"\n'
    ),
    "project/random_port.sh": (
        'port=$(python3 -c \'from socket import *; s = create_server(("127.0.0.1", 0));'
        "print(s.getsockname()[1])')\n"
        "torchrun-2.9 --master_port=$port train.py\n"
    ),
    "project/detached.sh": (
        "nohup sh -c 'sleep 1; python3 train.py' > log.txt 2>&1&\necho started\n"
    ),
    "project/cleans_up.sh": (
        "trap 'kill $(jobs -p) 2> /dev/null' EXIT\nsleep 60 &\npython3 train.py\n"
    ),
    "project/logged.sh": (
        "set -o pipefail\nmkdir -p logs\npython3 train.py 2>&1 | tee logs/run.txt\n"
    ),
    "project/login.sh": (
        "#!/bin/bash -l\n#SBATCH --gres=gpu:1\ncd ${SLURM_SUBMIT_DIR:-.}\nls train.py\n"
    ),
    "project/stages.sh": (
        "work=$SCRATCH/$USER/run\nmkdir -p $work\ncp prompts.txt $work\ncd $work\n"
        'sort -r prompts.txt > "$OLDPWD/sorted.txt"\n'
    ),
    "project/outer.sh": "bash steps/inner.sh\n",
    "project/steps/inner.sh": 'echo "project ${PROJECT:-none}"\n',
    "project/serve_all.sh": "bash steps/serve.sh\n",
    "project/steps/serve.sh": "vllm serve org/model\n",
    "project/progress.py": (
        "import shutil, sys\nbar = '#' * (shutil.get_terminal_size().columns // 10)\n"
        "print(bar if sys.stdout.isatty() else 'done')\n"
    ),
    "project/Makefile": "all: a.out b.out\n%.out:\n\t@python3 train.py $* > $@\n",
    "project/threads.sh": "export OMP_NUM_THREADS=$(nproc)\necho $OMP_NUM_THREADS\n",
}

DEVELOPED_WITH = {
    "umask": Case("umask 007; RUN sh -c 'mkdir shared; date > /dev/null; echo 1 > shared/log'"),
    "open files": Case("ulimit -Sn 1000; RUN python3 loader.py"),
    "stack": Case("ulimit -Ss 16384; RUN sh -c 'ulimit -s'"),
    "results in the directory": Case("RUN yolo train model=yolo11n.pt"),
    "torchrun twice": Case("RUN torchrun-2.9 --nproc_per_node 1 train.py", is_twice=True),
    "own ranks twice": Case("RUN python3 ranks.py", is_twice=True),
    "deepspeed twice": Case("RUN deepspeed train.py", is_twice=True),
    "real torchrun twice": Case("RUN torchrun ddp.py", needs="torchrun", is_twice=True),
    "server on the job's port": Case(
        "RUN sh -c 'vllm serve m --port ${ESNODE_JOB_PORT:-0}'", is_twice=True
    ),
    "server twice": Case("RUN vllm serve org/model", "fixed port", is_twice=True),
    "deepspeed in a script": Case("RUN bash zero.sh", "--master_port", is_twice=True),
    "variable of a module": Case("DATA_ROOT=/data RUN python3 uses_module.py"),
    "variable of a script": Case("SEED=3 RUN bash sourced.sh"),
    "script by its absolute path": Case("SEED=3 RUN bash $PWD/sourced.sh"),
    "exported function": Case("prepare() { echo ready; }; export -f prepare; RUN bash function.sh"),
    "other home": Case("HOME=$PWD RUN sh -c 'echo ~'"),
    "redirected input": Case("RUN wc -l < prompts.txt", "no standard input"),
    "process substitution": Case("RUN cat <(echo a)", "only in your shell"),
    "prompt": Case("yes | RUN python3 confirm.py", "no standard input"),
    "workers": Case("RUN bash sweep.sh"),
    "forgotten background": Case("RUN bash forgets.sh; sleep 2", logged="still running"),
    "tmux": Case(
        "RUN tmux -S $MEETING/tmux new -d 'sleep 1; touch late'; sleep 2",
        logged="still running",
        needs="tmux",
    ),
    "temporary directory": Case("mkdir tmp; TMPDIR=$PWD/tmp RUN bash scratch.sh"),
    "shared memory": Case("RUN python3 pool.py"),
    "broken pipe": Case("RUN sh -c 'yes | head -n 1'"),
    "groups": Case("RUN sh -c 'id -un; id -gn'"),
    "locale and time zone": Case("TZ=Asia/Tokyo LC_ALL=C.UTF-8 RUN date -d @0"),
}

CHOSEN_AFTERWARDS = {
    "default port in a script": Case(
        "PORT=$DEFAULT_PORT RUN bash dist_train.sh 1", "fixed port", is_twice=True
    ),
    "random port": Case("RUN bash random_port.sh", is_twice=True),
    "nohup, then a message": Case("RUN bash detached.sh; sleep 2", logged="still running"),
    "helper that a trap ends": Case("RUN bash cleans_up.sh"),
    "tee": Case("RUN bash logged.sh"),
    "login shell with SBATCH lines": Case("RUN ./login.sh", advice="Slurm's variables are not set"),
    "staging in scratch": Case("SCRATCH=$PWD/scratch USER=$(id -un) RUN bash stages.sh"),
    "variable of an inner script": Case("PROJECT=p1 RUN bash outer.sh"),
    "server in an inner script": Case("RUN bash serve_all.sh", "fixed port", is_twice=True),
    "progress bar": Case("RUN python3 progress.py"),
    "parallel make": Case("RUN make -j2", needs="make"),
    "threads from nproc": Case("RUN bash threads.sh"),
    "xargs": Case("RUN sh -c 'xargs -P 2 -I {} touch {}.done < prompts.txt'"),
    "here document": Case("RUN python3 - <<< 'print(1)'", "no standard input"),
    "virtual environment": Case(
        "python3 -m venv --without-pip $MEETING/v; . $MEETING/v/bin/activate; "
        "RUN python -c 'import sys; print(sys.prefix)'"
    ),
}
