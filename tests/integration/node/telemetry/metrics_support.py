"""The helpers that `test_metrics` shares with other tests."""

from replica.node.telemetry.catalog import metric_catalog


def documented() -> dict[str, tuple[str, str]]:
    """Return the type and help text of each fixed ``synod_`` metric in the catalog."""
    own = (each for each in metric_catalog() if each.name.startswith("synod_") and each.name != "synod_protocol_NAME")
    return {each.name: (each.type, each.help) for each in own}
