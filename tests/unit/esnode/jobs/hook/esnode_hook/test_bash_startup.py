"""The startup file changes nothing for a script that is never stopped."""

import signal
import subprocess

import pytest

from esnode.jobs.hook.esnode_hook import bash_startup


def with_startup_file(folder, own_variables):
    folder.mkdir(exist_ok=True)
    bash_startup.write_startup_file(folder, signal.SIGTERM, own_variables)
    return own_variables | bash_startup.startup_variables(folder, own_variables)


def bash_output(code, variables):
    command = ["/bin/bash", "-euc", code]
    done = subprocess.run(command, env=variables, capture_output=True, text=True, check=True)
    return done.stdout + done.stderr


def test_users_startup_file_loads_in_a_chain_of_jobs_and_on_another_machine(tmp_path):
    (tmp_path / "modules").write_text("echo loaded")
    first = with_startup_file(tmp_path / "job1", {"BASH_ENV": f"{tmp_path}/modules"})
    second = with_startup_file(tmp_path / "job2", first)

    assert "job1" not in second["BASH_ENV"]
    assert bash_output("trap -p STKFLT | grep -c SIGSTKFLT", second) == "loaded\n1\n"
    (tmp_path / "job2" / bash_startup.STARTUP_FILE).unlink()
    assert bash_output("trap -p STKFLT", second) == "loaded\n"


@pytest.mark.parametrize("own", ["$HOME/modules", "~/modules", "/a b/modules", "modules"])
def test_startup_file_that_is_no_plain_path_stays_as_the_user_has_set_it(tmp_path, own):
    assert with_startup_file(tmp_path, {"BASH_ENV": own}) == {"BASH_ENV": own}


def test_bash_still_replaces_itself_with_its_only_command(tmp_path):
    variables = with_startup_file(tmp_path, {})

    assert bash_output("/bin/cat /proc/$$/comm # bootstrap it", variables) == "cat\n"


@pytest.mark.parametrize("options", ["-eu", "-x"])
def test_script_sees_the_same_last_argument_and_prints_the_same_trace(tmp_path, options):
    (tmp_path / "run.sh").write_text('echo "$_ $? $#"')

    def output(variables):
        command = ["/bin/bash", options, tmp_path / "run.sh"]
        variables = variables | {"_": "./run.sh"}
        done = subprocess.run(command, env=variables, capture_output=True, check=True)
        return done.stdout, done.stderr

    assert output(with_startup_file(tmp_path, {})) == output({})
