#!/usr/bin/env python3
"""Opens the data that released programs wrote with today's programs, and compares it with what the old goatctl printed.

tests/released/open_fixtures.py target/debug
"""

import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from cluster import FIXTURES, Cluster, cluster_in, wait_until

# The fixtures that today's programs open.
RELEASED = ["format-1", "format-1-then-12", "format-12"]


def volatile_fields(row: dict[str, object]) -> set[str]:
    """Returns the fields that change because the worker is absent, or because a certificate was renewed."""
    if "availability" in row:
        return {"state"}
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
    found = [text for line, old in outputs.items() for text in differences(old, cluster.read(line), f"`{line}`")]
    assert not found, "\n".join(found)


def open_directories(fixture: str, today: Path) -> None:
    with cluster_in(FIXTURES[fixture][0], today) as cluster:
        printed = cluster.unpack(fixture)
        for name in ("m1", "m2"):
            cluster.run(f"goat-manager check --data-dir {name}")
            cluster.start(name)
        cluster.renew_context(printed["made_at"])
        cluster.wait_for_managers()
        compare(cluster, printed["outputs"])

        cluster.goatctl("cluster upgrade")
        compare(cluster, printed["outputs"])

        # The worker's tasks have ended with the machine that wrote the fixture.
        cluster.start("w1")
        old_tasks = {task["id"] for task in printed["outputs"]["task ls --all"]}

        def running(service: str) -> set[str]:
            return set(cluster.goatctl(f"task ls -q --state running --service {service}").split()) - old_tasks

        wait_until("the worker runs new tasks", lambda: len(running("web")) == 2 and running("single"))
        assert [node["id"] for node in cluster.read("node ls")] == [printed["outputs"]["node ls"][0]["id"]]


def open_backup(fixture: str, today: Path) -> None:
    with cluster_in(FIXTURES[fixture][0], today) as cluster:
        printed = cluster.unpack(fixture)
        (cluster.root / "m1").rename(cluster.root / "lost")
        cluster.restore()
        cluster.renew_context(printed["made_at"])
        cluster.wait_for_managers()
        compare(cluster, printed["outputs"])


def main() -> None:
    today = Path(sys.argv[1]).resolve()
    for fixture in RELEASED:
        for check in (open_directories, open_backup):
            print(f"{fixture}: {check.__name__}", flush=True)
            check(fixture, today)


if __name__ == "__main__":
    main()
