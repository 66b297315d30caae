"""Container images, built by buildah without an image registry.

    python -m tests.kubernetes.images IMAGES TAG CONTEXT CONTAINERFILE

The base image has the name that the Containerfile asks for, but is made of Debian's packages and
has Debian's Python. Builds have no network: pip finds txraft's dependencies in the base image.
"""

import json
import platform
import subprocess
import sys
import tempfile
import tomllib
from pathlib import Path
from urllib.parse import quote

from attrs import frozen

BASE = "docker.io/library/python:3.13-slim"
DEBIAN, DEBIAN_PYTHON = "bookworm", "3.11"
DEBIAN_PLATFORMS = ("manylinux2014", "manylinux_2_28", "manylinux_2_34")
BASE_CONTAINERFILE = """\
FROM scratch
COPY root /
ENV PATH=/usr/local/bin:/usr/local/sbin:/usr/sbin:/usr/bin:/sbin:/bin LANG=C.UTF-8
"""


@frozen
class Image:
    root: Path
    config: dict
    """The OCI configuration, with keys such as `Env`, `User` and `Cmd`."""


class Images:
    """A store of images in a directory, which several processes may share."""

    def __init__(self, directory):
        self.directory = Path(directory).resolve()
        for name in ("tags", "roots"):
            (self.directory / name).mkdir(parents=True, exist_ok=True)

    def build(self, tag, context, containerfile):
        """Build and unpack an image. A relative `containerfile` is relative to `context`."""
        if BASE not in self._buildah("images", "--format={{.Name}}:{{.Tag}}").split():
            self._build_base()
        context = Path(context).resolve()
        root = Path(tempfile.mkdtemp(dir=self.directory / "roots"))
        self._build(tag, context, f"--file={context / containerfile}", f"--output={root}")
        config = json.loads(self._buildah("inspect", "--type=image", tag))["OCIv1"]["config"]
        record = root.with_suffix(".json")
        record.write_text(json.dumps({"root": root.name, "config": config}))
        record.replace(self._record(tag))

    def find(self, tag):
        """Return the image, or None if it has not been built."""
        if not self._record(tag).exists():
            return None
        record = json.loads(self._record(tag).read_text())
        return Image(self.directory / "roots" / record["root"], record["config"])

    def _record(self, tag):
        return self.directory / "tags" / quote(tag, safe="")

    def _build_base(self):
        with tempfile.TemporaryDirectory(dir=self.directory) as context:
            root = Path(context, "root")
            options = ["--variant=minbase", "--include=python3-venv,python-is-python3,netbase"]
            output_of("unshare", "--mount", "debootstrap", *options, DEBIAN, root)
            unused = ("var/cache/apt", "var/lib/apt/lists", "usr/share/doc", "usr/share/locale")
            output_of("rm", "-rf", *(root / path for path in unused))
            download_wheels(root / "wheels")
            (root / "etc/pip.conf").write_text("[global]\nno-index = true\nfind-links = /wheels\n")
            Path(context, "Containerfile").write_text(BASE_CONTAINERFILE)
            self._build(BASE, context)

    def _build(self, tag, context, *options):
        # Isolation by chroot needs neither an OCI runtime nor cgroups.
        self._buildah("build", "--isolation=chroot", "--pull-never", "-t", tag, *options, context)

    def _buildah(self, *arguments):
        storage = [f"--root={self.directory}/storage", f"--runroot={self.directory}/run"]
        return output_of("unshare", "--mount", "--net", "buildah", *storage, *arguments)


def download_wheels(directory):
    pyproject = tomllib.loads((Path(__file__).parents[2] / "pyproject.toml").read_text())
    output_of(
        *(sys.executable, "-m", "pip", "download", f"--dest={directory}", "--only-binary=:all:"),
        f"--python-version={DEBIAN_PYTHON}",
        *(f"--platform={name}_{platform.machine()}" for name in DEBIAN_PLATFORMS),
        *pyproject["build-system"]["requires"],
        *pyproject["project"]["dependencies"],
        *pyproject["project"]["optional-dependencies"]["pydantic"],
        "wheel",
    )


def output_of(*command):
    result = subprocess.run(command, capture_output=True, text=True)
    if result.returncode:
        raise RuntimeError(f"{command} failed:\n{result.stdout}{result.stderr}")
    return result.stdout


if __name__ == "__main__":
    if len(sys.argv) != 5:
        sys.exit(__doc__)
    Images(sys.argv[1]).build(*sys.argv[2:])
