"""esnode: one agent per node of a GPU rack, and no controller."""

from esnode.base import shadowing

shadowing.check_cluster_package()

__version__ = "0.14.0"
