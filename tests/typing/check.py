"""Run mypy and pyright, as a user would, over the other files of this directory.

Each line that ends in `# rejected` must have an error, and no other line may have one.
"""

import json
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

HERE = Path(__file__).parent
FILES = [path for path in sorted(HERE.glob("*.py")) if path.stem not in ("check", "snippets")]


def output(directory: str, *words: str) -> str:
    command = [sys.executable, "-m", *words]
    return subprocess.run(command, cwd=directory, capture_output=True, text=True).stdout


def by_mypy(directory: str) -> dict[tuple[str, int], str]:
    found = re.findall(
        r"^(.+?):(\d+): error: (.*)", output(directory, "mypy", "--strict", "."), re.M
    )
    return {(name, int(line)): text for name, line, text in found}


def by_pyright(directory: str) -> dict[tuple[str, int], str]:
    Path(directory, "pyrightconfig.json").write_text('{"typeCheckingMode": "strict"}')
    report = json.loads(
        output(directory, "pyright", "--outputjson", "--pythonpath", sys.executable)
    )
    return {
        (Path(each["file"]).name, each["range"]["start"]["line"] + 1): each["message"]
        for each in report["generalDiagnostics"]
        if each["severity"] == "error"
    }


def main() -> int:
    wanted = {
        (path.name, number)
        for path in FILES
        for number, line in enumerate(path.read_text().splitlines(), 1)
        if line.endswith("# rejected")
    }
    faults = []
    with tempfile.TemporaryDirectory() as directory:
        for path in FILES:
            shutil.copy(path, directory)
        for checker in (by_mypy, by_pyright):
            found = checker(directory)
            for name, line in sorted(wanted ^ found.keys()):
                text = found.get((name, line), "is accepted")
                faults.append(f"{checker.__name__}: {name}:{line}: {text}")
    print("\n".join(faults) or f"mypy and pyright reject the {len(wanted)} mistakes, and no more")
    return bool(faults)


if __name__ == "__main__":
    sys.exit(main())
