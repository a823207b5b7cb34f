"""The tables of resource use in `esnode jobs --local`."""

from esnode.cli.jobs import views

USAGE = {
    "gpus": ["GPU-0"], "memory_bytes": 2**30, "power_watts": 1234.0, "energy_joules": 4500.0,
    "tokens": None, "tokens_per_joule": 0.5,
}  # fmt: skip
JOB = USAGE | {
    "id": "0" * 18 + "abcd1234", "name": "train", "state": "running", "cpu_seconds": 50.0,
    "started_at": "1970-01-01T00:00:00Z",
}  # fmt: skip


def test_usage_shows_jobs_and_other_workloads(monkeypatch):
    document = {"jobs": [JOB], "others": [USAGE | {"line": "slurm 812", "pids": [7, 8]}]}
    monkeypatch.setattr(views, "unix_seconds", lambda: 100.0)

    text = views.LocalJobsScreen().usage(document)

    assert text.splitlines() == [
        "JOB       NAME   STATE    GPUS  CPU   MEMORY    WATTS  ENERGY  TOKENS  TOK/J",
        "abcd1234  train  running     1  50%  1.0 GiB  1,234 W  4.5 kJ       -   0.50",
        "",
        "OTHER WORKLOADS  GPUS  PIDS   MEMORY    WATTS  ENERGY  TOKENS  TOK/J",
        "slurm 812           1     2  1.0 GiB  1,234 W  4.5 kJ       -   0.50",
    ]
