"""What the runs in one clone remember, in target/test-runs/records.json."""

import json
import os
import shutil
import subprocess
import tempfile
import threading
from dataclasses import asdict, dataclass, field
from pathlib import Path

from job import ROOT, TARGET, output_of
from runner import Result

FILE = TARGET / "test-runs/records.json"
WRITING = threading.Lock()


@dataclass
class Records:
    # The jobs that failed when they last ran.
    failed: list[str] = field(default_factory=list)
    # The latest times of each job. Long jobs start first.
    wall_s: dict[str, float] = field(default_factory=dict)
    processor_s: dict[str, float] = field(default_factory=dict)
    # The files as they were when `quick` or the gate last passed, as a tree of git.
    passed_tree: str | None = None
    # The sample of the last gate, unless that gate has passed.
    unfinished_sample: int | None = None
    # The tree on which `full` last ran, and its jobs that have passed there.
    full_tree: str | None = None
    full_passed: list[str] = field(default_factory=list)

    @staticmethod
    def load(file: Path = FILE) -> "Records":
        return Records(**json.loads(file.read_text())) if file.exists() else Records()

    def save(self, file: Path = FILE) -> None:
        file.parent.mkdir(parents=True, exist_ok=True)
        new = file.with_suffix(f".{os.getpid()}")
        new.write_text(json.dumps(asdict(self), indent=1))
        new.replace(file)

    def add(self, result: Result, is_of_full: bool) -> None:
        self.wall_s[result.name] = round(result.wall_s, 1)
        self.processor_s[result.name] = round(result.processor_s, 1)
        # A job that has run as a whole also stands for its single tests.
        self.failed = [name for name in self.failed if name != result.name and not name.startswith(f"{result.name}::")]
        if not result.has_passed:
            self.failed.append(result.name)
        elif is_of_full and result.is_complete:
            self.full_passed.append(result.name)

    def begin_full(self, tree: str) -> None:
        """Results of other files say nothing about these."""
        if tree != self.full_tree:
            self.full_tree = tree
            self.full_passed = []


def working_tree() -> str:
    """Returns the id of a tree with all files that git does not ignore, committed or not. The user's index stays as it is."""
    with tempfile.TemporaryDirectory() as directory:
        index = Path(directory, "index")
        shutil.copy2(ROOT / output_of("git", "rev-parse", "--git-path", "index").strip(), index)
        environment = os.environ | {"GIT_INDEX_FILE": str(index)}
        subprocess.run(["git", "add", "--all"], cwd=ROOT, env=environment, check=True)
        return subprocess.check_output(["git", "write-tree"], cwd=ROOT, env=environment, text=True).strip()
