"""Command lines in the forms that training and serving tools document work as in a shell.

`python`, `make` and the shell are real. Each tool is a script in the user's own environment, which
prints what it can see of its arguments and variables.
"""

import os
import shlex
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from tests.support.harness.agent.agents import REPOSITORY, esnode_command, running_agent
from tests.support.harness.jobs.job_agents import end_all
from tests.support.harness.jobs.job_processes import NOBODY

pytestmark = pytest.mark.process

COMMANDS = (
    "python train.py --config conf/run.yaml",
    "python3 -m sglang.launch_server --model-path org/model",
    "python -m pkg.train data=conf/run.yaml",
    "python -c 'import helper; print(helper.NAME)'",
    "torchrun --standalone --nproc-per-node 2 train.py",
    "accelerate launch --config_file conf/run.yaml train.py",
    "deepspeed train.py --deepspeed=conf/run.yaml",
    "uv run train",
    "make train",
    "./run.sh",
    "bash scripts/finetune.sh",
    "sh -c 'cd scripts && ./finetune.sh $RUN_NAME'",
    "axolotl train conf/run.yaml",
    "llamafactory-cli train conf/run.yaml",
    "tune run lora_finetune_single_device --config conf/run.yaml",
    "yolo train data=conf/run.yaml model=model.gguf",
    "llama-server -m model.gguf --port 0",
    "vllm serve org/model",
    "lm_eval --model hf --model_args pretrained=./model.gguf,dtype=float16",
    "uvicorn helper:app",
)
TOOLS = (
    "torchrun", "accelerate", "deepspeed", "uv", "axolotl", "llamafactory-cli", "tune", "yolo",
    "llama-server", "vllm", "lm_eval", "uvicorn",
)  # fmt: skip
REPORT = """
import os, re, sys
names = re.split("[ =,:]", " ".join(sys.argv[1:]))
names += ["pyproject.toml"] * sys.argv[0].endswith("/uv") + [f"{name}.py" for name in names]
print("files", [name for name in names if os.path.exists(name)])
print([os.environ.get(name) for name in ("HF_HOME", "NCCL_DEBUG", "LD_LIBRARY_PATH")])
print(os.getuid(), os.environ.get("FROM_ENVIRONMENT"))
"""


def make_project(home):
    files = {
        **{f"env/bin/{tool}": f"#!/usr/bin/env python\n{REPORT}" for tool in TOOLS},
        **{
            f"env/bin/{name}": f'#!/bin/sh\nFROM_ENVIRONMENT=1 exec {sys.executable} -S "$@"\n'
            for name in ("python", "python3")
        },
        "env/lib/sglang/launch_server.py": REPORT,
        "project/train.py": REPORT,
        "project/pkg/train.py": REPORT,
        "project/helper.py": "NAME = 'helper'",
        "project/conf/run.yaml": "",
        "project/model.gguf": "",
        "project/pyproject.toml": "",
        "project/Makefile": "train:\n\tpython train.py model.gguf\n",
        "project/run.sh": "#!/bin/sh\npython train.py\n",
        "project/scripts/finetune.sh": '#!/bin/sh\necho "$@"; ls -1\n',
    }
    for name, text in files.items():
        (home / name).parent.mkdir(parents=True, exist_ok=True)
        (home / name).write_text(text)
    subprocess.run(["chmod", "-R", "a+rx", home], check=True)


def as_ordinary_user():
    """Return a prefix that runs a command as `nobody`, still able to read Python and the source."""
    if os.geteuid() != 0:
        return ()
    ids = (f"--reuid={NOBODY}", f"--regid={NOBODY}", "--clear-groups")
    return "setpriv", *ids, "--inh-caps=+dac_read_search", "--ambient-caps=+dac_read_search"


@pytest.fixture(scope="module")
def run():
    """Yield a function that runs a command in the user's project, with the user's environment."""
    if not shutil.which("make"):
        pytest.skip("make is not installed")
    with tempfile.TemporaryDirectory() as folder:
        home = Path(folder)
        make_project(home)
        home.chmod(0o777)
        with running_agent(home, "--hardware=simulated:h100x2", within=as_ordinary_user()) as agent:
            variables = {
                "PATH": f"{home}/env/bin:/usr/bin:/bin",
                "PYTHONPATH": f"{home}/env/lib:{REPOSITORY}",
                "HF_HOME": f"{home}/cache",
                "NCCL_DEBUG": "INFO",
                "LD_LIBRARY_PATH": f"{home}/env/lib",
                "RUN_NAME": "first",
                "ESNODE_STATE_DIR": str(agent.state_dir),
            }

            def run(*command):
                words = [*as_ordinary_user(), *command]
                return subprocess.check_output(
                    words, cwd=home / "project", env=variables, text=True
                )

            yield run
            end_all(agent.state_dir)


@pytest.mark.parametrize("command", COMMANDS)
def test_command_prints_the_same_in_a_shell_and_as_a_job(run, command):
    name = f"job{COMMANDS.index(command)}"

    run(*esnode_command("job", "submit", f"--name={name}", "--wait", "--", *shlex.split(command)))

    assert run(*esnode_command("job", "logs", name)) == run("sh", "-c", command) != ""
