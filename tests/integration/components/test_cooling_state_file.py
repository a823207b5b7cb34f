"""The thermal controller's state file after a rollback."""

from tests.support.harness.cooling_halls import CoolingHall


async def test_newer_thermal_state_is_preserved(tmp_path, mock_clock):
    hall, path = CoolingHall(tmp_path, mock_clock), tmp_path / "control" / "heat.json"
    path.parent.mkdir(exist_ok=True)
    path.write_text(newer := '{"schema": "esnode.heat/2"}')
    async with hall.life() as agent:
        await hall.run(10)
        hall.cool(hall.on(await hall.submit()), 0.1)
        await hall.run(120)
        assert "needs a newer esnode" in agent.cooling.error

    assert path.read_text() == newer
    assert not path.with_name("heat.json.unreadable").exists()
