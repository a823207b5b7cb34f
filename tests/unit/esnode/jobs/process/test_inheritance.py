"""A job inherits the working directory and resource limits of its user's shell.

Tests what it gets on another node, which may lack that directory or have other limits.
"""

import os
import resource
import socket
import tempfile
from dataclasses import replace
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from esnode.jobs.model.caller import (
    CALLER_VARIABLES,
    LIMIT_OPTIONS,
    CallerProcess,
    caller_process,
)
from esnode.jobs.model.job import Owner
from esnode.jobs.model.outside_sessions import uses_outside_session
from esnode.jobs.model.script_arguments import code_with_arguments
from esnode.jobs.model.several_nodes import spans_several_nodes
from esnode.jobs.model.stored_scripts import pack
from esnode.jobs.process import ports
from esnode.jobs.process.adapters import JobAllocation
from esnode.jobs.process.inheritance import inherit
from esnode.jobs.process.launch import launch_document
from tests.support.builders.running_jobs import JOB_HERE, SPEC
from tests.support.harness.agent.agents import needs_root

ME = Owner(uid=os.geteuid(), gid=os.getegid())


def launched(folder, *, directory=None, limits=None, owner=ME, variables=None, **fields):
    caller = CallerProcess(0o027, limits or {}, directory and str(directory))
    environment = tuple((caller.variables() | (variables or {})).items())
    job = replace(JOB_HERE, owner=owner, spec=replace(SPEC, environment=environment, **fields))
    inherited, own = inherit(job, folder / "work"), ports.JobPorts().assign(job.id)
    allocation = JobAllocation(boot_id="b1")
    return launch_document(job, allocation, folder, "/", ("", ()), inherited=inherited, ports=own)


def test_a_node_with_the_users_directory_runs_the_job_there(tmp_path):
    document = launched(tmp_path / "job", directory=tmp_path, checkpoint="none")

    assert document["workdir"] == document["environment"]["PWD"] == str(tmp_path)
    assert (document["umask"], document["notes"]) == (0o027, [])
    assert document["environment"].keys().isdisjoint(CALLER_VARIABLES)


def test_a_node_without_the_users_directories_says_what_the_job_gets_instead(tmp_path):
    missing = tmp_path / "missing"
    variables = {"TMPDIR": str(missing)}

    document = launched(tmp_path, directory=missing, variables=variables, checkpoint="none")

    assert document["workdir"] == str(tmp_path / "work")
    assert "TMPDIR" not in document["environment"]
    assert [str(missing) in note for note in document["notes"]] == [True, True]


@needs_root
@pytest.mark.parametrize(("groups", "is_used"), [((), False), ((4321,), True)])
def test_a_root_agent_checks_the_directory_as_the_user(tmp_path, groups, is_used):
    with tempfile.TemporaryDirectory(dir="/tmp") as folder:
        os.chown(folder, 0, 4321)
        Path(folder).chmod(0o775)
        owner = Owner(uid=65534, gid=65534, groups=groups)

        document = launched(tmp_path, directory=folder, owner=owner, checkpoint="none")

    assert (document["workdir"] == folder) is is_used


def test_limits_are_raised_within_the_nodes_and_never_lowered(tmp_path, monkeypatch):
    node = {
        resource.RLIMIT_NOFILE: (1024, 4096),
        resource.RLIMIT_MEMLOCK: (-1, -1),
        resource.RLIMIT_STACK: (8192, -1),
        resource.RLIMIT_CORE: (-1, -1),
    }
    monkeypatch.setattr(resource, "getrlimit", node.get)

    document = launched(tmp_path, limits={"NOFILE": 9000, "MEMLOCK": 64, "STACK": -1, "CORE": 0})

    assert document["limits"] == {"NOFILE": 4096, "MEMLOCK": -1, "STACK": -1, "CORE": 0}
    assert ["ulimit -n" in note for note in document["notes"]] == [True]


def test_the_users_own_port_stays(tmp_path):
    document = launched(tmp_path, variables={"MASTER_PORT": "1234"}, command=("deepspeed", "a.py"))

    assert document["environment"]["MASTER_PORT"] == "1234"
    assert document["argv"] == ["deepspeed", "--master_port=1234", "a.py"]


@pytest.mark.parametrize(
    "command", ["deepspeed --master_port 5 a.py", "pip install deepspeed numpy", "accelerate env"]
)
def test_other_commands_get_no_port_option(command):
    assert ports.on_own_port(command.split(), "20000") == command.split()


def test_a_port_is_given_only_if_it_is_free_and_no_other_job_has_it(monkeypatch):
    with socket.create_server(("127.0.0.1", 0)) as busy:
        assert not ports.is_free(busy.getsockname()[1])
    monkeypatch.setattr(ports, "_PORTS", [1, 2, 3])
    monkeypatch.setattr(ports, "_TRIES", 1000)
    monkeypatch.setattr(ports, "is_free", lambda port: port != 2)
    given = ports.JobPorts()

    assert set(given.assign("first").values()) == {"1", "3"}
    assert given.assign("second") == {}
    given.release("first")
    assert given.assign("second")


@given(
    st.builds(
        CallerProcess,
        st.integers(0, 0o777),
        st.dictionaries(st.sampled_from(list(LIMIT_OPTIONS)), st.integers(-1, 10**17)),
        st.none() | st.text().map("/{}".format),
        st.dictionaries(st.text(max_size=50).map("/{}".format), st.just("0123abcd"), max_size=5),
        st.booleans(),
        scripts=st.just({}),
    ),
    st.binary().map(pack) | st.just(""),
)
def test_the_callers_process_survives_its_encoding(caller, packed):
    caller = caller._replace(scripts=dict.fromkeys(list(caller.files)[:2], packed))

    assert caller_process(caller.variables()) == caller


@given(st.dictionaries(st.sampled_from(CALLER_VARIABLES), st.text("0179-=,/NOFILE")))
def test_any_text_gives_valid_values(variables):
    caller = caller_process(variables)

    assert 0 <= caller.umask <= 0o777
    assert all(-1 <= limit < 2**63 for limit in caller.limits.values())


def test_files_that_do_not_fit_into_a_spec_are_left_out():
    files = dict.fromkeys(["/" + "a" * 5000, "/\udcff.py", "/b.py"], "0123abcd")

    assert list(caller_process(CallerProcess(0, {}, None, files).variables()).files) == ["/b.py"]


@pytest.mark.parametrize(
    ("code", "variables", "has_own_port"),
    [
        ("torchrun --nnodes 2 --node_rank 1 --master_addr host a.py", {}, False),
        ("torchrun --nnodes=1:4 a.py", {}, False),
        ("torchrun a.py", {"PET_NNODES": "2"}, False),
        ("accelerate launch --num_machines 2 a.py", {}, False),
        ("accelerate launch --config_file a.yaml --machine_rank 0 a.py", {}, False),
        ("deepspeed --no_ssh --num_nodes 2 --node_rank 0 a.py", {}, False),
        ("python a.py", {"RANK": "1", "WORLD_SIZE": "2"}, False),
        ("python a.py --trainer.num_nodes=2", {"NODE_RANK": "0"}, False),
        ("N=${N:-1}; torchrun --nnodes $N a.py", {"N": "2"}, False),
        ("torchrun --nnodes $1 a.py", {}, False),
        ("python a.py --nodes 2 --node_rank 0", {}, False),
        ("python a.py --node_rank 0", {}, False),
        ("export WORLD_SIZE=4; RANK=0 python a.py & RANK=1 python a.py", {}, False),
        ("WORLD_SIZE=2; if [ $H = a ]; then RANK=0; else RANK=1; fi; python a.py &", {}, False),
        ("export WORLD_SIZE=2; RANK=0 python a.py & ssh b RANK=1 python a.py", {}, False),
        ("export WORLD_SIZE=4; for r in 2 3; do RANK=$r python a.py & done", {}, False),
        ("python a.py --nodes 1 --node_rank 0", {}, True),
        ("NNODES=1 NODE_RANK=0 python a.py", {}, True),
        ("export WORLD_SIZE=2; RANK=0 python a.py & RANK=1 python a.py", {}, True),
        ("export WORLD_SIZE=2; for r in 0 1; do RANK=$r python a.py & done; wait", {}, True),
        ("export WORLD_SIZE=4; for r in $(seq 0 3); do RANK=$r python a.py & done", {}, True),
        ("N=${N:-1}; torchrun --nnodes $N a.py", {}, True),
        ("torchrun --nnodes $1 --master_port $MASTER_PORT a.py", {}, True),
        ("torchrun --nnodes 1 --node_rank 0 a.py", {}, True),
        ("torchrun --node_rank 0 a.py", {}, True),
        ("WORLD_SIZE=4 torchrun --nproc_per_node 4 a.py", {}, True),
        ("WORLD_SIZE=4 python spawns.py", {}, True),
        ("python a.py", {"RANK": "0", "WORLD_SIZE": "1"}, True),
        ("RANK=16; python lora.py", {}, True),
        ("torchrun graph.py --num_nodes 1000", {}, True),
    ],
)
def test_only_a_training_on_one_node_gets_its_own_port(tmp_path, code, variables, has_own_port):
    document = launched(tmp_path, variables=variables, command=tuple(code.split()))

    for name in ports.MASTER_VARIABLES:
        assert (name in document["environment"]) is has_own_port
    assert ports.PORT_VARIABLE in document["environment"]
    assert not [word for word in document["argv"] if "_port=" in word]


@given(st.lists(st.sampled_from(["--nnodes ", "N=", "$N", "${N:-", *"}1( \n"])).map("".join))
def test_a_count_of_two_nodes_holds_in_any_script(code):
    spans_several_nodes(code, {"N": code})

    assert spans_several_nodes(f"torchrun --nnodes 2 a.py\n{code}", {})


@pytest.mark.parametrize(
    "script", ["shift; torchrun --nnodes $1", "run() { torchrun --nnodes $1; }; run 2"]
)
def test_a_renumbered_argument_is_not_taken_for_one_node(script):
    assert spans_several_nodes(code_with_arguments(["./a.sh", "1", "2"], {"a.sh": script}), {})


@pytest.mark.parametrize(
    ("code", "is_outside"),
    [
        ("tmux send-keys -t desk done Enter", True),
        ("subprocess.run(['tmux', 'new-window', 'top'])", True),
        ("screen -S desk -X stuff done", True),
        ("tmux new -ds own top; tmux send -t desk:0 done", True),
        ("tmux has -t own || tmux new -ds own; tmux send -t own:0 top", False),
        ("N=own; tmux new -ds $N; tmux send -t own top", False),
        ("screen -dmS own; screen -S own -X stuff top", False),
        ("tmux", False),
        ("tmux has || tmux new -d top", False),
        ("tmux has -t own || tmux new -d \\\n -s own", False),
        ("screen -ls | grep own || screen -S own -dm top", False),
        ("tmux new -ds $N top; tmux send -t desk done", True),
        ("tmux attach -t desk", True),
        ("screen -r desk", True),
    ],
)
def test_only_a_session_that_the_script_does_not_start_is_outside(code, is_outside):
    assert uses_outside_session(code) is is_outside


@pytest.mark.parametrize(("cpu_count", "value"), [(8, "8"), (0, None)])
def test_job_is_told_its_cpus_and_nothing_else_changes(tmp_path, cpu_count, value):
    document = launched(tmp_path, cpu_count=cpu_count)

    assert document["environment"].get("ESNODE_JOB_CPUS") == value
    assert ("OMP_NUM_THREADS" in document["environment"], document["cpus"]) == (False, [])
