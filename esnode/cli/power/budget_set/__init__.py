"""The steps of `esnode power budget set`: `request`, `change` and `preview`."""
