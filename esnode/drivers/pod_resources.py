"""Minimal protobuf parser for the kubelet's pod resources response. Skips unknown fields.

Source: kubernetes, kubelet/pkg/apis/podresources/v1/api.proto.

A protobuf message is a sequence of fields. Each starts with a *tag* that holds the field number
and, in its lowest three bits, the wire type. Strings and nested messages are length-delimited.
"""

import re
from collections.abc import Iterator

from esnode.model.readings.work import Allocation

_DEVICE = re.compile(rb"(?:GPU|MIG)-|nvidia\d")
"""Device ID prefixes used by GPU device plugins."""
# Examples: nvidia.com/gpu, nvidia.com/mig-1g.10gb and amd.com/cpx_nps4 (an AMD partition).
GPU_RESOURCE = re.compile(
    r"(?:nvidia|amd)\.com/(?:gpu|mig-|[a-z]px_nps).*|gpu\.intel\.com/(?:i915|xe)|habana\.ai/gaudi"
)
"""Resources that are GPUs whatever their IDs are; AMD's plugin uses PCI addresses."""
_GPU_DRIVERS = frozenset({"gpu.nvidia.com", "gpu.amd.com", "gpu.intel.com"})


# Protobuf wire types.
_VARINT = 0
_FIXED_64 = 1
_LENGTH_DELIMITED = 2
_FIXED_32 = 5


class KubeletError(Exception):
    """The kubelet request failed or its response is invalid."""


def read_fields(message: memoryview) -> Iterator[tuple[int, memoryview]]:
    """Yield (field number, content) for length-delimited protobuf fields, skipping others.

    Raises:
        KubeletError: the message is malformed.
    """
    offset = 0
    while offset < len(message):
        tag, offset = _read_varint(message, offset)
        wire_type = tag & 7
        if wire_type == _VARINT:
            _, offset = _read_varint(message, offset)
        elif wire_type == _LENGTH_DELIMITED:
            length, offset = _read_varint(message, offset)
            if offset + length > len(message):
                raise KubeletError("the response is truncated")
            yield tag >> 3, message[offset : offset + length]
            offset += length
        elif wire_type in (_FIXED_64, _FIXED_32):
            offset += 8 if wire_type == _FIXED_64 else 4
        else:
            raise KubeletError("the response is not a protocol buffer")


def _read_varint(message: memoryview, at: int) -> tuple[int, int]:
    """Return the integer at offset `at`, and the offset after it.

    Each byte carries seven bits, the lowest first. Its top bit says that another byte follows.
    """
    value = shift = 0
    while at < len(message) and shift < 70:
        byte = message[at]
        at += 1
        value |= (byte & 0x7F) << shift
        if byte < 0x80:
            return value, at
        shift += 7
    raise KubeletError("the response is truncated")


def parse_pod_resources(answer: bytes) -> tuple[Allocation, ...]:
    """Return GPU allocations, including every pod that shares a GPU.

    Raises:
        KubeletError: the response is malformed.
    """
    allocations: dict[Allocation, None] = {}
    for number, pod in read_fields(memoryview(answer)):
        if number != 1:
            continue
        # PodResources: 1 is the name, 2 the namespace, 3 a container.
        fields = list(read_fields(pod))
        name = _text(fields, 1)
        namespace = _text(fields, 2)
        for container in (content for field, content in fields if field == 3):
            parts = list(read_fields(container))
            for device in _devices(parts):
                allocation = Allocation(
                    device=device,
                    kind="kubernetes",
                    namespace=namespace,
                    pod=name,
                    container=_text(parts, 1),
                )
                allocations[allocation] = None
    return tuple(allocations)


def _devices(container: list[tuple[int, memoryview]]) -> Iterator[str]:
    """Yield the IDs of a container's GPUs, from device plugins and from dynamic resource claims."""
    for number, content in container:
        if number == 2:  # ContainerDevices: 1 is the resource, 2 one of up to thousands of IDs
            is_gpu = False
            for field, value in read_fields(content):
                if field == 1:
                    is_gpu = GPU_RESOURCE.fullmatch(_decode(value)) is not None
                elif field == 2:
                    if not is_gpu and not _DEVICE.match(value[:8]):
                        break
                    yield _decode(value)
        elif number == 5:  # DynamicResource: 4 is a claimed resource, with 2 driver and 4 device
            for claim in (part for field, part in read_fields(content) if field == 4):
                claimed = list(read_fields(claim))
                if _text(claimed, 2) in _GPU_DRIVERS and (name := _text(claimed, 4)):
                    yield name


def _text(fields: list[tuple[int, memoryview]], number: int) -> str:
    return next((_decode(content) for field, content in fields if field == number), "")


def _decode(content: memoryview) -> str:
    return bytes(content[:512]).decode("utf-8", "replace")
