"""The README's `esnode` commands, from the built packages."""

import re
import shlex

import pytest

from esnode.base.clock import unix_seconds
from tests.support.builders.package_config import CONFIG
from tests.support.harness.agent.agents import REPOSITORY, clean_environment
from tests.support.harness.machines.systemd_hosts import run, systemd_hosts
from tests.support.harness.third_party.prometheus_server import backfill, prometheus_in
from tests.support.harness.views.manual import tutorial_site_file

pytestmark = [pytest.mark.slow, pytest.mark.process]

README = (REPOSITORY / "README.md").read_text(encoding="utf-8")


def commands_after(heading):
    block = re.search(r"(?m)(^    .*\n)+", README[README.index(heading) :])[0]
    return [line.partition(" # ")[0].strip() for line in block.splitlines()]


def test_demo_runs(bundle, tmp_path):
    [line] = commands_after("**Run it**")
    words = line.partition("bin/esnode ")[2].split()
    environment = clean_environment(tmp_path)

    assert "migrated" in run(bundle / "bin/esnode", *words, env=environment, cwd=tmp_path)


def test_estimate_writes_its_page(bundle, tmp_path):
    [line] = commands_after("**Estimate your gain**")
    now = int(unix_seconds())
    gpus = [(node, gpu) for node in range(1, 5) for gpu in range(8)]
    series = [
        (
            "DCGM_FI_DEV_POWER_USAGE",
            {"Hostname": f"gpu-0{node}", "gpu": gpu, "modelName": "NVIDIA H100 80GB HBM3"},
            [(at, 690 if node > 1 else 120) for at in range(now - 6 * 3600, now - 3 * 3600, 60)],
        )
        for node, gpu in gpus
    ]
    backfill(tmp_path, series)
    with prometheus_in(tmp_path) as server:
        words = shlex.split(line.replace("prometheus:9090", f"127.0.0.1:{server.port}"))[1:]
        run(bundle / "bin/esnode", *words, env=clean_environment(tmp_path), cwd=tmp_path)

    assert "<svg" in (tmp_path / "gain.html").read_text()


def test_two_nodes_form_a_capped_cluster_and_run_a_job(packages, tmp_path):
    init, _copy_keys, invite, join, budget, status = commands_after("**Use it**")
    *job_setup, submit = commands_after("**Run jobs**")
    with systemd_hosts(tmp_path, 2) as hosts:
        for name, host in hosts.items():
            config = CONFIG.replace('bind = "127.0.0.1:0', f'bind = "10.77.0.{name[1]}:7947')
            host.run("mkdir /etc/esnode; cat > /etc/esnode/esnode.toml", input=config)
            host.run(f"dpkg -i {host.upload(packages.deb)}")
            host.run("useradd --uid 4711 --create-home alice")
            for command in job_setup:
                host.run(f"USER=alice; {command.removeprefix('sudo ')}")
            host.run("ln -sf /usr/lib/esnode/python/bin/python3 /usr/local/bin/python")
            host.run("echo 'print(6 * 7)' > /train.py")
            host.wait_for("esnode metrics | grep ^esnode_gpu_power_watts")
        first, second = hosts.values()

        first.run(init)
        second.run(join.replace("TOKEN", first.run(f"{invite} 2>/dev/null")))
        first.wait_for("test $(esnode gpus | grep -c '^n[12]') = 4")
        site = tutorial_site_file().replace("gpu-[01-04]", "n[1-2]")
        first.run("cat > site.toml", input=site)
        first.run(f"{budget} --yes; esnode power gate")
        submitted = first.run(f"cd /; runuser -u alice -- {submit}")

        assert "unprotected" not in submitted
        first.wait_for("grep -x 42 /var/lib/esnode/jobs/*/output.log")
        first.wait_for(f"{status} | grep 'kW'")
