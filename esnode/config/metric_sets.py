"""Named sets of collector switches."""

SETS = {
    "host": (
        "enable_cpu",
        "enable_memory",
        "enable_disk",
        "enable_network",
        "enable_numa",
        "enable_hardware",
        "enable_rdma",
        "enable_clock",
        "enable_system",
        "enable_units",
        "enable_work",
    ),
    "gpu": ("enable_gpu",),
    "power": ("enable_power", "enable_ipmi"),
    "app": ("enable_app",),
    "mcp": ("enable_mcp",),
}
SETS["all"] = tuple(key for keys in SETS.values() for key in keys)
