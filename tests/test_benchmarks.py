"""Smoke tests of `benchmarks/`: each script runs to its result, with the smallest sizes."""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

import raft
from raft.coordination.machine.machine import COMMANDS, QUERIES

ROOT = Path(__file__).parents[1]

# A script's constants and arguments, a call, and what it must print.
RUNS = {
    "boxes": ({"ROUNDS": 1, "REQUESTS": 64}, "", "main()", r"64 a box: +[\d,]+ requests/s"),
    "wal": (
        {"ROUNDS": 1, "ROUND_SECONDS": 0.01, "BATCHES": 10, "FILE_BYTES": 1 << 20},
        "",
        "main()",
        r"reading back +[\d,]+ entries/s",
    ),
    "bulk": ({}, "--rounds 1 --writes 1100", "react(b.main)", r"BlockingClient .* times W1"),
    "security": ({"WRITES": 2}, "calls", "main()", r"tls=True: \d+ calls"),
    "observers": (
        {"ROUNDS": 1, "SECONDS": 0.3, "WRITES": 2},
        "",
        "react(b.main)",
        r"(?s)with one [\d.]+ of that.*continuous writes reach",
    ),
    "pace": ({"ROUNDS": 1, "PACES": {"at once": (0.0, 10)}}, "", "main()", r"\d+ us of CPU"),
    "timers": (
        dict.fromkeys("NODES ROUNDS STARTS PENDING DUE LATE".split(), 1),
        "",
        "main()",
        r"(?s)1 pending.*each with a job.*were late",
    ),
    "durable": ({"JOBS": 10}, "--rows 100", "main()", r"migration .* \d+ elections"),
    "columns": ({}, "--rows 200 400 --rounds 1", "main()", r"400 rows: .* as fast; .* \d+ KiB"),
    "references": ({"BOOKS": 10}, "--rounds 1 --commands 10", "main()", r"a pass: [\d.]+ times"),
    "coordination": ({"LOCKS": 1}, "locks", "main()", r"lock and release [\d.]+ ms"),
    "command_line": ({"ASKING": ("status",)}, "", "main(1)", r"--config, TLS +median +\d+ ms"),
    "preferred_leader": ({"FAILOVERS": 1}, "failovers", "task.react(b.main)", r"\d of 1 elections"),
    "checked_snapshots": ({}, "--rows 10 --turns 1", "main()", r"10 \| eager .* passed"),
    "snapshot_pauses": (
        {},
        "--keys 100 --snapshots 1 --seconds 0.05",
        "main()",
        r"largest resident size \d+",
    ),
}
VERBS = {
    "coordination": " ".join([*COMMANDS.functions, *(f"{q}?" for q in QUERIES.functions)]),
    "kv": "set delete cas append get? scan? count?",
    "sqlite": "execute many query? check_schema?",
}


def output_of(arguments: list[str], directory: Path, timeout_seconds: float = 120) -> str:
    environment = {**os.environ, "TMPDIR": str(directory)}
    environment["PYTHONPATH"] = os.pathsep.join([str(ROOT), *sys.path])
    ran = subprocess.run(
        [sys.executable, *arguments],
        cwd=directory,
        env=environment,
        capture_output=True,
        text=True,
        timeout=timeout_seconds,
        check=False,
    )
    assert ran.returncode == 0, ran.stdout + ran.stderr
    return ran.stdout


@pytest.mark.slow
@pytest.mark.integration
@pytest.mark.parametrize("name", RUNS)
def test_a_benchmark_prints_its_result(name: str, tmp_path: Path) -> None:
    if name == "pace" and not Path("/proc/self/schedstat").exists():
        pytest.skip("the system does not report the CPU time of threads")
    if name == "checked_snapshots" and sys.platform != "linux":
        pytest.skip("a child is isolated only on Linux")
    constants, arguments, call, expected = RUNS[name]
    program = (
        f"import benchmarks.{name} as b; assert vars(b).keys() >= {constants}.keys(); "
        f"vars(b).update({constants}); b.{call}"
    )
    assert re.search(expected, output_of(["-c", program, *arguments.split()], tmp_path))


@pytest.mark.deep
@pytest.mark.slow
@pytest.mark.integration
@pytest.mark.skipif(sys.platform != "linux", reason="it reads the CPU time of other processes")
@pytest.mark.parametrize(
    "words",
    [
        "--nodes=3 --tls --only=App clients embedded background bulk",
        "--only=sqlite clients bulk sqlite",
        "tables held kv coordination tools starts restarts",
    ],
)
def test_the_timings_have_lines_for_each_section(words: str, tmp_path: Path) -> None:
    output = output_of(["-m", "benchmarks.timings", "--scale=0.01", *words.split()], tmp_path, 280)
    sections = [each for each in words.split() if not each.startswith("-")]
    assert re.findall(r"## (\w+)\n.*\tx[\d.]+\n", output) == sections


@pytest.mark.slow
@pytest.mark.integration
def test_the_comparison_measures_this_library_and_bare_tcp(tmp_path: Path) -> None:
    """Other systems take part only where they are installed, so they are left out."""
    program = (
        f"import sys; sys.path.insert(0, {str(ROOT / 'benchmarks/peers')!r}); "
        "import side_by_side as b; b.SHAPES = [b.Shape('W5', 2)]; "
        "b.OTHERS = b.OTHERS[-1:]; b.main()"
    )
    arguments = "--rounds 1 --seconds 0.5 --warm-up 0.1 --json".split()
    output = output_of(["-c", program, *arguments], tmp_path)
    assert re.search(r'"ours": [1-9].*"ops_per_second": [1-9]', output)


@pytest.mark.slow
@pytest.mark.integration
def test_the_comparison_of_failovers_measures_this_library(tmp_path: Path) -> None:
    script = str(ROOT / "benchmarks/peers/failover.py")
    output = output_of([script, "--kills", "1", "txraft-tls"], tmp_path)
    assert re.search(r'"median_ms": [1-9]', output)


@pytest.mark.deep
@pytest.mark.slow
@pytest.mark.integration
def test_the_comparison_of_restarts_measures_this_library(tmp_path: Path) -> None:
    script = str(ROOT / "benchmarks/peers/restart.py")
    installed = Path(raft.__file__).parents[1]
    output = output_of([script, "--writes=10", "--starts=1", f"--against={installed}"], tmp_path)
    assert re.search(r'"cpu_seconds": .*"ratio": ', output)


@pytest.mark.deep
@pytest.mark.slow
@pytest.mark.integration
@pytest.mark.skipif(sys.platform != "linux" or not shutil.which("valgrind"), reason="no valgrind")
def test_the_instructions_and_system_calls_of_a_write_are_counted(tmp_path: Path) -> None:
    script = str(ROOT / "benchmarks/peers/instructions.py")
    output = output_of([script, "W3n", "--scale=0.04"], tmp_path, timeout_seconds=280)
    rows = {row["process"]: row["ours"] for row in map(json.loads, output.splitlines())}
    assert rows.keys() == {"leader", "follower", "client", "all"}
    assert rows["leader"]["instructions"] > rows["follower"]["instructions"] > 0
    # The client sends, polls and receives. The benchmark's own calls are not counted.
    assert rows["client"]["calls"] == pytest.approx(3, abs=0.5)


@pytest.mark.slow
@pytest.mark.integration
@pytest.mark.parametrize("machine", VERBS)
def test_the_longest_steps_are_measured_for_every_command_and_query(
    machine: str, tmp_path: Path
) -> None:
    script = str(ROOT / "benchmarks/longest_steps.py")
    output = output_of([script, "--size", "0.001", machine], tmp_path)
    assert re.search(r"restore of the backup( +\d+){5} ", output)
    assert f"sent: {' '.join(sorted(VERBS[machine].split()))}\n" in output


@pytest.mark.slow
@pytest.mark.integration
def test_the_comparison_of_clients_measures_this_library(tmp_path: Path) -> None:
    script = str(ROOT / "benchmarks/peers/python_clients.py")
    arguments = "--alone --rounds 1 --seconds 0.4 write one-lock queue watch async-get".split()
    assert len(re.findall(r'"txraft": [1-9]', output_of([script, *arguments], tmp_path))) == 9


@pytest.mark.integration
@pytest.mark.parametrize(
    ("script", "line"),
    [("benchmarks/typed_calls.py", "us, leader"), ("benchmarks/peers/postgresql.py", '"txraft": ')],
)
def test_the_calls_of_a_class_are_measured(script: str, line: str) -> None:
    with tempfile.TemporaryDirectory() as directory:
        # PostgreSQL runs as another user, who cannot enter the directory of a test.
        os.chmod(directory, 0o711)
        output = output_of([str(ROOT / script), "--rounds=1", "--seconds=0.2"], Path(directory))
    assert output.count(line) == 9


@pytest.mark.integration
def test_indexes_and_passes_are_measured(tmp_path: Path) -> None:
    output = output_of([str(ROOT / "benchmarks/declared.py"), "--rows=100", "--kills=1"], tmp_path)
    assert re.search(r"(?s)count of 5 and a page.*rows, pass", output)


@pytest.mark.integration
def test_the_order_service_gives_the_answers_of_postgresql() -> None:
    pytest.importorskip("psycopg")
    with tempfile.TemporaryDirectory() as directory:
        os.chmod(directory, 0o711)
        words = [str(ROOT / "benchmarks/peers/orders.py"), "--rounds=1", "--orders=100"]
        assert output_of(words, Path(directory)).count("ratio") == 9


@pytest.mark.slow
@pytest.mark.integration
def test_workers_are_compared_with_those_of_another_checkout(tmp_path: Path) -> None:
    (other := tmp_path / "other").mkdir()
    package = Path(raft.__file__).parent
    shutil.copytree(package, other / "raft")
    with (other / "raft/__init__.py").open("a") as module:
        module.write(f"import os; os.mkdir({str(tmp_path)!r} + f'/process-{{os.getpid()}}')")
    script = str(ROOT / "benchmarks/peers/workers.py")
    output = output_of([script, "--rounds=1", "--jobs=10", f"--against={other}"], tmp_path)
    assert output.count("ratio") == 3
    # These are three nodes, the worker, its child that renews the lease, and four producers.
    assert len(list(tmp_path.glob("process-*"))) == 9


def test_no_benchmark_is_without_a_test() -> None:
    tests = "".join(path.read_text("utf-8") for path in (ROOT / "tests").rglob("*.py"))
    for name in {path.stem for path in (ROOT / "benchmarks").glob("*.py")} - RUNS.keys():
        assert re.search(rf"benchmarks\W+{name}\b", tests), f"add {name} to RUNS"


@pytest.mark.slow
@pytest.mark.integration
def test_a_disturbed_pair_of_turns_is_repeated_and_counted(tmp_path: Path) -> None:
    program = (
        f"import sys; sys.path.insert(0, {str(ROOT / 'benchmarks/peers')!r}); "
        "import side_by_side as b; "
        "pairs = iter([({'n': 1}, {}), ({'disturbed': 'an election'}, {}), ({'n': 2}, {})]); "
        "print(b.undisturbed(pairs.__next__, 2))"
    )
    assert "([({'n': 1}, {}), ({'n': 2}, {})], 1)" in output_of(["-c", program], tmp_path)
