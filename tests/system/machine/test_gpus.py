"""Which GPUs there are, and which engine gets which. A script stands in for nvidia-smi."""

import contextlib
import os
import subprocess
import sys

import pytest

from parallelz import Cluster, ClusterError
from parallelz.engine.options import EngineOptions
from parallelz.engine.slots import SLOT_VARIABLE, Slots
from parallelz.system.machine.gpus import CUDA, HIP, ROCR, usable_gpus

PARTITIONED = """\
GPU 0: NVIDIA A100-SXM4-40GB (UUID: GPU-aa)
  MIG 3g.20gb     Device  0: (UUID: MIG-a0)
  MIG 3g.20gb     Device  1: (UUID: MIG-a1)
GPU 1: NVIDIA A100-SXM4-40GB (UUID: GPU-bb)"""


@pytest.fixture(autouse=True)
def host_without_gpus(monkeypatch, tmp_path):
    for name in (CUDA, HIP, ROCR):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr("parallelz.system.machine.gpus.AMD_NODES", tmp_path / "nodes")


def fake_nvidia_smi(directory, output):
    (directory / "nvidia-smi").write_text(f"#!/bin/sh\necho '{output}'\n")
    (directory / "nvidia-smi").chmod(0o700)


@pytest.mark.parametrize(
    ("environ", "devices", "variables"),
    [
        ({CUDA: "2, 5"}, ("2", "5"), {CUDA, HIP}),
        ({CUDA: "GPU-aa,GPU-bb"}, ("GPU-aa", "GPU-bb"), {CUDA, HIP}),
        ({CUDA: "0,-1,2"}, ("0",), {CUDA, HIP}),
        ({CUDA: ""}, (), {CUDA, HIP}),
        ({CUDA: "NoDevFiles"}, (), {CUDA, HIP}),
        ({ROCR: "2,3"}, ("2", "3"), {ROCR}),
        ({ROCR: "2,3", HIP: "0,1"}, ("0", "1"), {CUDA, HIP}),
    ],
)
@pytest.mark.posix(reason="it runs a Bourne shell")
def test_variables_say_which_gpus_a_job_has(tmp_path, environ, devices, variables):
    fake_nvidia_smi(tmp_path, PARTITIONED)
    gpus = usable_gpus(environ)
    assert (gpus.devices, set(gpus.only([]))) == (devices, variables)


@pytest.mark.posix(reason="it runs a Bourne shell")
def test_without_variables_the_drivers_are_asked(tmp_path):
    assert "there is no nvidia-smi" in usable_gpus().source
    fake_nvidia_smi(tmp_path, "Failed to initialize NVML")
    assert usable_gpus()[:2] == ((), "nvidia-smi says 'Failed to initialize NVML'")
    for node, gpu_id in enumerate(["0", "4711", "815"]):
        (tmp_path / "nodes" / str(node)).mkdir(parents=True)
        (tmp_path / "nodes" / str(node) / "gpu_id").write_text(f"{gpu_id}\n")
    assert usable_gpus().devices == ("0", "1")
    fake_nvidia_smi(tmp_path, PARTITIONED)
    assert usable_gpus().devices == ("MIG-a0", "MIG-a1", "1")


@pytest.mark.parametrize(
    ("share", "expected"),
    [
        (1, ["4", "5", "6"]),
        (2, ["4,5", "6,7"]),
        (0.5, ["4", "4", "5"]),
        (0.4, ["4", "4", "5"]),
        (1 / 3, ["4", "4", "4", "5"]),
    ],
)
def test_engines_get_their_share_of_the_devices(monkeypatch, tmp_path, share, expected):
    monkeypatch.setenv(CUDA, "4,5,6,7")
    options = EngineOptions(gpus_per_engine=share)
    with contextlib.closing(Slots(tmp_path)) as slots:
        taken = [slot.variables for slot in slots.take(len(expected), options)]
    assert [each[CUDA] for each in taken] == expected
    assert [int(each[SLOT_VARIABLE]) for each in taken] == list(range(len(expected)))
    assert options.gpu_count(len(expected)) == len(set(",".join(expected).split(",")))


def test_a_slot_that_is_given_back_is_used_again(monkeypatch, tmp_path):
    monkeypatch.setenv(CUDA, "4,5,6")
    options = EngineOptions(gpus_per_engine=1)
    with contextlib.closing(Slots(tmp_path)) as slots:
        first, _ = slots.take(2, options)
        with pytest.raises(ClusterError, match=r"has 3 .* other engines use 2"):
            slots.take(2, options)
        slots.give_back(first)
        assert [each.variables[CUDA] for each in slots.take(2, options)] == ["4", "6"]


@pytest.mark.parametrize("counts", [{"n": 3}, {"n": 1, "n_max": 3}])
def test_too_few_gpus_are_an_error_before_anything_is_written(monkeypatch, tmp_path, counts):
    monkeypatch.setenv(CUDA, "0,1")
    cluster = Cluster(**counts, gpus_per_engine=1, profile_dir=tmp_path / "profile")
    with pytest.raises(ClusterError, match=r"too few GPUs for 3 engines.*DEVICES='0,1'"):
        cluster.start_cluster_sync()
    assert not os.listdir(tmp_path)


@pytest.mark.posix(reason="it uses owners and modes of files")
def test_engines_of_other_hosts_share_a_file_even_if_its_name_is_taken(monkeypatch, tmp_path):
    monkeypatch.setattr("parallelz.engine.slots.COMMON_DIR", tmp_path)
    taken = tmp_path / f"parallelz-slots-{os.geteuid()}"
    taken.symlink_to(tmp_path / "elsewhere")
    taken.with_suffix(".1").mkdir()
    other = (
        "import pathlib, sys; from parallelz.engine import slots, options as e;"
        "slots.COMMON_DIR = pathlib.Path(sys.argv[1]);"
        "print(slots.Slots(None).take(1, e.EngineOptions())[0].variables[slots.SLOT_VARIABLE])"
    )
    with contextlib.closing(Slots(None)) as slots:
        slots.take(2, EngineOptions())
        assert subprocess.check_output([sys.executable, "-c", other, tmp_path]) == b"2\n"
    assert not (tmp_path / "elsewhere").exists()


@pytest.mark.parametrize("others", [{}, {CUDA: "0,1"}, {CUDA: "NoDevFiles"}])
def test_intel_devices_and_tiles_are_dealt_out(others):
    gpus = usable_gpus({"ZE_AFFINITY_MASK": "2.0,2.1", **others})
    assert [gpus.only([each])["ZE_AFFINITY_MASK"] for each in gpus.devices] == ["2.0", "2.1"]
