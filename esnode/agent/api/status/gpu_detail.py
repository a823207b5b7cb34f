"""The slow GPU readings in the status document: totals, faulty links and MIG instances."""

from esnode.model.documents.status import GpuDetailFields
from esnode.model.documents.status_rows import FabricRow, FaultyLinkRow, MigInstanceRow, NvlinkRow
from esnode.model.readings.gpu_detail import GpuDetail, GpuInstance, GpuLink
from esnode.model.readings.host import Absence
from esnode.telemetry.derive.gpu_detail import link_bytes

Document = dict[str, object]


def describe_detail(detail: GpuDetail | None) -> GpuDetailFields:
    """Return the detail fields of a GPU; they are null before the first slow reading."""
    if detail is None:
        return {"activity": None, "pcie": None, "nvlink": None, "fabric": None, "mig_tree": None}
    fabric: FabricRow | None = None
    if detail.fabric is not None:
        fabric = {
            "state": detail.fabric.state,
            "status": detail.fabric.status,
            "cluster_uuid": detail.fabric.cluster_uuid,
            "clique_id": detail.fabric.clique_id,
            "problems": None if detail.fabric.problems is None else list(detail.fabric.problems),
        }
    mig_tree = None
    if detail.instances is not None:
        mig_tree = [_instance(instance) for instance in detail.instances]
    return {
        "activity": dict(detail.activity) or None,
        "pcie": {
            "tx_bytes_per_sec": detail.pcie_transmit_bytes_per_second,
            "rx_bytes_per_sec": detail.pcie_receive_bytes_per_second,
            "errors": {
                errors.severity: {"total": errors.errors_total, **dict(errors.kinds)}
                for errors in detail.pcie_errors
            },
        },
        "nvlink": _links(detail) if detail.links else None,
        "fabric": fabric,
        "neighbours": {
            link.uuid: {"path": link.path, "nvlink": link.has_nvlink} for link in detail.neighbours
        },
        "scope_power_watts": dict(detail.scope_power_watts),
        "remap_banks": dict(detail.remap_banks),
        "page_retirement_pending": detail.is_retirement_pending,
        "mig_tree": mig_tree,
    }


def absences_of(detail: GpuDetail | None) -> tuple[Absence, ...]:
    """Return the values missing from a slow reading."""
    return detail.absent if detail is not None else ()


def _links(reading: GpuDetail) -> NvlinkRow:
    errors: dict[str, int] = {}
    for link in reading.links:
        for kind, count in link.errors:
            errors[kind] = errors.get(kind, 0) + count
    sent, received = link_bytes(reading.links)
    return {
        "links": len(reading.links),
        "active": sum(link.is_up for link in reading.links),
        "version": reading.links[0].version,
        "tx_bytes_per_sec": reading.nvlink_transmit_bytes_per_second,
        "rx_bytes_per_sec": reading.nvlink_receive_bytes_per_second,
        "tx_bytes_total": sent,
        "rx_bytes_total": received,
        "errors": errors,
        "not_well": [_link(link) for link in reading.links if _is_faulty(link)],
    }


def _is_faulty(link: GpuLink) -> bool:
    is_down = link.state is not None and not link.is_up
    return is_down or any(count for _, count in link.errors)


def _link(link: GpuLink) -> FaultyLinkRow:
    return {
        "link": link.link,
        "state": link.state,
        "peer": link.peer,
        "peer_kind": link.peer_kind,
        "errors": {kind: count for kind, count in link.errors if count},
    }


def _instance(instance: GpuInstance) -> MigInstanceRow:
    return {
        "gpu_instance": instance.gpu_instance,
        "profile": instance.profile,
        "placement": instance.placement,
        "memory_total_bytes": instance.memory_total_bytes,
        "memory_used_bytes": instance.memory_used_bytes,
        "activity": dict(instance.activity) or None,
        "compute_instances": [
            {
                "compute_instance": inner.compute_instance,
                "uuid": inner.uuid,
                "profile": inner.profile,
                "placement": inner.placement,
                "multiprocessors": inner.multiprocessor_count,
            }
            for inner in instance.compute_instances
        ],
    }
