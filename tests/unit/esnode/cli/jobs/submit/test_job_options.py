"""The directory, PATH and options that a submitted command gets."""

import contextlib
import os

import click
import pytest
from hypothesis import given
from hypothesis import strategies as st

from esnode.cli.jobs.submit.options import apply_options, command_document
from esnode.jobs.model.spec_parser import spec_of
from esnode.jobs.model.variable_names import with_encoded_names, with_real_names
from esnode.jobs.process.runnable import named_paths, why_not_runnable


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    (tmp_path / "bin").mkdir()
    for name in ("train.py", "run", "out.txt", "bin/python", "bin/mytool"):
        (tmp_path / name).touch(0o755)
    monkeypatch.chdir(tmp_path)
    for name in os.environ.keys() - {"PYTEST_CURRENT_TEST"}:
        monkeypatch.delenv(name)
    monkeypatch.setenv("PATH", "bin:/bin")


def spec(*command, is_job_file=False, **options):
    options = {"name": None, "gpus": None, "priority": None, "preemptible": False, **options}
    document = command_document(command, options)
    with pytest.MonkeyPatch.context() as patch:
        patch.delenv("PYTEST_CURRENT_TEST")
        apply_options(document, options, is_job_file=is_job_file)
    return spec_of(document)


@pytest.mark.parametrize(
    "command",
    [
        ("python", "-u", "train.py"),
        ("python", "-m", "train"),
        ("./run",),
        ("bash", "run"),
        ("torchrun", "--nproc-per-node", "2", "train.py"),
        ("bash", "-lc", "date;python train.py>log"),
        ("mytool", "--data=out.txt"),
        ("python", "-c", "import train"),
        ("uvicorn", "train:app"),
        ("bash", "-c", "wc *.txt"),
        ("bash", "-c", "wc ${PWD}/out.txt"),
        ("bash", "-c", "cd bin && mytool"),
        ("docker", "run", "-v", "./bin:/opt", "image"),
    ],
)
def test_a_command_that_uses_a_local_file_runs_in_the_callers_directory_with_the_callers_path(
    tmp_path, command
):
    for job in spec(*command), spec(*command, is_job_file=True):
        assert job.workdir == str(tmp_path)
        assert job.environment == (("PATH", f"{tmp_path}/bin:/bin"),)


@pytest.mark.parametrize(
    "command",
    [
        ("sleep", "9"),
        ("make",),
        ("bash", "-c", "echo $PWD"),
        ("docker", "run", "-v", "bin:/opt", "image", "cat", "out.txt"),
        ("bash", "-c", "date > out.txt"),
        ("bash", "-c", "cd /opt && python train.py"),
        ("bash", "-c", "echo 'unbalanced"),
    ],
)
def test_other_commands_run_in_the_callers_directory_unless_a_private_one_is_meant(
    tmp_path, monkeypatch, command
):
    assert spec(*command).workdir == (None if command[0] == "docker" else str(tmp_path))
    for choice in "is_job_file", "private_workdir", "private_defaults":
        assert spec(*command, **{choice: True}).workdir is None

    monkeypatch.setattr(os, "access", lambda path, mode: mode != os.W_OK)
    assert spec(*command).workdir is None
    assert spec("python", "train.py").workdir == str(tmp_path)


def test_a_program_that_only_the_callers_path_has_is_found():
    assert why_not_runnable(spec("mytool"), ()) == ""


@pytest.mark.parametrize("missing", ["train.py", "bin/python"])
def test_a_node_needs_the_script_and_the_interpreter(tmp_path, missing):
    job = spec("python", "train.py")
    paths = named_paths(job)
    (tmp_path / missing).unlink()
    assert missing in why_not_runnable(job, paths)


def test_environment_values_stay_as_written(monkeypatch):
    monkeypatch.setenv("MINE", "010")
    job = spec("true", env=("A=x=3.10", "EMPTY=", "MINE"))
    assert job.environment[:3] == (("A", "x=3.10"), ("EMPTY", ""), ("MINE", "010"))


@pytest.mark.parametrize("option", [{"env": ("NOT_SET_ANYWHERE",)}, {"workdir": "missing"}])
def test_a_bad_option_is_named(option, capsys):
    with pytest.raises(SystemExit, match="2"):
        spec("true", **option)
    assert f"--{next(iter(option))}" in capsys.readouterr().err


def test_the_preemptible_flag_alone_is_enough():
    assert spec("sleep", "9", preemptible=True).may_run_again


@pytest.mark.parametrize(
    ("command", "workdir"),
    [
        ("python trian.py", None),
        ("python -u trian.py", None),
        ("./rnu", None),
        ("python train.py", "bin"),
    ],
)
def test_a_missing_relative_script_is_refused_unless_forced(capsys, command, workdir):
    with pytest.raises(SystemExit, match="2"):
        spec(*command.split(), workdir=workdir)
    assert "does not exist in" in capsys.readouterr().err
    assert spec(*command.split(), workdir=workdir, is_forced=True).command


@pytest.mark.parametrize(
    "command",
    [
        "python train.py --out new.py",
        "python -m http.server",
        "python -m nbconvert --output new.ipynb",
        "python /elsewhere/train.py",
        "docker run image python in_the_image.py",
        "ssh host python there.py",
        "sleep 9",
    ],
)
def test_a_command_that_may_work_is_submitted_without_a_note(capsys, command):
    assert spec(*command.split()).command
    assert capsys.readouterr().err == ""


def test_a_checkpoint_is_in_the_callers_directory_unless_the_job_has_a_private_one(tmp_path):
    (tmp_path / "ckpt").mkdir()

    job = spec("mytool", "--save", "ckpt", checkpoint="ckpt")
    of_a_file = spec("mytool", "--save", "ckpt", checkpoint="ckpt", is_job_file=True)

    assert (job.workdir, job.checkpoint_is_shared) == (str(tmp_path), True)
    assert (of_a_file.workdir, of_a_file.checkpoint_is_shared) == (None, False)


def test_all_variables_are_passed_but_those_of_the_login_and_secrets_are_named(monkeypatch, capsys):
    passed = {"HF_HOME": "/cache", "NCCL_DEBUG": "INFO", "TOKENIZERS_PARALLELISM": "false"}
    passed |= {"SEED": "11", "WINDOW_SIZE": "512", "WINDOW": "8", "PYTHONPATH": ":bin"}
    secrets = {
        "HF_TOKEN": "hf_abcdefghijklmnop",
        "UV_INDEX_URL": "https://ada:abc@index.example/simple",
    }
    others = {"CUDA_VISIBLE_DEVICES": "0", "SSH_AUTH_SOCK": "/s", "PAGER": "less"}
    others["GPU_DEVICE_ORDINAL"] = "5"  # Slurm sets it in an allocation, and AMD's runtime heeds it
    for name, value in (passed | secrets | others).items():
        monkeypatch.setenv(name, value)

    environment = dict(spec("true").environment)

    del environment["PATH"]
    assert environment == passed
    noted = capsys.readouterr().err
    assert "HF_TOKEN, UV_INDEX_URL" in noted
    assert "abc" not in noted


def test_a_relative_library_path_still_leads_to_the_callers_files(tmp_path, monkeypatch):
    monkeypatch.setenv("PYTHONPATH", "bin:")

    assert ("PYTHONPATH", f"{tmp_path}/bin") in spec("true", private_workdir=True).environment


def test_a_container_gets_the_callers_variables_only_on_request(monkeypatch):
    monkeypatch.setenv("SEED", "11")

    assert "SEED" not in dict(spec("docker", "run", "image").environment)
    assert ("SEED", "11") in spec("docker", "run", "image", env_all=True).environment


@pytest.mark.parametrize(
    ("body", "is_passed"),
    [
        ('eval "$(modulecmd bash "$@")"', True),
        ('local key=$1; curl -H "Authorization: Bearer $TOKEN" "$key"', True),
        ("export HF_TOKEN=abc; train", False),
        ("login --with ghp_abcdefghijklmnopqrstuvwxyz; train", False),
    ],
)
def test_an_exported_function_is_passed_unless_it_holds_a_secret(
    monkeypatch, capsys, body, is_passed
):
    name, value = "BASH_FUNC_module%%", f"() {{  {body}\n}}"
    monkeypatch.setenv(name, value)

    environment = dict(spec("true").environment)

    assert all(map(str.isidentifier, environment))  # which a spec requires
    assert with_real_names(environment).get(name) == (value if is_passed else None)
    assert (name in capsys.readouterr().err) is not is_passed
    assert with_real_names(dict(spec("true", env=(name,)).environment))[name] == value


@pytest.mark.parametrize("option", [{"workdir": "/closed"}, {"log_path": "/closed/job.log"}])
def test_a_directory_without_permission_is_not_called_missing(option, monkeypatch, capsys):
    real_stat = os.stat

    def stat(path, **options):  # root may enter any directory
        if str(path).startswith("/closed/"):
            raise PermissionError
        return real_stat(path, **options)

    monkeypatch.setattr(os, "stat", stat)

    with pytest.raises(SystemExit):
        spec("true", **option)

    assert "you may not enter '/closed'" in capsys.readouterr().err


def test_an_encoded_name_is_not_encoded_again():
    """A job file may be the spec that `job show --json` has printed."""
    encoded = with_encoded_names({"BASH_FUNC_module%%": ""})

    assert with_encoded_names(encoded) == encoded


@given(st.dictionaries(st.text().filter(lambda name: "_FOR_ESNODE" not in name), st.just("")))
def test_any_name_of_a_variable_survives_its_encoding(variables):
    assert with_real_names(with_encoded_names(variables)) == variables


def test_an_encoded_name_cannot_set_a_variable_of_the_agent():
    name = f"JOB_VARIABLE_{b'CUDA_VISIBLE_DEVICES'.hex().upper()}_FOR_ESNODE"

    assert with_real_names({name: "0"}) == {name: "0"}


def test_oversized_variables_are_named_and_do_not_prevent_the_submission(monkeypatch, capsys):
    sizes = {"HUGE": 40_000, "LARGEST": 31_000} | {f"PART_{n}": 30_000 for n in range(5)}
    for name, size in sizes.items():
        monkeypatch.setenv(name, "x" * size)

    assert sizes.keys() - dict(spec("true").environment).keys() == {"HUGE", "LARGEST"}
    assert "too large to pass to the job: HUGE, LARGEST." in capsys.readouterr().err


def test_a_long_path_of_repeated_entries_is_passed_without_a_note(monkeypatch, capsys):
    monkeypatch.setenv("PATH", ":".join(["/usr/bin", "/bin"] * 3000))

    assert dict(spec("true").environment)["PATH"] == "/usr/bin:/bin"
    assert "too large" not in capsys.readouterr().err


@pytest.mark.parametrize("name", ["PATH", "NAMED"])
def test_an_oversized_variable_that_the_job_needs_is_refused_by_name(monkeypatch, capsys, name):
    monkeypatch.setenv(name, "/bin:/" + "x" * 40_000)

    with pytest.raises(SystemExit, match="2"):
        spec("true", env=["NAMED"] if name == "NAMED" else [])

    (error,) = capsys.readouterr().err.splitlines()
    assert f"the variable {name} has 40,006 characters" in error


def test_a_submission_from_a_deleted_directory_is_refused(tmp_path, monkeypatch, capsys):
    (tmp_path / "gone").mkdir()
    monkeypatch.chdir(tmp_path / "gone")
    (tmp_path / "gone").rmdir()

    with pytest.raises(SystemExit, match="2"):
        spec("true")

    assert "the current directory was deleted" in capsys.readouterr().err


PASSWORD_NAMES = (
    "DB_PASS", "MYSQL_PWD", "SSH_PASSPHRASE", "SSHPASS", "MYPW", "CLIENT_SECRET", "REDISCLI_AUTH",
    "PGPASSWORD", "NPM_CONFIG_OTP",
)  # fmt: skip
CREDENTIAL_NAMES = (
    "GITHUB_PAT", "OPENAI_APIKEY", "SLACK_WEBHOOK_URL", "AZURE_STORAGE_CONNECTION_STRING",
    "NGC_APIKEY", "SENTRY_DSN", "WANDB_KEY2", "VLLM_LOGIN", "BW_SESSION", "OP_SESSION_team",
    "AUTHORIZATION", "HF_TOKEN",
)  # fmt: skip


@pytest.mark.parametrize(
    ("name", "value"),
    [
        *((name, "abc") for name in PASSWORD_NAMES),
        *((name, "0123456789abcdef") for name in CREDENTIAL_NAMES),
        ("WANDB_API_KEY", "x" * 5000),  # too long to be a path
        ("AUTHORIZATION", "Bearer abc"),
        ("DATABASE_URL", "postgres://db/x?user=a&password=abc"),
        ("ENCRYPTION_KEY", "correct_horse_battery"),
        ("MY_TEXT_KEY", "correct_horse_battery"),
        ("TEXT_KEY", "f3a9c1d07be24c58a6e1"),
        ("PAD_TOKEN", "<|pad|>f3a9c1d07be24c58"),
        ("DB_PASSWORD", "<|finetune_right_pad_id|>"),
        ("OPENAI_ACCOUNT", "sk-abcdefghijklmnopqrstuvwxyz"),
    ],
)
def test_a_secret_stays_behind(monkeypatch, capsys, name, value):
    monkeypatch.setenv(name, value)

    assert dict(spec("python", "train.py").environment).keys() == {"PATH"}
    assert f"secrets are not passed to the job: {name}." in capsys.readouterr().err


@pytest.mark.parametrize(
    "name", ["NCCL_IB_PKEY", "NCCL_P2P_BYPASS", "BASH_ENV", "GIT_AUTHOR_NAME", "SESSION"]
)
def test_an_ordinary_setting_is_passed_without_a_note(monkeypatch, capsys, name):
    monkeypatch.setenv(name, "1")

    assert (name, "1") in spec("true").environment
    assert capsys.readouterr().err == ""


def test_settings_whose_names_contain_a_word_for_a_credential_are_passed(
    monkeypatch, capsys, tmp_path
):
    settings = {
        "MAX_TOKEN_LEN": "512",
        "PRNG_KEY": "7",
        "TEXT_KEY": "fifteen_letters",
        "TOKEN_DROPOUT": "0.1",
        "NUM_KEY_VALUE_HEADS": "8",
        "LABEL_KEY": "instruction_response",
        "PAD_TOKEN": "<|finetune_right_pad_id|>",
        "HF_HUB_DISABLE_IMPLICIT_TOKEN": "1",
        "TIKTOKEN_CACHE_DIR": str(tmp_path),
    }
    for name, value in settings.items():
        monkeypatch.setenv(name, value)

    assert settings.items() <= set(spec("true").environment)
    assert capsys.readouterr().err == ""


def test_a_launcher_that_wants_more_gpus_than_the_job_has_is_refused(capsys):
    with pytest.raises(SystemExit, match="2"):
        spec("deepspeed", "--num_gpus=4", "train.py", gpus=2)
    assert "submit with --gpus 4" in capsys.readouterr().err


def test_a_script_that_chooses_its_gpus_gets_a_warning(tmp_path, capsys):
    (tmp_path / "run.sh").write_text("deepspeed --num_gpus 2 train.py")

    spec("bash", "run.sh", gpus=2)

    assert "choose GPUs by itself (`deepspeed --num_gpus`)" in capsys.readouterr().err


def test_a_script_that_gives_docker_its_indexes_gets_a_warning(tmp_path, capsys):
    (tmp_path / "run.sh").write_text('docker run --gpus "device=$CUDA_VISIBLE_DEVICES" image')

    spec("bash", "run.sh", gpus=2)

    assert "Give the container the GPUs in $ESNODE_JOB_GPU_UUIDS" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("program", "advice"),
    [("LR=3", "--env LR=VALUE"), ("python a.py | tee", "sh -c"), ("./plain", "chmod +x")],
)
def test_what_only_a_shell_can_run_is_refused_with_advice(tmp_path, capsys, program, advice):
    (tmp_path / "plain").touch(0o644)

    with pytest.raises(SystemExit, match="2"):
        spec(program)
    assert advice in capsys.readouterr().err


def test_a_secret_is_passed_if_it_is_asked_for(monkeypatch, capsys):
    monkeypatch.setenv("HF_TOKEN", "hf_abcdefghijklmnop")

    for job in spec("true", env=("HF_TOKEN",)), spec("docker", "run", "-e", "HF_TOKEN", "image"):
        assert ("HF_TOKEN", "hf_abcdefghijklmnop") in job.environment
    assert capsys.readouterr().err == ""


def test_a_container_that_asks_for_gpus_needs_a_job_with_gpus(capsys):
    with pytest.raises(SystemExit, match="2"):
        spec("docker", "run", "--gpus", "all", "image")
    assert "Add --gpus N" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("options", "mode", "setting", "is_refused"),
    [
        ((), 0o4755, "yes", True),
        (("--userns",), 0o4755, "yes", False),
        ((), 0o755, "yes", False),
        ((), 0o4755, "no", False),
    ],
)
def test_setuid_apptainer_needs_userns(
    tmp_path, monkeypatch, capsys, options, mode, setting, is_refused
):
    starter = tmp_path / "libexec/apptainer/bin/starter-suid"
    settings = tmp_path / "etc/apptainer/apptainer.conf"
    for path in (starter, settings, tmp_path / "bin/apptainer"):
        path.parent.mkdir(parents=True, exist_ok=True)
        path.touch(0o755)
    starter.chmod(mode)
    settings.write_text(f"allow setuid = {setting}\n")
    monkeypatch.setattr(os, "geteuid", lambda: 1000)

    with contextlib.suppress(SystemExit, click.exceptions.Exit):
        spec("apptainer", "exec", *options, "image.sif", "true")

    assert ("Add --userns after `apptainer exec`" in capsys.readouterr().err) is is_refused
