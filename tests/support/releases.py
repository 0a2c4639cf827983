"""The released commits, their programs, and the archives of data that these programs wrote."""

import subprocess
from dataclasses import dataclass
from pathlib import Path

from support.programs import ROOT

FIRST_RELEASE = "16b8116"
SECOND_RELEASE = "6d4cfd95"
THIRD_RELEASE = "d40396cf"
# The newest format of each release.
FORMATS = {FIRST_RELEASE: 1, SECOND_RELEASE: 12, THIRD_RELEASE: 13}
# The directory in which the fixtures were written.
FIXTURE_ROOT = Path("/mnt")


@dataclass(frozen=True)
class Fixture:
    """An archive that tests/tools/make_fixtures.py has written."""

    name: str
    # The members' addresses are in the data, so they stay in 127.91.SUBNET.0/24.
    subnet: int
    # The commits that have run on its data, in their order.
    commits: tuple[str, ...]

    @property
    def archive(self) -> Path:
        return ROOT / f"tests/scenarios/upgrades/fixtures/{self.name}.tar.gz"


FORMAT_13 = Fixture("format-13", 5, (THIRD_RELEASE,))
# The fixtures that today's programs open.
RELEASED_FIXTURES = [
    Fixture("format-1", 1, (FIRST_RELEASE,)),
    Fixture("format-12", 2, (SECOND_RELEASE,)),
    Fixture("format-1-then-12", 3, (FIRST_RELEASE, SECOND_RELEASE)),
    FORMAT_13,
]
# An unreleased format, which today's programs refuse.
FORMAT_11 = Fixture("format-11", 4, (SECOND_RELEASE,))


def released_programs(commit: str) -> Path:
    """Returns the directory with the programs of a commit, which are built if they are missing."""
    return Path(subprocess.check_output([ROOT / "tests/tools/build-release", commit], text=True).strip())
