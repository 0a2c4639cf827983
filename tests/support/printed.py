"""Compares what a released goatctl printed about its data with what today's goatctl prints."""

import time
from collections.abc import Iterator
from datetime import UTC, datetime
from typing import Any

from support.cluster import Cluster

# The lists to which a running cluster adds rows, with the field that identifies a row.
GROWING_LISTS = {"audit --tail 1000": "number", "volume transfers": "id", "cluster client ls": "name"}
# The first time in the schedule of the fixtures' job `nightly`.
FIRST_NIGHTLY_RUN = datetime(2028, 2, 29, tzinfo=UTC).timestamp()


def volatile_fields(row: dict[str, object]) -> set[str]:
    """Returns the fields that change because workers are absent, because a certificate was renewed, or because time has passed."""
    if "availability" in row:
        return {"state"}
    if "node_state" in row:
        return {"node_state"}
    if "copying_nodes" in row:
        # An image lists only the nodes that respond.
        return {"nodes"}
    if "slice" in row:
        return {"connected"}
    if str(row.get("waits_for")).startswith("room (no node fits"):
        return {"error", "waits_for"}
    if row.get("name") == "nightly" and time.time() >= FIRST_NIGHTLY_RUN:
        # After a restore, a run for a missed time waits for the tasks that workers may still have.
        return {"replicas_desired"}
    if "dropped" in row:
        # The webhook gets further notices, and gives up those of yesterday.
        return {"waiting", "dropped"}
    if "store" in row and row["schedule"]:
        # A backup is due as soon as a scheduled time has passed.
        return {"last_at", "next_at", "late", "error"}
    return {"error"} if row.get("state") == "pending" else {"expires_at"}


def differences(old: object, new: object, path: str) -> Iterator[str]:
    """Yields the values of `old` that `new` lacks. `new` may have further fields."""
    if isinstance(old, dict) and isinstance(new, dict):
        for key in old.keys() - volatile_fields(old):
            yield from differences(old[key], new.get(key, "(missing)"), f"{path}.{key}")
    elif isinstance(old, list) and isinstance(new, list) and len(old) == len(new):
        for index, (old_item, new_item) in enumerate(zip(old, new, strict=True)):
            yield from differences(old_item, new_item, f"{path}[{index}]")
    elif old != new:
        yield f"{path}: was {old!r}, is {new!r}"


def compare(cluster: Cluster, outputs: dict[str, Any]) -> None:
    found: list[str] = []
    for line, old in outputs.items():
        new = cluster.read(*line.split())
        if key := GROWING_LISTS.get(line):
            new = [row for row in new if row[key] in {old_row[key] for old_row in old}]
        found += differences(old, new, f"`{line}`")
    assert not found, "\n".join(found)
