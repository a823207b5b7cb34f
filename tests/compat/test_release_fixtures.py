"""The compatibility tests really use the released code.

Both the stored lists of interfaces and the installed copies come from the releases' commits.
"""

import pytest

from tests.compat import interfaces
from tests.compat.release import LAST_RELEASE, install
from tests.support.harness.agent.agents import running_agent


@pytest.mark.slow
def test_the_list_is_that_of_the_release(tmp_path):
    text = (interfaces.FROZEN / f"{LAST_RELEASE}.txt").read_text()
    assert interfaces.generate(install(tmp_path, LAST_RELEASE)).splitlines() == text.splitlines()


@pytest.mark.process
def test_the_release_fixture_runs_the_released_code(release, tmp_path):
    script = "import cluster, esnode; print(cluster.__file__, esnode.__file__, sep='\\n')"
    for file in release.python("-P", "-c", script).splitlines():
        assert file.startswith(str(release.path))
    with running_agent(tmp_path, **release.environment) as agent:
        assert release.is_running(agent)
    with running_agent(tmp_path) as agent:
        assert not release.is_running(agent)
