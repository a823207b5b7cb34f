"""After a rollback, thermal control finds a state file of a newer version, which it cannot read.

It reports that, and leaves the file unchanged.
"""

from tests.support.harness.control.cooling_bench import CoolingBench


async def test_newer_thermal_state_is_preserved(tmp_path, mock_clock):
    bench, path = CoolingBench(tmp_path, mock_clock), tmp_path / "control" / "heat.json"
    path.parent.mkdir(exist_ok=True)
    path.write_text(newer := '{"schema": "esnode.heat/2"}')
    async with bench.life() as agent:
        await bench.run(10)
        bench.cool(bench.on(await bench.submit()), 0.1)
        await bench.run(120)
        assert "needs a newer esnode" in agent.cooling.error

    assert path.read_text() == newer
    assert not path.with_name("heat.json.unreadable").exists()
