"""The images and the cluster that all scenarios share."""

import os
import subprocess

import pytest

from raft.release import VERSION
from tests.integration.releases import COMMIT_0_9, LAST_COMMIT
from tests.kubernetes.cluster import Cluster
from tests.kubernetes.images import Images
from tests.kubernetes.operators import BLOCKS, CHECKOUT, SHOP, Operator

MIGRATED = """\
class Shop(Durable, version=2):
    @migration(2)
    def prices(self) -> None:
        convert_rows(self.orders, lambda row: {"price": Decimal(row["price"] + %r)})
"""


def second_release(suffix):
    imports = "from decimal import Decimal\nfrom raft.objects import convert_rows, migration\n"
    text = SHOP.read_text().replace("price: str", "price: Decimal")
    return imports + text.replace("class Shop(Durable):", MIGRATED % suffix)


def coordinated_release():
    imports = "from attrs import Factory, define\nfrom raft.objects import Coordinated\n"
    text = SHOP.read_text().replace("@dataclass", "@dataclass(frozen=True)")
    text = text.replace("class Shop(Durable)", "@define\nclass Shop(Coordinated)")
    return imports + text.replace("Order]\n", "Order] = Factory(Table)\n")


@pytest.fixture(scope="session")
def checkouts(tmp_path_factory):
    """The last release, and one that needs a stop of all pods, by the tags of their images."""
    found = {}
    for tag, commit in ("former", COMMIT_0_9), ("released", LAST_COMMIT):
        found[tag] = directory = tmp_path_factory.mktemp(tag)
        archive = subprocess.check_output(["git", "-C", CHECKOUT, "archive", commit])
        subprocess.run(["tar", "x", "-C", directory], input=archive, check=True)
    return found


@pytest.fixture(scope="session")
def cluster(tmp_path_factory, checkouts):
    images = Images(os.environ["RAFT_IMAGES"])
    for version, checkout in (checkouts | {VERSION: CHECKOUT}).items():
        images.build(
            f"registry.example/txraft:{version}", checkout, "examples/deploy/Containerfile"
        )
    for tag, version, text in [
        ("former", "former", SHOP.read_text()),
        ("coordinated", "former", coordinated_release()),
        ("released", "released", SHOP.read_text()),
        ("1", VERSION, SHOP.read_text()),
        ("2", VERSION, second_release("")),
        ("bad", VERSION, second_release(" euros")),
    ]:
        package = tmp_path_factory.mktemp("shop")
        (package / "shop.py").write_text(text)
        (package / "pyproject.toml").write_text('[project]\nname = "shop"\nversion = "1"\n')
        (package / "Containerfile").write_text(BLOCKS["containerfile"].replace(VERSION, version))
        images.build(f"registry.example/shop:{tag}", package, "Containerfile")
    with Cluster(tmp_path_factory.mktemp("cluster"), images) as running:
        yield running


@pytest.fixture
def operator(cluster, tmp_path):
    made = Operator(cluster, tmp_path)
    yield made
    made.close()
    print(f"acknowledged writes: {len(made.acknowledged())}")
