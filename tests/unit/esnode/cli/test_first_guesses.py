"""Commands that users of kubectl and Slurm try first either exist or name the right one."""

import sys

import pytest
from click.testing import CliRunner

from esnode.cli import cli
from esnode.cli.shared.context import EXIT_UNREACHABLE, EXIT_USAGE
from tests.support.harness.cluster.cluster_machines import new_machine

WORKS = None
GUESSES = {
    "nodes": WORKS,
    "jobs": WORKS,
    "gpus": WORKS,
    "top": "`esnode jobs --watch`",
    "logs big": WORKS,
    "report": WORKS,
    "job submit --time 1:30:00 -- true": WORKS,
    "job submit --mem 4G -- true": WORKS,
    "job submit --node n2 -- true": WORKS,
    "job submit -N 1 -- true": WORKS,
    "power status r02": WORKS,
    "power status -w": WORKS,
    "racks": WORKS,
    "racks r02 -o wide": WORKS,
    "nodes -o wide": WORKS,
    "nodes n2": WORKS,
    "nodes -w --no-headers --sort-by draw": WORKS,
    "gpus n2 -w": WORKS,
    "jobs -u ada": WORKS,
    "jobs --me -t pending": WORKS,
    "jobs --watch": WORKS,
    "jobs -o wide": WORKS,
    "cluster events -w": WORKS,
    "report --since yesterday": WORKS,
    "events --since yesterday": WORKS,
    "cluster events --since yesterday": WORKS,
    "aiops rca --since yesterday": WORKS,
    "power capacity --since yesterday": WORKS,
    "history node_power_watts --since yesterday --until today": WORKS,
    "job submit -G 1 -c 4 -J big --gpu-memory 40G -- true": WORKS,
    "job submit -d --cpus 2 -- true": WORKS,
    "job wait big": WORKS,
    "job exec -it big ls -l": WORKS,
    "job time +2h big": WORKS,
    "job cancel -t PD": WORKS,
    "job time big +2h": "`esnode job time +2h JOB`",
    "job extend big": "`esnode job time +2h JOB`",
    "job hold big": "`esnode job stop JOB`",
    "job history": "`esnode jobs --me --all`",
    "job status": "To list jobs, use `esnode jobs`",
    "job cancel --all": "`esnode job cancel --me`",
    "job submit -it --gpus 1": "needs a terminal",
    "job submit -it 2h": "needs a terminal",
    "job submit -o out.log -- true": "`--log FILE`",
    "job submit --log /absent/out.log -- true": "Create it first",
    "job submit --gpus all -- true": "`--gpus 2`",
    "job submit --afterok big -- true": "`--after JOB`",
    "job submit -p gpu -- true": "one queue",
    "jobs -A": "all nodes and users",
    "jobs -j 12": "`esnode job show JOB`",
    "shell": "`esnode job submit --gpus 1 --interactive`",
    "job attach big": "`esnode job logs JOB --follow`",
    "jupyter": "--interactive -- jupyter lab",
    "free": "`esnode gpus --free`",
    "usage": "`esnode report --by user`",
    "quota": "`esnode job limits`",
    "limits": "`esnode job limits`",
    "priority 2 big": "`esnode job priority N JOB`",
    "job submit --export=ALL -- true": "`--env-all`",
    "srun true": "`esnode job submit`",
    "scontrol show node n2": "`esnode nodes NODE`",
    "top nodes": "`esnode nodes --watch`",
    "node drain n2": "`esnode cluster drain NODE`",
    "job requeue big": "`esnode job stop JOB --requeue`",
    "power set r01 5kW": "`esnode power budget set`",
    "report -u ada": "`--by user`",
    "alerts": "`esnode cluster alerts`",
    "sacct": "`esnode report`",
    "job submit --gres=gpu:1 -- true": "`--gpus N`",
    "report --since lastweek": "7d, 2026-11-30",
    "get nodes": "`esnode nodes`",
    "node list": "`esnode nodes`",
    "queue": "`esnode jobs`",
    "ps": "`esnode jobs`",
    "describe node": "`esnode nodes NODE`",
    "cluster nodes": "`esnode nodes`",
    "cluster top": "`esnode gpus --watch`",
    "cluster health": "`esnode cluster status`",
    "cluster cordon n2": "`esnode cluster drain NODE`",
    "drain n2": "`esnode cluster drain NODE`",
    "status --cluster": "`esnode cluster status`",
    "status --node n2": "`esnode nodes NODE`",
    "job list -A": "`esnode jobs`",
    "job list --user ada": "`esnode jobs`",
    "job ls --cluster": "`esnode jobs`",
    "job list -o wide": "`esnode jobs`",
    "job describe big": "`esnode job show JOB`",
    "job cp big:out .": "cp or scp",
    "job pause big": "without a checkpoint loses its work",
    "job kill -s USR1 big": "kill -s SIGNAL PID",
    "job kill -USR1 big": "kill -s SIGNAL PID",
    "scancel --signal=USR1 big": "kill -s SIGNAL PID",
    "job kill -9 big": "`esnode job cancel JOB`",
    "job submit -w /tmp/x -- true": "--workdir",
    "job time big 2:00:00": "`esnode job time 2:00:00 JOB`",
    "job time -30m big": "give the whole run time",
    "job kill big": "`esnode job cancel JOB`",
    "job submit --gpus 0 true": "`esnode job submit -- true`",
    "job submit --time 30 -- true": "write 30m",
    "job submit --mem 4000 -- true": "write 4000MiB",
    "job submit --nodes 2 -- true": "Slurm or Kubernetes",
    "job submit -N2 -- true": "Slurm or Kubernetes",
    "job submit --array 1-9 -- true": "--each FILE",
    "job submit --dependency afterok:1 -- true": "--after JOB",
    "power budget": "`esnode power status`",
    "power budget get": "`esnode power status`",
    "power top": "`esnode power status --watch`",
    "apply -f profile.yaml --dry-run": "`esnode policy plan FILE`",
    "events --cluster": "`esnode cluster events`",
}


@pytest.mark.parametrize(("guess", "advice"), GUESSES.items())
def test_guess_works_or_names_the_right_command(guess, advice, tmp_path, monkeypatch):
    words = ["--state-dir", str(new_machine(tmp_path, monkeypatch).state), *guess.split()]
    monkeypatch.setattr(sys, "argv", ["esnode", *words])

    result = CliRunner().invoke(cli, words, env={"ESNODE_AGENT": None}, prog_name="esnode")

    if advice is WORKS:  # it gets as far as looking for the agent
        assert result.exit_code == EXIT_UNREACHABLE, result.output
    else:
        assert result.exit_code == EXIT_USAGE, result.output
        assert advice in " ".join(result.output.split())


@pytest.mark.parametrize("word", ["raise", "increase", "cap", "watts", "remove"])
def test_guess_under_job_suggests_no_power_command(word):
    assert "esnode power" not in CliRunner().invoke(cli, ["job", word], prog_name="esnode").output


def test_batch_script_gets_the_options_of_its_sbatch_lines(tmp_path, monkeypatch):
    lines = "--gres=gpu:a100:2", "-t 90 -c4 # enough", "--mem 4000", "--exclusive", "-o %j.out"
    (tmp_path / "train.sh").write_text("".join(f"#SBATCH {line}\n" for line in lines) + "true\n")
    monkeypatch.chdir(tmp_path)
    words = ["job", "submit", "--name", "big", "train.sh"]
    monkeypatch.setattr(sys, "argv", ["esnode", *words])

    output = " ".join(CliRunner().invoke(cli, words).output.split())

    options = "--gpus 2 --time 90m --cpus 4 --mem 4000MiB --log %j.out"
    options += f" --env SLURM_SUBMIT_DIR={tmp_path} --name big"
    assert f"`esnode job submit {options} -- bash train.sh`" in output
