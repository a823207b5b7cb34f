"""A simulated GPU can follow measurements of a real GPU's draw and speed at each power limit."""

import gzip

import pytest

from esnode.base.inputs.errors import BadDocument
from esnode.drivers.simulated.changes import apply_event, create
from esnode.drivers.simulated.machine import Created, LimitSet, Load, LoadSet, SweepSet
from esnode.drivers.simulated.physics import advance, operate, performance_ratio
from esnode.drivers.simulated.sweeps import points_of, read_sweeps

CSV = (
    b"dataset,network,batch_size,optimizer,power_limit,time_per_epoch,average_power\n"
    b"d,n,8,adam,200,8,160\nd,n,8,adam,100,10,90\n"
)


@pytest.fixture
def read(tmp_path):
    def read(data):
        (tmp_path / "sweep").write_bytes(data)
        return read_sweeps(tmp_path / "sweep")["d/n/8/adam"]

    return read


@pytest.mark.parametrize(
    ("limit", "draw", "speed"), [(700, 560, 1), (525, 437.5, 0.9), (350, 315, 0.8)]
)
def test_draw_and_speed_follow_the_sweep(read, limit, draw, speed):
    machine = create(Created(spec="h100x1", seed="s", host_boot_id="b", inlet_celsius=25), 0)
    uuid = machine.gpus[0].uuid
    sweep = SweepSet(gpu=uuid, points=points_of(read(gzip.compress(CSV))))
    for event in (sweep, LoadSet(gpu=uuid, load=Load(ratio=1)), LimitSet(gpu=uuid, watts=limit)):
        machine = apply_event(machine, event, 0)
    (gpu,) = advance(machine, 10).gpus
    point = operate(gpu, 25)
    assert (point.draw_watts, performance_ratio(gpu, point)) == pytest.approx((draw, speed))


@pytest.mark.parametrize("cell", [b"0", b"-1", b"nan", b"inf", b"", b"x", b"1,5"])
def test_a_bad_value_names_its_line(read, cell):
    with pytest.raises(BadDocument, match="line 3"):
        read(CSV.replace(b",10,", b"," + cell + b","))


def test_every_truncated_archive_is_refused(read):
    archive = gzip.compress(CSV)
    for length in range(len(archive)):
        with pytest.raises(BadDocument):
            read(archive[:length])
