"""Install each dependency at its declared lower bound: `install_lowest.py PYPROJECT`."""

import re
import subprocess
import sys
import tomllib
from pathlib import Path


def pinned(requirement: str) -> str:
    if not re.match(r"[^;]*>=", requirement):
        sys.exit(f"{requirement} has no lower bound; give it one with >=")
    return requirement.replace(">=", "==", 1)


if __name__ == "__main__":
    project = tomllib.loads(Path(sys.argv[1]).read_text("utf-8"))["project"]
    declared = [*project["dependencies"], *project["optional-dependencies"]["pydantic"]]
    command = [sys.executable, "-m", "pip", "install", "-q", *map(pinned, declared)]
    sys.exit(subprocess.call(command))
