"""Build pages of the public API: `build_docs.py DIRECTORY`. Any warning of pydoctor fails.

Public is what `raft` and `raft.testing` export, and all of `raft.errors` and `raft.interfaces`.
"""

import re
import sys
from pathlib import Path

from pydoctor import model
from pydoctor.driver import main

import raft
import raft.aio
import raft.blocking
import raft.coordination
import raft.objects
import raft.testing
from raft import errors, interfaces

EXPORTS = {
    "raft": raft.__all__,
    "raft.blocking": raft.blocking.__all__,
    "raft.aio": raft.aio.__all__,
    "raft.coordination": raft.coordination.__all__,
    "raft.objects": raft.objects.__all__,
    "raft.testing": raft.testing.__all__,
}
WHOLE = ("raft.errors", "raft.interfaces")
NAMES = {*raft.__all__, *raft.testing.__all__, *vars(errors), *vars(interfaces)}
CODE = re.compile(r"(?<!`)`([^`]+)`(?!`)")


def as_code(found: re.Match[str]) -> str:
    """Keep a link to a public class; what else stands between single backticks is code."""
    is_class = found[1].partition(".")[0] in NAMES and found[1][:1].isupper()
    return found[0] if is_class and "(" not in found[1] else f"``{found[1]}``"


class Documented:
    """Mixed into each object of pydoctor."""

    def setDocstring(self, node):
        """Take the docstring, but of modules only if they are public."""
        super().setDocstring(node)
        is_hidden = isinstance(self, model.Module) and self.fullName() not in {*EXPORTS, *WHOLE}
        self.docstring = "" if is_hidden else CODE.sub(as_code, self.docstring)


class PublicApi(model.System):
    """What pydoctor knows of the package."""

    def __init__(self, options=None):
        """Let all objects have `Documented`."""
        super().__init__(options)
        kinds = ("Class", "Function", "Module", "Package", "Attribute")
        self._factory.add_mixins(**dict.fromkeys(kinds, Documented))

    def postProcess(self):
        """Move what is exported to the module that exports it."""
        for name, exported in EXPORTS.items():
            module = self.allobjects[name]
            for each in exported:
                found = module.contents.get(each) or module.resolveName(each)
                if found.parent is not module:
                    found.reparent(module, each)
        super().postProcess()

    def privacyClass(self, ob):
        """Hide all else."""
        name = ob.fullName()
        if name in EXPORTS or name.startswith(WHOLE):
            return super().privacyClass(ob)
        for module, exported in EXPORTS.items():
            if name.startswith(f"{module}.") and name[len(module) + 1 :].split(".")[0] in exported:
                return super().privacyClass(ob)
        return model.PrivacyClass.HIDDEN


if __name__ == "__main__":
    arguments = {
        "system-class": "build_docs.PublicApi",
        "project-name": "txraft",
        "docformat": "google",
        "theme": "readthedocs",
        "html-output": sys.argv[1],
        "add-package": str(Path(raft.__file__).parent),
    }
    options = [f"--{name}={value}" for name, value in arguments.items()]
    sys.exit(main([*options, "--warnings-as-errors", "--quiet"]))
