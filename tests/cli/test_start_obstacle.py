"""What a node tells `raft member can-stop` about a configuration file that was edited."""

import pytest

from raft import make_node
from raft.testing.processes import ProcessCluster


@pytest.mark.parametrize(
    ("key", "said"), [("id", "Correct the id"), ("data_directory", "does not exist"), ("", "")]
)
def test_a_file_for_other_data_is_an_obstacle(tmp_path, key, said):
    (process,) = ProcessCluster(tmp_path, 1).nodes.values()
    path = process.config_path
    path.write_text(text := path.read_text().partition("[[members]]")[0])
    node = make_node(path)
    path.write_text(text.replace(f'\n{key} = "', f'\n{key} = "other', 1))
    obstacle = node.basics.start_obstacle([])
    assert (said in obstacle, bool(obstacle)) == (True, bool(said))
