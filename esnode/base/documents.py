"""The type of JSON documents."""

Document = dict[str, object]
