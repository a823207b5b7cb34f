"""The answers from which `status_rack` builds a power domain's document."""
