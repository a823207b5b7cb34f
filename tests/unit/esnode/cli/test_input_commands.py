"""Tests how commands accept names, tokens and files on the command line."""

from pathlib import Path

import click
import pytest
from click.testing import CliRunner

from esnode.cli import cli
from tests.support.harness.cluster.cluster_machines import Machine, new_machine, token_of


@pytest.fixture
def machine(tmp_path, monkeypatch):
    return new_machine(tmp_path, monkeypatch)


@pytest.mark.parametrize(
    "line",
    [
        "racks AB",
        "cluster status --node AB",
        "cluster drain AB",
        "cluster operator remove AB",
        "cluster issuer make --rack AB",
        "power status --rack AB",
        "power budget set AB 5kW",
        "power explain AB",
        "migrate x --to AB",
        "job stop AB",
    ],
)
def test_names_are_folded(line):
    command, words = cli, line.split()
    while isinstance(command, click.Group):
        command = command.get_command(click.Context(command), words.pop(0))
    assert {"ab", ("ab",)} & set(command.make_context("esnode", words).params.values())


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
@pytest.mark.parametrize("source", [(), ("--token-file", "token")])
def test_join_with_capitals_and_a_token_saved_on_windows(machine, tmp_path, encoding, source):
    assert machine.run("init", "LAB", "--name", "N1").exit_code == 0
    token = f"{token_of(machine, '--rack', 'R02', '--ttl', '1h30m')}\r\n".encode(encoding)
    Path("token").write_bytes(token)
    other = Machine(tmp_path / "other")

    result = other.run("join", "--name", "GPU-01", *source, typed=token)

    assert result.exit_code == 0, result.output
    assert (other.node().identity.name, other.node().identity.rack) == ("gpu-01", "r02")


@pytest.mark.parametrize(
    "line",
    [
        "job lint big",
        "job submit big",
        "--config big config show",
        "--config big config set log_level=info",
        "power genesis --dry-run --file big",
        "cluster join --token-file big",
        "cluster issuer install big",
    ],
)
def test_huge_file_is_refused_in_one_line(machine, line):
    with open("big", "wb") as file:
        file.truncate(2 << 30)

    result = CliRunner().invoke(cli, line.split())

    assert result.exit_code in (1, 2)
    (error,) = result.stderr.splitlines()
    assert "too long" in error
