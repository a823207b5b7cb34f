"""Runs the tutorial, and the migration example on its rack."""

import re
import shlex
from contextlib import ExitStack

import pytest

from tests.support.harness.agent.agents import REPOSITORY, run_esnode, running_agent, wait_until
from tests.support.harness.views.manual import bash_blocks, run_script

pytestmark = pytest.mark.process

# A busy host can delay any node's answer, so a command that is safe to repeat is repeated until it
# gives its documented result. Every other command must succeed at once.
PRELUDE = r"""
trap 'echo "failed: $BASH_COMMAND"; exit 1' ERR
expect() {    # EXIT_CODES PATTERN COMMAND
    local deadline=$((SECONDS + 240)) output code
    while true; do
        code=0
        output=$(eval "$3" 2>&1) || code=$?
        [[ $1 == *$code* ]] && grep -Pzq "$2" <<< "$output" && break
        ((SECONDS < deadline)) || { echo "$output"; echo "exit code $code, expected $2"; exit 1; }
        echo "repeating after: ${output##*$'\n'}"
        sleep 1
    done
    printf '[%s s] $ %s\n%s\n' "$SECONDS" "$3" "$output"
}
"""
PREDICTED = (
    r"(?s)PREDICTED for rack r01.*?slowdown\s+is\s+(3[5-9])%\s+today.*?\s0%\s+with\s+them\s+lifted"
)
REPORTED = r"Power limits slowed work by an estimated [0-4]%"
"""The job waits for watts in its first seconds."""
TUTORIAL = (
    ("power capacity", "0", "The gain over the best fixed limits is 8 points"),
    ("cluster status", "0", r"shadow mode: nothing is enforced; predicted node caps are 1,6\d\d"),
    ("report", "0", PREDICTED),
    ("power gate", "0", ""),
    # Some checks time the host, and so can fail on a busy one.
    ("power calibrate", "01", r"(?s)holds +The agent can read and limit.*capped at \d+ W of 700 W"),
    # A stall can raise an alarm that lasts for minutes, and with it exit code 1.
    ("power status", "01", r"grade A: enforced and metered"),
    ("report", "0", REPORTED),
    ("why", "0", r"(?s)make train [2-5]\d% slower now.*temporary limit \w+ \(grid event\) until"),
    # A stalled agent leaves a gap in the limit's record for good.
    ("power limit report", "01", r"r01 .* 4\.40 kW"),
    ("cluster freeze", "0", ""),
    ("power status", "01", r"of 1\.6\d kW \(frozen at its equal part"),
    ("cluster unfreeze", "0", ""),
    ("cluster events", "0", ""),
)
"""Each repeatable command of the tutorial in order, with its exit codes and a pattern from the
output that the page shows.
"""
MIGRATION = (
    ("job migrate counter --dry-run", "0", r"\nn\d +[\d.-]+ +eligible"),
    ("job logs", "0", r"\d"),
)


def with_retries(blocks, results):
    """Wrap each command that `results` describes in a retry. None of them may run unwrapped."""
    commands, pending = tuple(f"esnode {command}" for command, _, _ in results), list(results)
    for line in "".join(blocks).splitlines():
        if line.startswith(commands):
            command, codes, pattern = pending.pop(0)
            assert line.startswith(f"esnode {command}")
            yield shlex.join(["expect", codes, pattern, line])
        else:
            yield line
    assert not pending


def test_first_section_protects_four_nodes_with_default_settings_and_no_restart(tmp_path):
    page = (REPOSITORY / "docs/tutorial.md").read_text(encoding="utf-8")
    commands = re.findall(r"(?m)^    (gpu-0\d)# esnode (.*)", page)
    assert len(commands) == 7
    flags = ("--hardware=simulated:h100x2", "--cluster-bind=127.0.0.1:0")
    with ExitStack() as stack:
        agents = {
            name: stack.enter_context(running_agent(tmp_path, *flags, name=name))
            for name in sorted({name for name, _ in commands})
        }

        def run(name, *words):
            state_dir = f"--state-dir={agents[name].state_dir}"
            done = run_esnode(tmp_path, state_dir, *words, timeout_seconds=180)
            print(name, done.stdout, done.stderr)  # for the failure report
            return done

        def has_seen_all_gpus():
            nodes = agents["gpu-01"].get("/v1/cluster").json()["nodes"]
            return [node["gpus"]["total"] for node in nodes] == [2] * 4

        token = ""
        *steps, (_, status) = commands
        for name, command in steps:
            words = command.replace("TOKEN", token).split()
            if words[1:2] in (["init"], ["join"]):
                words += ["--name", name]  # on one machine, the agents share a host name
            if words[0] == "power":
                wait_until(has_seen_all_gpus, seconds=60, why="the time that an operator takes")
                words += ["--yes", "--wait=120s"]
            done = run(name, *words)
            assert done.returncode == 0, command
            if words[0] == "power":
                preview, _, _ = done.stderr.partition("note: add switches")
                prose = re.sub(r"(?s)`.*?`", "", preview).lower()
                assert "fans and cpus are a default" in prose
                assert re.findall("slot|share|reserve|margin|calibrat", prose) == []
            if "invite" in words:
                token = done.stdout.strip()

        wait_until(
            lambda: "peak 10.8 kW, enforced" in run("gpu-01", *status.split()).stdout,
            seconds=60,
            why="the status calls the budget enforced",
        )


@pytest.mark.slow
def test_tutorial_and_migration_example_give_the_documented_results(tmp_path, capfd):
    page = (REPOSITORY / "docs/tutorial.md").read_text(encoding="utf-8")
    assert [pattern for _, _, pattern in TUTORIAL if not re.search(pattern, page)] == []
    *steps, clean_up = bash_blocks("tutorial.md")
    migration = with_retries(bash_blocks("jobs/migration.md"), MIGRATION)
    script = "\n".join((PRELUDE, *with_retries(steps, TUTORIAL), *migration, clean_up))

    code = run_script(script, tmp_path, timeout_seconds=900)

    output = "".join(capfd.readouterr())
    print(output)  # for the failure report
    assert code == 0
    assert re.search(PREDICTED, output)
    assert re.search(REPORTED, output)
    assert "static equal caps" not in output
    assert "The site's own GPU limits stay in force on n1, n2 and n3" in output
    assert "is 5,000 W with a peak of 11,085 W" in output
    assert "the budget of phase:r01.l1 is 2,956 W with a peak of 3,695 W" in output
    assert "Stored power_settle" in output
    assert "4,400 W for rack r01" in output
    assert re.search(r"\(counter\) migrated to n\d", output)
    assert not list(tmp_path.glob("tmp.*"))
