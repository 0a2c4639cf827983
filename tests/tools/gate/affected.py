"""Chooses the jobs of `tests/run quick` from the files that have changed.

| changed | jobs |
| --- | --- |
| a file of a test | that test's job |
| a crate's code | the test programs of that crate, and of all crates that link it |
| a program's code | also the clusters of the features that the file's path names, and one cluster that uses all programs |

Every cluster runs every program, so the other clusters are left to the gate, and so are the rotations.
"""

import json
import re
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from job import ROOT, Job, output_of

# The jobs that start whole clusters or Docker daemons, or simulate clusters. They take minutes, and run only for their features.
CLUSTERS = [
    "tests/e2e",
    "tests/harm",
    "testcluster/commands",
    "testcluster/docker_host",
    "testcluster/drills",
    "proving/clocks",
    "clustersim/seeds",
    "worker/docker",
]
# The crates that are programs of a cluster.
PROGRAMS = {"manager", "worker", "ctl", "testcluster"}
FOR_ANY_PROGRAM = ["tests/e2e::user_workflows"]
# A change of these affects every crate.
BUILD_FILES = {"Cargo.toml", "Cargo.lock", "clippy.toml", "tests/tools/build", "tests/tools/compiler"}
# The words in the paths of a feature's files, and its clusters.
FEATURES = {
    r"volume|node_data": ["tests/harm::volumes"],
    r"transfer|tree-copy|what_if": ["scenarios/volumes/moves"],
    r"backups?\.rs|restic": ["scenarios/volumes/backups"],
    r"catalogue|retention|volume/(import|export|restore)|transfers/(import|tar|output)": ["scenarios/volumes/lives"],
    r"last_use|volume_records|problems/copies": ["scenarios/volumes/copies"],
    r"next_servers|(postgres|redis)(_files)?\.rs": ["scenarios/volumes/next_servers"],
    r"second_writers|apply/writers|host_ports": ["scenarios/volumes/second_servers"],
    r"volume/steps|volumes/backups": ["scenarios/volumes/other_data"],
    r"volumes/targets|transfers/load|mount_points": ["scenarios/volumes/overwrites"],
    r"successors|namespaces|pins": ["scenarios/volumes/stops", "scenarios/volumes/prunes"],
    r"former_|orphans|foreign": ["scenarios/install/reinstalled_worker"],
    r"webhook|notice|alert": ["scenarios/services/notices"],
    r"route|worker/proxy|sites": ["scenarios/routes/protocols"],
    r"acme|certificate": ["scenarios/routes/certificates"],
    r"access|audit|security": ["scenarios/access", "tests/e2e::security"],
    r"ctl/src/dashboard": ["scenarios/dashboard"],
    r"compose|cmd/apply|cmd/stack": ["tests/harm::compose"],
    r"cmd/apply|changed_mounts|rollback_data|second_writers|stranded|control_loop/writers": [
        "scenarios/volumes/changed_mounts",
        "scenarios/volumes/renames",
    ],
    r"cmd/apply|cmd/stack|cmd/restore|cmd/image|compose/(export|backups|build)": ["scenarios/services/projects"],
    r"addresses|cmd/update|data_directory|cmd/copy|session/exec": ["scenarios/services/results"],
    r"docker_api": ["tests/e2e::docker_api", "tests/harm::tools"],
    r"network|endpoints": ["tests/harm::packets", "tests/e2e::ingress"],
    r"lease|fence|isolation|rivals": ["tests/harm::fencing"],
    r"job|runs?[._]|schedule\.rs": ["tests/harm::jobs"],
    r"update|handover|revision": ["tests/harm::updates"],
    r"health": ["tests/e2e::health"],
    r"observ": ["tests/e2e::observe", "tests/e2e::traces"],
    r"raft|membership": ["testcluster/drills::a_killed_leader_is_replaced_and_no_write_is_lost", "tests/e2e::managers"],
    r"raft|leader/dispatcher|worker/src/session": ["clustersim/seeds"],
    r"worker/src/|core/src/agent": ["worker/docker"],
    r"codec|formats|rows|persistence|row-file": ["scenarios/upgrades"],
    r"testcluster/src/(cli|cluster)": ["testcluster/commands"],
}
# Other files, and the jobs that read them.
READERS = {
    "tests/support/": ["scenarios"],
    "tests/pytest.ini": ["scenarios"],
    "tests/src/": ["tests/e2e::user_workflows", "testcluster/commands"],
    "tests/clustersim/": ["clustersim/seeds"],
    "README.md": ["scenarios/manual"],
    "docs/tutorial.md": ["scenarios/manual"],
    "docs/guides/": ["scenarios/manual"],
    "examples/": ["scenarios/manual"],
}


@dataclass(frozen=True)
class Crate:
    """The directories of the crates that a crate's code links, and of those that only its tests link."""

    links: frozenset[str]
    tests_link: frozenset[str]


def crates() -> dict[str, Crate]:
    found = {}
    for package in json.loads(output_of("cargo", "metadata", "--no-deps", "--format-version=1"))["packages"]:
        own = [(str(Path(it["path"]).relative_to(ROOT)), it["kind"]) for it in package["dependencies"] if "path" in it]
        directory = str(Path(package["manifest_path"]).parent.relative_to(ROOT))
        found[directory] = Crate(
            links=frozenset(path for path, kind in own if kind != "dev"),
            tests_link=frozenset(path for path, kind in own if kind == "dev"),
        )
    return found


def crates_built_from(path: str, graph: dict[str, Crate]) -> set[str]:
    """Returns the crates whose code contains or links a file. Tests are not code."""
    if path in BUILD_FILES:
        return set(graph)
    owner = max((directory for directory in graph if path.startswith(f"{directory}/")), key=len, default=None)
    if owner is None:
        return set()
    inner = path.removeprefix(f"{owner}/")
    # tests/ is a crate, and also has the scripts and scenarios.
    is_code = inner.startswith(("src/", "Cargo.toml")) if owner == "tests" else not inner.startswith("tests/")
    found = {owner} if is_code else set()
    while more := {directory for directory, crate in graph.items() if crate.links & found} - found:
        found |= more
    return found


def affected_jobs(changed: Sequence[str], jobs: Sequence[Job], graph: dict[str, Crate]) -> list[Job]:
    # The reference is made of help texts, constants and tables all over the tree.
    names = ["reference"] if changed else []
    rebuilt: set[str] = set()
    for path in changed:
        built_from = crates_built_from(path, graph)
        rebuilt |= built_from
        if built_from & PROGRAMS:
            names += FOR_ANY_PROGRAM
            names += [name for words, of_feature in FEATURES.items() if re.search(words, path) for name in of_feature]
        names += [name for prefix, readers in READERS.items() if path.startswith(prefix) for name in readers]

    def is_affected(job: Job) -> bool:
        if any(map(job.is_below, names)) or any(path.startswith(job.sources) for path in changed):
            return True
        if job.crate is None or any(map(job.is_below, CLUSTERS)):
            return False
        return job.crate in rebuilt or bool(graph[job.crate].tests_link & rebuilt)

    return [job for job in jobs if job.rotation is None and is_affected(job)]


def unknown_names(jobs: Sequence[Job]) -> list[str]:
    """Returns the names in the tables above that select no job."""
    lists = [CLUSTERS, FOR_ANY_PROGRAM, *FEATURES.values(), *READERS.values()]
    return sorted({name for names in lists for name in names if not any(job.is_below(name) for job in jobs)})
